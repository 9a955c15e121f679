"""Raft logs while the primary role moves to another region."""

import msgspec
import pytest

from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.atomic.raft.append_entries import (
    COMPACTED,
    IN_SYNC,
    LOG_START,
    decode_append_entries,
    encode_append_entries,
)
from kvorum.features.atomic.raft.entry import FIRST_ENTRY_ID, encode_entry
from kvorum.features.atomic.raft.groups import RaftGroups
from kvorum.features.atomic.raft.log import RaftLog
from kvorum.features.rebalancing.primary_region_change import with_next_home
from kvorum.features.rebalancing.transitions import recovered
from kvorum.model.cluster.ring import Ring
from kvorum.model.cluster.topology import HomeChange, Topology
from kvorum.model.records.record import NO_PUT_ID
from kvorum.protocol.replicas.reap_generations import make_generation
from kvorum.wire.batch_client import OK, OP_LOG
from kvorum.wire.messages.raft import LogVote
from tests.support.fakes.recording import OneNode
from tests.support.members import next_epoch, some_topology

NUMBER = 0
# Nodes a, c and e are in eu, which is the primary region.
FOUNDED = some_topology(6, 3, regions=("eu", "us"))
EU, US = (1, 3, 5), (2, 4, 6)


def becoming(*, joint: bool = False) -> Topology:
    """Return a topology in which us is becoming the primary region."""
    begun = with_next_home(next_epoch(FOUNDED, voters=EU, next_member=7), 1, "us")
    change = HomeChange(begun.epoch, "us", joint)
    return msgspec.structs.replace(begun, home_change=change)


def node(member: int, topology: Topology) -> tuple[OneNode, RaftLog]:
    one = OneNode(member, topology=FOUNDED).connect()
    one.learn(topology, teller=5)
    one.node.catch_up.on_synced(6 if member in EU else 5, [NUMBER], whole=[NUMBER])
    one.node.peer_features.volatile |= dict.fromkeys((*EU, *US), False)
    return one, one.node.feature(AtomicTables).seats.open(NUMBER)


def take(one: OneNode, before: int, term: int, flags: int, rows: list[bytes]) -> int:
    """Deliver an AppendEntries request from a leader in the primary region."""
    seats = one.node.feature(AtomicTables).seats
    body = encode_append_entries(make_generation(1, 1), before, term, 1 << 40, 0, flags, rows)
    return seats.on_append_entries(NUMBER, seats.epoch_of(NUMBER), body)


def test_a_learner_has_the_log_once_it_is_level_and_has_met_home() -> None:
    one, seat = node(2, becoming())
    term = make_generation(1, 1)
    rows = [
        encode_entry(term, one.env.wall, FIRST_ENTRY_ID),
        encode_entry(term, one.env.wall, NO_PUT_ID),
    ]
    part = one.node.feature(AtomicTables)
    assert take(one, 70, 0, LOG_START | IN_SYNC, rows) == OK
    assert (seat.last_index, seat.is_voting, part.is_ready(NUMBER)) == (72, False, False)
    (met,) = one.node.partitions.get(NUMBER).unsynced_owners
    assert met in EU
    one.node.catch_up.on_synced(met, [NUMBER])
    assert part.is_ready(NUMBER)
    assert not one.node.partitions.behind[NUMBER], "its copies go on to count for other tables"


def test_old_rows_are_kept_for_followers_and_write_nothing() -> None:
    one, seat = node(2, becoming())
    row = encode_entry(make_generation(1, 1), one.env.wall, NO_PUT_ID)
    take(one, 70, 5, LOG_START | COMPACTED, [row, row])
    assert (seat.first_stored_index, seat.applied_index) == (71, 72)


def test_a_leader_counts_the_learners_only_in_the_joint_step() -> None:
    for joint in (False, True):
        one, seat = node(1, becoming(joint=joint))
        part = one.node.feature(AtomicTables)
        part.seats.campaign(seat)
        one.sync()
        lead = seat.leadership
        assert lead is not None
        lead.record_vote(3, True)
        one.sync()
        sent = [decode_append_entries(each.body) for each in one.asked(2) if each.op == OP_LOG]
        assert len(sent) == 1, "a learner gets each row"
        one.accepts(3)
        one.marks(3)
        assert (seat.applied_index == seat.last_index) is not joint
        for member in (2, 4):
            one.accepts(member)
            one.marks(member)
        assert seat.applied_index == seat.last_index


def test_a_former_home_drops_its_logs_even_if_it_crashes_before(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    one, seat = node(1, becoming(joint=True))
    seat.save()
    present = one.node.ring.topology
    moved = next_epoch(present, voters=US, home_change=HomeChange(present.epoch + 1))
    with monkeypatch.context() as patch:
        patch.setattr(RaftGroups, "on_primary_region_changed", lambda self: None)
        one.learn(moved, teller=4)
    assert one.node.feature(AtomicTables).seats.find(NUMBER) is not None
    one.ring = Ring(moved, 1)
    assert one.restart().node.feature(AtomicTables).seats.find(NUMBER) is None


def test_if_home_is_lost_another_region_begins_logs_anew_above_all_rows_of_before() -> None:
    """Replicated entries are discarded too, because the last committed entry is unknown."""
    one, _ = node(2, becoming())
    term = make_generation(1, 1)
    take(one, 70, 0, LOG_START, [encode_entry(term, one.env.wall, FIRST_ENTRY_ID)])
    topology = one.node.ring.topology
    lost = [
        msgspec.structs.replace(each, state="lost") if each.id in EU else each
        for each in topology.members
    ]
    one.learn(recovered(topology, 4, lost), teller=4)
    one.sync()  # The node treats a region as lost only once that topology is on its disk.
    seats = one.node.feature(AtomicTables).seats
    assert seats.primary_region.is_here
    seat = seats.open(NUMBER)
    assert seat.last_index == 0
    seats.campaign(seat)
    one.sync()
    vote = LogVote(NUMBER, seats.epoch_of(NUMBER), seat.term, True, seat.term)
    one.node.on_control(4, vote)
    assert seat.last_index > 71
