"""The topology's history records the reason for each change."""

import msgspec

from kvorum.features.rebalancing.transitions import recovered, successor_of
from kvorum.model.cluster.topology import (
    EpochNote,
    Member,
    Topology,
    decode_topology,
    encode_topology,
)
from kvorum.model.cluster.topology_history import NOTES_MAX, is_step, with_note
from tests.support.members import some_topology
from tests.unit.features.rebalancing.test_transitions import FILL, SETTLED, TURN

change = msgspec.structs.replace


def reason(before: Topology, after: Topology) -> str:
    return with_note(before, after, 7).history[-1].why


def test_each_change_of_the_members_is_told() -> None:
    first = some_topology(3)
    a, b, c = first.members
    new = Member(4, "d", "127.0.0.1", 7404)
    assert reason(first, successor_of(first, 1, (a, b, c, new))) == "d joins at 127.0.0.1:7404"
    leaving = successor_of(first, 1, (a, change(b, state="leaving", weight=2), c))
    assert reason(first, leaving) == "b leaves; b gets weight 2"
    assert reason(leaving, successor_of(leaving, 1, first.members)) == "b stays; b gets weight 1"
    lost = recovered(first, 1, (a, b, change(c, state="lost")))
    assert reason(first, lost) == "recovered without most voters; c is given up as lost"


def test_what_carries_out_a_change_shares_its_line_which_survives_the_document() -> None:
    assert with_note(SETTLED, FILL, 4).history == (), "nobody has asked for anything"
    joined = EpochNote(SETTLED.epoch, 5, "a", "d joins at 127.0.0.1:7404")
    told = with_note(change(SETTLED, history=(joined,)), FILL, 6)
    told = with_note(told, TURN, 7)
    assert decode_topology(encode_topology(told)).history == (
        change(joined, last_epoch=TURN.epoch, until=7),
    )


def test_a_member_that_is_gone_ends_the_line_of_its_leave() -> None:
    first = some_topology(3)
    leaving = successor_of(
        first, 1, (*first.members[:2], change(first.members[2], state="leaving"))
    )
    told = with_note(first, leaving, 5)
    [left] = with_note(told, successor_of(told, 2, told.members[:2]), 6).history
    assert (left.why, left.until) == ("c leaves", 6)


def test_the_steps_that_older_nodes_tell_are_known() -> None:
    steps = ("copies move to d from c", "copies go on moving", "the disks of members are noted")
    for why in (*steps, "c is gone"):
        assert is_step(EpochNote(2, 0, "a", why))
    assert not is_step(EpochNote(2, 0, "a", "c leaves"))


def test_the_oldest_lines_go() -> None:
    first = some_topology(3)
    told = first
    for weight in range(1, NOTES_MAX + 20):
        members = (change(first.members[0], weight=weight % 2 + 1), *first.members[1:])
        told = with_note(told, successor_of(told, 1, members), weight)
    assert len(told.history) == NOTES_MAX
    assert told.history[-1].epoch == told.epoch


def test_a_new_place_is_told() -> None:
    first = some_topology(3)
    moved = (change(first.members[0], port=7999, zone="east"), *first.members[1:])
    assert reason(first, successor_of(first, 1, moved)) == (
        "a moves to 127.0.0.1:7999; a moves to zone east"
    )
