"""Addresses that an operator edits in the topology file are proposed to the cluster."""

import msgspec

from kvorum.features.rebalancing.feature import Rebalancing
from kvorum.features.rebalancing.topology_file_reload import EditedFile, moved_members
from kvorum.model.cluster.topology import Topology
from kvorum.model.keyspace import KEY_FILE
from tests.support.fakes.recording import OneNode
from tests.support.members import next_epoch


def edited(topology: Topology, *places: int) -> Topology:
    """Return the topology with a new port and zone for the members at these indexes."""
    members = [
        msgspec.structs.replace(member, port=member.port + 100, zone="east")
        if place in places
        else member
        for place, member in enumerate(topology.members)
    ]
    return msgspec.structs.replace(topology, members=tuple(members))


def test_each_node_moves_itself_and_whoever_answers_where_the_file_has_it() -> None:
    one = OneNode()
    one.learn(next_epoch(one.topology))
    present = one.node.ring.topology
    assert moved_members(one.store, one.topology, present, 1) == {}, "the file is as it was"
    given = edited(one.topology, 0, 1, 2)
    assert [*moved_members(one.store, given, present, 1)] == [1, 2, 3]
    file = EditedFile(one.node, given)
    one.connect(2)
    moved = file.successor()
    ports = [member.port for member in one.topology.members]
    assert [each.port for each in moved.members] == [ports[0] + 100, ports[1] + 100, ports[2]]
    assert [each.zone for each in moved.members] == [
        "east",
        *(each.zone for each in present.members[1:]),
    ]
    one.learn(moved)
    assert file.successor() is None
    assert file.moved, "the third has not answered yet"
    one.connect(3)
    last = file.successor()
    one.learn(last)
    assert file.successor() is None
    assert not file.moved
    assert moved_members(one.store, given, one.node.ring.topology, 1) == {}


def test_an_address_that_the_cluster_has_changed_later_wins_against_the_same_old_file() -> None:
    one = OneNode()
    one.learn(next_epoch(one.topology))
    one.learn(next_epoch(one.node.ring.topology, members=edited(one.topology, 0, 1).members))
    assert moved_members(one.store, one.topology, one.node.ring.topology, 1) == {}


def test_who_begins_with_an_empty_disk_and_a_new_address_tells_it() -> None:
    one = OneNode(topology=edited(OneNode().topology, 0))
    one.learn(next_epoch(edited(one.topology)))
    assert not one.node.feature(Rebalancing).edited_file.moved
    other = OneNode(topology=edited(OneNode().topology, 0))
    other.learn(next_epoch(OneNode().topology))
    moved = other.node.feature(Rebalancing).edited_file.successor()
    assert moved.members[0].address == other.topology.members[0].address


def test_an_edit_that_gives_two_members_one_address_is_refused_once_and_kept_out() -> None:
    one = OneNode()
    one.learn(next_epoch(one.topology))
    first, second, third = one.topology.members
    same = msgspec.structs.replace(first, port=second.port)
    file = EditedFile(
        one.node, msgspec.structs.replace(one.topology, members=(same, second, third))
    )
    one.env.reported.clear()
    assert file.successor() is file.successor() is None
    assert one.env.events == ["topology_refused"]


def test_a_start_with_the_file_as_the_cluster_has_it_makes_the_next_edit_known() -> None:
    one = OneNode()
    one.learn(next_epoch(one.topology))
    one.store.delete(KEY_FILE)
    present = one.node.ring.topology
    for _ in range(2):
        assert not EditedFile(one.node, one.topology).moved
    assert [*moved_members(one.store, edited(one.topology, 1), present, 1)] == [2]
    one.learn(next_epoch(present, members=edited(one.topology, 1).members))
    moved = moved_members(one.store, edited(one.topology, 1), one.node.ring.topology, 1)
    assert moved == {}, "the cluster has it there by now"


def test_nothing_is_proposed_before_the_moved_member_answers_there() -> None:
    one = OneNode()
    one.learn(next_epoch(one.topology))
    one.node.feature(Rebalancing).edited_file = EditedFile(one.node, edited(one.topology, 1))
    one.env.sent.clear()
    one.node.feature(Rebalancing).controller._try_edits()
    assert one.node.feature(Rebalancing).edited_file.moved
    assert one.env.sent == []
