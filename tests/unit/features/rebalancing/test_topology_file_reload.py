"""Addresses that an operator edits in the topology file are proposed to the cluster."""

import msgspec

from kvorum.features.rebalancing.feature import Rebalancing
from kvorum.features.rebalancing.topology_file_reload import EditedFile, moved_members
from kvorum.model.cluster.topology import Topology
from kvorum.model.keyspace import KEY_FILE
from tests.support.fakes.recording import OneNode
from tests.support.members import next_epoch


def edited(topology: Topology, *indexes: int) -> Topology:
    """Return the topology with a new port and zone for the members at these indexes."""
    members = [
        msgspec.structs.replace(member, port=member.port + 100, zone="east")
        if index in indexes
        else member
        for index, member in enumerate(topology.members)
    ]
    return msgspec.structs.replace(topology, members=tuple(members))


def test_node_proposes_its_own_new_address_and_those_of_reachable_peers() -> None:
    harness = OneNode()
    harness.learn(next_epoch(harness.topology))
    present = harness.node.ring.topology
    assert moved_members(harness.store, harness.topology, present, 1) == {}, "the file is unedited"
    from_file = edited(harness.topology, 0, 1, 2)
    assert [*moved_members(harness.store, from_file, present, 1)] == [1, 2, 3]
    file = EditedFile(harness.node, from_file)
    harness.connect(2)
    moved = file.successor()
    ports = [member.port for member in harness.topology.members]
    assert [peer.port for peer in moved.members] == [ports[0] + 100, ports[1] + 100, ports[2]]
    assert [peer.zone for peer in moved.members] == [
        "east",
        *(peer.zone for peer in present.members[1:]),
    ]
    harness.learn(moved)
    assert file.successor() is None
    assert file.moved, "member 3 has not responded yet"
    harness.connect(3)
    last = file.successor()
    harness.learn(last)
    assert file.successor() is None
    assert not file.moved
    assert moved_members(harness.store, from_file, harness.node.ring.topology, 1) == {}


def test_unchanged_topology_file_does_not_revert_a_later_address_change() -> None:
    harness = OneNode()
    harness.learn(next_epoch(harness.topology))
    harness.learn(
        next_epoch(harness.node.ring.topology, members=edited(harness.topology, 0, 1).members)
    )
    assert moved_members(harness.store, harness.topology, harness.node.ring.topology, 1) == {}


def test_node_with_empty_disk_proposes_its_new_address() -> None:
    harness = OneNode(topology=edited(OneNode().topology, 0))
    harness.learn(next_epoch(edited(harness.topology)))
    assert not harness.node.feature(Rebalancing).edited_file.moved
    other = OneNode(topology=edited(OneNode().topology, 0))
    other.learn(next_epoch(OneNode().topology))
    moved = other.node.feature(Rebalancing).edited_file.successor()
    assert moved.members[0].address == other.topology.members[0].address


def test_edit_with_duplicate_address_is_rejected_and_reported_once() -> None:
    harness = OneNode()
    harness.learn(next_epoch(harness.topology))
    first, second, third = harness.topology.members
    same = msgspec.structs.replace(first, port=second.port)
    file = EditedFile(
        harness.node, msgspec.structs.replace(harness.topology, members=(same, second, third))
    )
    harness.env.reported.clear()
    assert file.successor() is file.successor() is None
    assert harness.env.events == ["topology_refused"]


def test_node_remembers_the_topology_file_at_startup_to_detect_later_edits() -> None:
    harness = OneNode()
    harness.learn(next_epoch(harness.topology))
    harness.store.delete(KEY_FILE)
    present = harness.node.ring.topology
    for _ in range(2):
        assert not EditedFile(harness.node, harness.topology).moved
    assert [*moved_members(harness.store, edited(harness.topology, 1), present, 1)] == [2]
    harness.learn(next_epoch(present, members=edited(harness.topology, 1).members))
    moved = moved_members(harness.store, edited(harness.topology, 1), harness.node.ring.topology, 1)
    assert moved == {}, "the cluster already has the new address"


def test_new_address_is_not_proposed_until_the_member_responds_there() -> None:
    harness = OneNode()
    harness.learn(next_epoch(harness.topology))
    harness.node.feature(Rebalancing).edited_file = EditedFile(
        harness.node, edited(harness.topology, 1)
    )
    harness.env.sent.clear()
    harness.node.feature(Rebalancing).controller._try_edits()
    assert harness.node.feature(Rebalancing).edited_file.moved
    assert harness.env.sent == []
