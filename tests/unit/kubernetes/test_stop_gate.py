"""A terminating pod stops only when the cluster can spare its node, and only one at a time."""

import pytest
from msgspec.structs import replace

from kvorum.errors import NoNodeReachable
from kvorum.kubernetes.api import ApiError
from kvorum.kubernetes.stop_gate import Termination, request_restart, termination_of
from kvorum.protocol.health.conditions import Condition, restriction_of
from kvorum.wire.messages import PeerStatus
from tests.support.fakes.kubernetes_api import FakeApi
from tests.support.fakes.recording import OneNode
from tests.support.members import some_members, some_topology

# The member db-3 owns nothing, like a dead member whose replicas have been re-created.
MEMBERS = tuple(replace(member, name=f"db-{member.id - 1}") for member in some_members(4))
TOPOLOGY = replace(some_topology(3), members=MEMBERS)
MOVING = replace(TOPOLOGY, partitions=(replace(TOPOLOGY.partitions[0], next_owners=(1, 2, 4)),))
BEHIND = restriction_of(Condition.CATCHING_UP, "", 3, b"\x07")
FAULT = restriction_of(Condition.STORAGE_FAULT, "the disk has failed", 1, b"")


@pytest.fixture
def api() -> FakeApi:
    api = FakeApi()
    api.add("leases/db")
    api.add("statefulsets/db", {"replicas": 3})
    api.add("/api/v1/namespaces/shop")
    for member in MEMBERS:
        api.add(f"pods/{member.name}", deletionTimestamp="now")
    return api


def survey(topology=TOPOLOGY, down="", **changes_of_first):
    status = replace(OneNode().connect().node.status(0), uptime=10**8, restrictions=[], peers=[])
    statuses = {member.name: status for member in topology.members}
    statuses["db-0"] = replace(status, **changes_of_first)
    return lambda: (topology, statuses | ({down: NoNodeReachable("refused")} if down else {}))


def test_pod_waits_for_a_replica_that_is_down_or_catching_up(api: FakeApi) -> None:
    assert "db-0" in request_restart(api, "db-2", survey(down="db-0"))[0]
    assert "db-0" in request_restart(api, "db-2", survey(restrictions=[BEHIND]))[0]
    assert "db-3" in request_restart(api, "db-2", survey(MOVING, down="db-3"))[0]


def test_pod_does_not_wait_for_moves_or_a_replaced_member(api: FakeApi) -> None:
    assert not request_restart(api, "db-2", survey(MOVING))
    assert not request_restart(api, "db-2", survey(down="db-3"))


def test_node_that_refuses_writes_stops_before_the_others(api: FakeApi) -> None:
    assert request_restart(api, "db-2", survey(restrictions=[FAULT]))
    assert not request_restart(api, "db-0", survey(restrictions=[FAULT]))


def test_next_pod_waits_until_the_previous_one_is_replaced(api: FakeApi) -> None:
    assert not request_restart(api, "db-2", survey())
    assert "db-2" in request_restart(api, "db-1", survey())[0]
    api.add("pods/db-2", uid="second")
    assert not request_restart(api, "db-1", survey())


def test_pod_on_a_failed_machine_does_not_keep_its_turn(api: FakeApi) -> None:
    assert not request_restart(api, "db-3", survey())
    assert not request_restart(api, "db-1", survey(down="db-3"))


def test_only_one_of_two_simultaneous_pods_stops(api: FakeApi) -> None:
    def overtaken():
        assert not request_restart(api, "db-1", survey())
        return survey()()

    assert request_restart(api, "db-2", overtaken)


def test_replica_count_distinguishes_a_restart_from_a_scale_down(api: FakeApi) -> None:
    assert termination_of(api, "db-2") is Termination.RESTART
    assert termination_of(api, "db-3") is Termination.SCALE_DOWN


@pytest.mark.parametrize(
    ("path", "fields"),
    [
        ("statefulsets/db", {"spec": {"replicas": 0}}),
        ("statefulsets/db", {"spec": {"replicas": 3}, "deletionTimestamp": "now"}),
        ("/api/v1/namespaces/shop", {"deletionTimestamp": "now"}),
        ("pods/db-3", {}),
    ],
)
def test_pod_stops_at_once_if_everything_stops_or_a_probe_failed(api, path, fields) -> None:
    api.add(path, **fields)
    assert termination_of(api, "db-3") is Termination.IMMEDIATE


def test_outage_of_the_api_is_not_taken_for_an_uninstallation(api: FakeApi) -> None:
    api.objects["statefulsets/db"] = 503
    with pytest.raises(ApiError):
        termination_of(api, "db-2")


@pytest.mark.parametrize(
    ("ready", "holder", "was_cut_off", "is_connected", "may_stop"),
    [
        ("12", "", True, False, True),
        ("12", "", False, False, False),
        ("12", "", True, True, False),
        ("12", "db-1/first", True, False, False),
        ("1", "", True, False, False),
        ("012", "", True, False, False),
    ],
)
def test_cut_off_pod_stops_only_if_the_others_are_ready_without_it(
    api, ready, holder, was_cut_off, is_connected, may_stop
) -> None:
    api.add("leases/db", {"holderIdentity": holder})
    for ordinal in range(3):
        condition = {"type": "Ready", "status": str(str(ordinal) in ready)}
        api.update(f"pods/db-{ordinal}", "1", {"status": {"conditions": [condition]}})
    members = tuple(replace(member, host=f"{member.name}.db.shop.svc") for member in MEMBERS)
    peers = [
        PeerStatus(2, "db-1", False, False, 0, 0, 0),
        PeerStatus(3, "db-2", is_connected, False, 0, 0, 0),
    ]
    view = survey(replace(TOPOLOGY, members=members), down="db-1", peers=peers)
    assert (not request_restart(api, "db-0", view, was_cut_off=was_cut_off)) == may_stop
