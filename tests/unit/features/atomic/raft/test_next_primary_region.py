"""Raft logs while the primary role moves to another region."""

import msgspec
import pytest

from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.atomic.raft.append_entries import (
    IN_SYNC,
    LOG_START,
    decode_append_entries,
    encode_append_entries,
)
from kvorum.features.atomic.raft.entry import FIRST_ENTRY_ID, encode_entry
from kvorum.features.atomic.raft.groups import RaftGroups
from kvorum.features.atomic.raft.log import RaftLog
from kvorum.features.rebalancing.primary_region_change import start_promotion
from kvorum.features.rebalancing.transitions import recovered
from kvorum.model.cluster.ring import Ring
from kvorum.model.cluster.topology import HomeChange, Topology
from kvorum.model.records.record import NO_PUT_ID
from kvorum.protocol.replicas.reap_generations import make_generation
from kvorum.wire.batch_client import OK, OP_APPEND_ENTRIES
from kvorum.wire.messages.raft import RequestVoteResponse
from tests.support.fakes.recording import OneNode
from tests.support.members import next_epoch, some_topology

PARTITION = 0
# Nodes a, c and e are in eu, which is the primary region.
INITIAL_TOPOLOGY = some_topology(6, 3, regions=("eu", "us"))
EU, US = (1, 3, 5), (2, 4, 6)


def promoting_us(*, joint: bool = False) -> Topology:
    """Return a topology in which us is becoming the primary region."""
    begun = start_promotion(next_epoch(INITIAL_TOPOLOGY, voters=EU, next_member=7), 1, "us")
    change = HomeChange(begun.epoch, "us", joint)
    return msgspec.structs.replace(begun, home_change=change)


def node(member: int, topology: Topology) -> tuple[OneNode, RaftLog]:
    harness = OneNode(member, topology=INITIAL_TOPOLOGY).connect()
    harness.learn(topology, teller=5)
    harness.node.catch_up.on_synced(6 if member in EU else 5, [PARTITION], whole=[PARTITION])
    harness.node.confirmation.met |= dict.fromkeys((*EU, *US), False)
    return harness, harness.node.feature(AtomicTables).groups.open(PARTITION)


def append_entries(
    harness: OneNode, prev_index: int, prev_term: int, flags: int, entries: list[bytes]
) -> int:
    """Deliver an AppendEntries request from a leader in the primary region."""
    groups = harness.node.feature(AtomicTables).groups
    body = encode_append_entries(
        make_generation(1, 1), prev_index, prev_term, 1 << 40, 0, flags, entries
    )
    return harness.node.feature(AtomicTables).follower.on_append_entries(
        PARTITION, groups.epoch_of(PARTITION), body
    )[0]


def test_learner_is_ready_after_log_sync_and_anti_entropy() -> None:
    harness, log = node(2, promoting_us())
    term = make_generation(1, 1)
    entries = [
        encode_entry(term, harness.env.wall, FIRST_ENTRY_ID),
        encode_entry(term, harness.env.wall, NO_PUT_ID),
    ]
    feature = harness.node.feature(AtomicTables)
    assert append_entries(harness, 70, 0, LOG_START | IN_SYNC, entries) == OK
    assert (log.last_index, log.is_voting, feature.is_ready(PARTITION)) == (72, False, False)
    (peer,) = harness.node.partitions.get(PARTITION).unsynced_owners
    assert peer in EU
    harness.node.catch_up.on_synced(peer, [PARTITION])
    assert feature.is_ready(PARTITION)
    assert not harness.node.partitions.behind[PARTITION], (
        "its copies go on to count for other tables"
    )


def test_commit_needs_a_majority_of_learners_only_during_joint_consensus() -> None:
    for joint in (False, True):
        harness, log = node(1, promoting_us(joint=joint))
        feature = harness.node.feature(AtomicTables)
        feature.elections.campaign(log)
        harness.sync()
        leader = log.leadership
        assert leader is not None
        leader.record_vote(3, True, True)
        harness.sync()
        sent = [
            decode_append_entries(operation.body)
            for operation in harness.asked(2)
            if operation.op == OP_APPEND_ENTRIES
        ]
        assert len(sent) == 1, "a learner gets each row"
        harness.accepts(3)
        harness.marks(3)
        assert (log.applied_index == log.last_index) is not joint
        for member in (2, 4):
            harness.accepts(member)
            harness.marks(member)
        assert log.applied_index == log.last_index


def test_former_primary_region_drops_its_logs_after_a_crash(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    harness, log = node(1, promoting_us(joint=True))
    log.save()
    present = harness.node.ring.topology
    moved = next_epoch(present, voters=US, home_change=HomeChange(present.epoch + 1))
    with monkeypatch.context() as patch:
        patch.setattr(RaftGroups, "on_primary_region_changed", lambda self: None)
        harness.learn(moved, teller=4)
    assert harness.node.feature(AtomicTables).groups.find(PARTITION) is not None
    harness.ring = Ring(moved, 1)
    assert harness.restart().node.feature(AtomicTables).groups.find(PARTITION) is None


def test_log_indexes_keep_increasing_across_a_region_failover() -> None:
    """Replicated entries are discarded too, because the last committed entry is unknown."""
    harness, _ = node(2, promoting_us())
    term = make_generation(1, 1)
    append_entries(
        harness, 70, 0, LOG_START, [encode_entry(term, harness.env.wall, FIRST_ENTRY_ID)]
    )
    topology = harness.node.ring.topology
    lost = [
        msgspec.structs.replace(member, state="lost") if member.id in EU else member
        for member in topology.members
    ]
    harness.learn(recovered(topology, 4, lost), teller=4)
    harness.sync()  # The node treats a region as lost only once that topology is on its disk.
    groups = harness.node.feature(AtomicTables).groups
    assert groups.primary_region.is_here
    log = groups.open(PARTITION)
    assert log.last_index == 0
    harness.node.feature(AtomicTables).elections.campaign(log)
    assert log.leadership is None, "the owners must compare their records first"
    for comparison in harness.node.anti_entropy.lag.comparisons:
        for owner in US:
            comparison.mark_compared(owner, [PARTITION])
    harness.node.feature(AtomicTables)._takeover._check()
    harness.node.feature(AtomicTables).elections.campaign(log)
    harness.sync()
    vote = RequestVoteResponse(PARTITION, groups.epoch_of(PARTITION), log.term, True, log.term)
    harness.node.on_control(4, vote)
    assert log.last_index > 71
