"""The members follow the replica count, whatever their states were before."""

from unittest.mock import create_autospec

import pytest
from msgspec.structs import replace

from kvorum.client.sync_client import Client
from kvorum.kubernetes.api import Api
from kvorum.kubernetes.events import Events
from kvorum.kubernetes.membership import lacks_quorum, needed_changes, reconcile
from kvorum.kubernetes.stateful_set import INITIAL, StatefulSet, address_of
from kvorum.model.cluster.topology import Member, Topology, make_topology
from tests.support.disk_statuses import statuses_with
from tests.support.fakes.kubernetes_api import FakeApi
from tests.support.members import some_topology
from tests.support.mentions import assert_mentions


def with_states(*states: str, first: int = 0) -> Topology:
    members = [
        Member(number + 1, f"db-{number}", *address_of(f"db-{number}", "shop"), state=state)
        for number, state in enumerate(states, first)
    ]
    return replace(some_topology(), members=tuple(members))


@pytest.mark.parametrize(
    ("replicas", "states", "changes"),
    [
        (5, ("", ""), []),
        (0, ("", ""), []),
        (3, ("", ""), [("db-4", "leave"), ("db-3", "leave")]),
        (1, ("", ""), [("db-4", "leave"), ("db-3", "leave")]),
        (4, ("leaving", ""), [("db-3", "stay"), ("db-4", "leave")]),
        (4, ("lost", "leaving"), []),
    ],
)
def test_changes_depend_on_the_replica_count(replicas, states, changes) -> None:
    topology = with_states("", "", "", *states)
    assert needed_changes(topology, StatefulSet("db", "shop", replicas)) == changes


def test_ordinals_need_not_start_at_zero() -> None:
    pods = StatefulSet("db", "shop", 3, first_ordinal=7)
    assert needed_changes(with_states("", "", "", "", first=7), pods) == [("db-10", "leave")]


@pytest.mark.parametrize("host", ["10.0.0.9", "db-9", "db-9.db.other.svc"])
def test_member_outside_the_stateful_set_is_left_alone(host: str) -> None:
    topology = with_states("", "", "")
    topology = replace(topology, members=(*topology.members, Member(9, "db-9", host, 7401)))
    assert not needed_changes(topology, StatefulSet("db", "shop", 3))


def test_quorum_is_missing_without_two_owners_of_a_partition() -> None:
    topology = some_topology(5)
    assert not lacks_quorum(topology, [5])
    assert lacks_quorum(topology, topology.partitions[0].owners[:2])


def test_scale_down_stops_at_the_first_node_whose_data_does_not_fit() -> None:
    topology = make_topology(with_states(*[""] * 5).members, 3, 64, bytes(24))
    after = replace(topology, members=with_states("", "", "", "", "leaving").members)
    client, events = create_autospec(Client), create_autospec(Events)
    client.learn_topology.side_effect = lambda: after if client.change_member.called else topology
    client.statuses.return_value = statuses_with(topology, 48, 52)
    reconcile(create_autospec(Api), client, StatefulSet("db", "shop", 3), events)
    client.change_member.assert_called_once_with("db-4", "leave")
    assert_mentions(" ".join(events.report.call_args.args), "ScalingRefused", "db-3", "disks")


@pytest.mark.parametrize(
    ("initial", "states", "expected"), [(3, ("", ""), 5), (3, ("", "leaving"), 4), (6, (), 6)]
)
def test_lost_size_is_restored_and_no_member_leaves(initial, states, expected) -> None:
    api, client = FakeApi(), create_autospec(Client)
    api.add("statefulsets/db", {"replicas": 1}, annotations={INITIAL: str(initial)})
    client.learn_topology.return_value = with_states("", "", "", *states)
    reconcile(api, client, StatefulSet.of_pod(api, "db-0"), create_autospec(Events))
    assert StatefulSet.of_pod(api, "db-0").replicas == expected
    client.change_member.assert_not_called()
