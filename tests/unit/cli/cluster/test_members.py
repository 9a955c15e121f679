"""The checks that the membership commands make before they contact the cluster."""

from contextlib import nullcontext
from unittest.mock import create_autospec

import pytest
from msgspec.structs import replace

from kvorum.cli.cluster.members import leave, watch_leave
from kvorum.cli.cluster.removal_checks import refuse_leave
from kvorum.client.sync_client import Client
from kvorum.errors import BadRequest
from kvorum.model.cluster.topology import Topology
from kvorum.model.cluster.topology_history import with_note
from tests.support.disk_statuses import statuses_with
from tests.support.members import some_topology


def on_disks(*disks: str) -> Topology:
    topology = some_topology(len(disks), n=1)
    members = [
        replace(member, disk=disk) for member, disk in zip(topology.members, disks, strict=True)
    ]
    return replace(topology, members=tuple(members))


def test_removing_the_last_durable_node_requires_the_fewer_copies_flag() -> None:
    topology = on_disks("12ab", "~34cd", "~56ef")
    first, other = topology.members[:1], topology.members[1:2]
    with pytest.raises(BadRequest, match=r"only in memory.*--fewer-copies"):
        refuse_leave(topology, first, "a", undo=False, fewer_copies=False)
    refuse_leave(topology, first, "a", undo=False, fewer_copies=True)
    refuse_leave(topology, other, "b", undo=False, fewer_copies=False)
    for disks in (("12ab", "34cd", "~56ef"), ("~12ab", "~34cd"), ("", "")):
        topology = on_disks(*disks)
        refuse_leave(topology, topology.members[:1], "a", undo=False, fewer_copies=False)


def test_leave_that_would_fill_the_other_disks_needs_a_flag(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    client = create_autospec(Client)
    client.learn_topology.return_value = topology = some_topology(4)
    client.statuses.return_value = statuses_with(topology, 60, 40)
    client.change_member.return_value = 2
    monkeypatch.setattr(f"{leave.__module__}.connect_to", lambda *_, **__: nullcontext(client))
    monkeypatch.setattr(f"{leave.__module__}.tables_of", lambda *_: [])
    with pytest.raises(BadRequest, match="--ignore-disk-space"):
        leave("d", no_wait=True)
    client.change_member.assert_not_called()
    leave("d", no_wait=True, ignore_disk_space=True)
    client.change_member.assert_called_once()


@pytest.mark.parametrize(
    ("state", "is_removed", "error"),
    [
        ("", False, "canceled"),
        ("lost", False, "lost"),
        ("lost", True, "lost"),
        ("leaving", True, ""),
    ],
)
def test_waiting_for_a_leave_ends_with_its_outcome(state, is_removed, error, monkeypatch):
    def with_state(before, state):
        members = (*before.members[:3], replace(before.members[3], state=state))
        return with_note(before, replace(before, members=members, epoch=before.epoch + 1), 0)

    client = create_autospec(Client)
    client.topology = outdated = some_topology(4)
    leaving = with_state(outdated, "leaving")
    last = with_state(leaving, state)
    if is_removed:
        last = replace(last, members=last.members[:3])
    client.learn_topology.side_effect = topologies = [leaving, outdated, leaving, last]
    client.statuses.return_value = statuses_with(outdated, 1, 99)
    monkeypatch.setattr(f"{leave.__module__}.POLL_INTERVAL_SECONDS", 0)
    with pytest.raises(BadRequest, match=error) if error else nullcontext():
        watch_leave(client, "d", "kvorum leave", leaving.epoch, ["d"])
    assert client.learn_topology.call_count == len(topologies)
