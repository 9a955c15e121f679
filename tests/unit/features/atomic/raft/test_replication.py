"""Raft on a single node: commits, elections, damaged logs, compaction and rebalancing."""

import pytest
from msgspec.structs import replace

from kvorum.base.thresholds import APPEND_BYTES_MAX, RETAINED_CHANGES_BYTES
from kvorum.client.ops.requests import decode_failure, decode_stored
from kvorum.errors import OVERLOADED
from kvorum.features.atomic.feature import AtomicTables
from kvorum.features.atomic.raft.append_entries import (
    IN_SYNC,
    LOG_MISMATCH,
    LOG_START,
    STALE_TERM,
    decode_append_entries,
    encode_append_entries,
    encode_rejection,
)
from kvorum.features.atomic.raft.apply import StateMachine
from kvorum.features.atomic.raft.entry import FIRST_ENTRY_ID, encode_entry, log_key
from kvorum.features.atomic.raft.groups import RaftGroups
from kvorum.features.atomic.raft.log import RaftLog, Role, raft_state_key
from kvorum.model.quorum import Durability, Resolution
from kvorum.model.records.record import NO_PUT_ID, Value, lww_record, pack_value, split_values
from kvorum.model.records.stored_record import record_of
from kvorum.model.tables import TableSettings
from kvorum.protocol.node import SWEEP_INTERVAL_US
from kvorum.protocol.replicas.reap_generations import make_generation
from kvorum.protocol.requests.forward import Forwarder
from kvorum.storage.engine import EngineFull
from kvorum.wire.batch_client import LATER, MALFORMED, OK, OP_APPEND_ENTRIES, RECORD
from kvorum.wire.client_frames import DEFAULT, TOMBSTONE, WHOLE_RECORD
from kvorum.wire.framing import GET_OK, PUT_OK, UNKNOWN
from kvorum.wire.messages.changes import NOW, OLDEST
from kvorum.wire.messages.raft import RaftTerms, RaftWakeUp, RequestVote, RequestVoteResponse
from tests.support.fakes.recording import WALL, OneNode, RecordingPort, a_record
from tests.support.members import some_topology, with_entry

SEATS = TableSettings("seats", b"seats-id", 1, 1, resolution=Resolution.ATOMIC)
PARTITION = 0
HOUR_US = 3_600_000_000


def follower(owners: int = 3) -> tuple[OneNode, RaftLog]:
    harness = OneNode(count=owners, n=owners).connect()
    harness.node.confirmation.met |= dict.fromkeys(harness.others, False)
    return harness, harness.node.feature(AtomicTables).groups.open(PARTITION)


def receive_entries(harness: OneNode, flags: int, count: int) -> None:
    """Deliver the first ``count`` entries of node 2's log, all of them uncommitted."""
    term = make_generation(1, 2)
    body = encode_append_entries(
        term, 0, 0, 0, 0, flags, [encode_entry(term, harness.env.wall)] * count
    )
    harness.node.feature(AtomicTables).follower.on_append_entries(
        PARTITION, harness.ring.partition_epoch(PARTITION), body
    )


def win_election(harness: OneNode, log: RaftLog) -> None:
    """Make the node the leader with the vote of node 2."""
    harness.node.feature(AtomicTables).elections.campaign(log)
    harness.sync()
    vote = RequestVoteResponse(
        PARTITION, harness.ring.partition_epoch(PARTITION), log.term, True, log.term
    )
    harness.node.on_control(2, vote)
    harness.sync()


def put(harness: OneNode, value: bytes, flags: int = 0, counter: int = 0) -> bytes:
    """Put a value into the atomic table of a single-node cluster, and return the response."""
    harness.put(table=SEATS.id, sloppy=DEFAULT, value=value, flags=flags, counter=counter)
    while not (responses := harness.client.take()):
        harness.sync()
        harness.advance(100_000)
    return responses[0]


def test_raft_role_changes_between_follower_and_candidate_and_leader() -> None:
    harness, log = follower()
    groups = harness.node.feature(AtomicTables).groups
    roles = [log.role]
    harness.node.feature(AtomicTables).elections.campaign(log)
    harness.sync()
    roles.append(log.role)
    leadership = log.leadership
    assert leadership is not None
    leadership.record_vote(2, True, True)
    roles.append(log.role)
    groups.enter_term(log, make_generation(9, 3))
    assert [*roles, log.role] == [Role.FOLLOWER, Role.CANDIDATE, Role.LEADER, Role.FOLLOWER]
    harness.node.feature(AtomicTables).elections.campaign(log)
    assert (log.role, leadership.role) == (Role.CANDIDATE, Role.FOLLOWER)


def test_leader_cannot_truncate_or_discard_its_own_log() -> None:
    harness, log = follower()
    win_election(harness, log)
    with pytest.raises(AssertionError, match="never truncates"):
        log.truncate(log.last_index)
    with pytest.raises(AssertionError, match="never discards"):
        log.start_after(0)


def test_leader_rejects_entries_from_another_leader_of_the_same_term() -> None:
    harness, log = follower()
    groups = harness.node.feature(AtomicTables).groups
    win_election(harness, log)
    groups._core.confirmation.met[harness.node.me] = False
    last_entry = log.entry_at(log.last_index)
    body = encode_append_entries(log.term, log.last_index - 1, 0, 0, 0, 0, [encode_entry(1, 1)])
    response = harness.node.feature(AtomicTables).follower.on_append_entries(
        PARTITION, groups.epoch_of(PARTITION), body
    )
    assert response == (RECORD, encode_rejection(STALE_TERM, log.term, 0))
    assert (log.role, log.entry_at(log.last_index)) == (Role.LEADER, last_entry)


def test_entries_of_earlier_terms_commit_only_with_entry_of_current_term(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """An entry of an earlier term can be overwritten even if a majority has it (figure 8)."""
    monkeypatch.setattr(APPEND_BYTES_MAX, "value", 1)  # Send each entry in its own request.
    harness, log = follower()
    receive_entries(harness, IN_SYNC, 1)
    harness.disconnect(3)
    win_election(harness, log)
    harness.answers(2, a_record(encode_rejection(LOG_MISMATCH, log.term, 0)))
    (sent,) = [
        decode_append_entries(each.body)
        for each in harness.asked(2)
        if each.op == OP_APPEND_ENTRIES
    ]
    assert (sent[1], len(sent[-1])) == (0, 1), "the first row"
    harness.accepts(2)
    harness.marks(2)
    assert (log.last_index, log.applied_index) == (2, 0)
    harness.advance(20_000)
    harness.accepts(2)
    harness.marks(2)
    assert (log.last_index, log.applied_index) == (2, 2)


def test_replica_that_lost_data_votes_only_after_catching_up_with_leader() -> None:
    harness, log = follower()
    harness.node.feature(AtomicTables).groups.on_data_lost([PARTITION])
    receive_entries(harness, 0, 1)
    assert not log.is_voting
    receive_entries(harness, IN_SYNC, 2)
    assert log.is_voting


@pytest.mark.parametrize("is_rolled_back", [False, True])
def test_log_reported_before_a_rollback_is_detected_counts_as_lost(is_rolled_back) -> None:
    harness, _ = follower()
    groups, partition, term = harness.node.feature(AtomicTables).groups, 1, 7 << 16 | 2
    harness.node.on_control(2, RaftTerms([(partition, term)]))
    if is_rolled_back:
        groups.on_data_lost()
    log = groups.open(partition)
    assert (log.is_voting, log.term) == ((False, term) if is_rolled_back else (True, 0))


def test_uninitialized_replica_votes_in_first_election_only_after_anti_entropy() -> None:
    harness, log = follower()
    claim = RequestVote(
        PARTITION, harness.ring.partition_epoch(PARTITION), make_generation(1, 2), 0, 0
    )
    harness.node.catch_up.clear_complete_flag(PARTITION)
    harness.node.on_control(2, claim)
    assert (log.term, log.is_voting) == (0, False)
    for member in (2, 3):
        harness.node.catch_up.on_synced(member, [PARTITION])
    harness.node.on_control(2, claim)
    assert (log.term, log.is_voting) == (claim.term, True)


def win_with_non_voting_owners(harness: OneNode, log: RaftLog) -> None:
    """Start an election in which all other owners grant their vote as non-voting replicas."""
    harness.node.feature(AtomicTables).elections.campaign(log)
    harness.sync()
    epoch = harness.ring.partition_epoch(PARTITION)
    for member in harness.others:
        harness.node.on_control(
            member, RequestVoteResponse(PARTITION, epoch, log.term, True, log.term, 0, False)
        )


@pytest.mark.parametrize(("owners", "has_gap"), [(2, False), (3, True)])
def test_raft_log_jumps_past_possibly_used_indexes_only_when_a_majority_lost_data(
    owners: int, has_gap: bool
) -> None:
    """With two owners, the one that has kept its data has every committed entry."""
    harness, log = follower(owners)
    receive_new_log(harness, 2, WALL, rows=2, decided=WALL + 1)
    win_with_non_voting_owners(harness, log)
    assert PARTITION in harness.node.feature(AtomicTables).groups.leaders
    assert log.has_full_history is not has_gap


@pytest.mark.parametrize(
    ("votes", "wins"),
    [
        (["unsynced"], False),
        (["unsynced", "unsynced"], False),
        (["unsynced", "non-voting"], True),
        (["non-voting", "unsynced"], True),
    ],
)
def test_unsynced_vote_counts_only_if_all_owners_vote_and_a_majority_has_synced(
    votes: list[str], wins: bool
) -> None:
    harness, log = follower()
    receive_new_log(harness, 2, WALL, rows=2, decided=WALL + 1)
    harness.node.feature(AtomicTables).elections.campaign(log)
    harness.sync()
    epoch = harness.ring.partition_epoch(PARTITION)
    for member, kind in enumerate(votes, 2):
        is_unsynced = kind == "unsynced"
        vote = RequestVoteResponse(PARTITION, epoch, log.term, not is_unsynced, log.term)
        vote.is_voting = vote.is_unsynced = is_unsynced
        harness.node.on_control(member, vote)
    assert (PARTITION in harness.node.feature(AtomicTables).groups.leaders) is wins
    assert log.has_full_history  # The hung disk has lost nothing, so no index is skipped.


def test_raft_log_applies_pending_entries_before_jumping_to_a_higher_index(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    harness, log = follower()
    groups = harness.node.feature(AtomicTables).groups
    receive_new_log(harness, 2, WALL, rows=2)
    with monkeypatch.context() as engine_is_away:
        engine_is_away.setattr(StateMachine, "apply", lambda *_: None)
        win_with_non_voting_owners(harness, log)
    assert (groups.leaders, log.last_index) == ({}, WALL + 2)
    harness.advance(1_000_000)
    win_with_non_voting_owners(harness, log)
    assert list(groups.leaders) == [PARTITION]
    assert len(log.unapplied) == log.last_index - log.applied_index == 1


def test_leader_sends_nothing_after_stepping_down(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(APPEND_BYTES_MAX, "value", 1)
    harness, log = follower()
    receive_entries(harness, IN_SYNC, 1)
    win_election(harness, log)
    harness.node.feature(AtomicTables).groups.step_down(log)
    harness.answers(2, a_record(encode_rejection(LOG_MISMATCH, log.term, 0)))
    assert not harness.asked(2)
    assert not harness.node.feature(AtomicTables).groups.active_leaders


def test_malformed_entry_does_not_truncate_log() -> None:
    harness, log = follower()
    receive_entries(harness, 0, 1)
    body = encode_append_entries(make_generation(2, 3), 0, 0, 0, 0, 0, [b"cut short"])
    epoch = harness.ring.partition_epoch(PARTITION)
    assert (
        harness.node.feature(AtomicTables).follower.on_append_entries(PARTITION, epoch, body)[0]
        == MALFORMED
    )
    assert log.last_index == 1


def test_replica_cannot_vote_until_its_damaged_last_entry_is_resent() -> None:
    harness, _ = follower()
    receive_entries(harness, IN_SYNC, 2)
    harness.damage(log_key(PARTITION, 2))
    harness.restart().node.confirmation.met |= {2: False, 3: False}
    log = harness.node.feature(AtomicTables).groups.open(PARTITION)
    receive_entries(harness, 0, 1)
    assert not log.is_voting
    receive_entries(harness, IN_SYNC, 2)
    assert log.is_voting


def test_single_node_accepts_writes_after_last_entry_is_damaged() -> None:
    harness = OneNode(count=1, n=1)
    harness.node.tables.learn([SEATS])
    put(harness, b"ann")
    (leader,) = harness.node.feature(AtomicTables).groups.leaders.values()
    leader.log.save()
    harness.damage(log_key(leader.log.partition, leader.log.last_index))
    harness.restart()
    assert put(harness, b"ben")[0] == PUT_OK
    harness.get(table=SEATS.id, sloppy=DEFAULT)
    assert harness.client.found().data == (b"ben",)
    assert ("changes_forgotten", {"partition": leader.log.partition}) in harness.env.reported


def test_tombstone_is_kept_until_its_raft_entry_is_compacted() -> None:
    harness = OneNode(count=1, n=1)
    harness.node.tables.learn([SEATS])
    for flags, value in ((0, b"ann"), (TOMBSTONE, b"")):
        put(harness, value, flags=flags)
    key = harness.key(table=SEATS.id)
    stored = harness.node.records.get(key)
    assert stored
    (leader,) = harness.node.feature(AtomicTables).groups.leaders.values()
    assert not harness.node.feature(AtomicTables).requests.may_reap(key, record_of(stored))
    leader.log.compact(0, -1)
    assert harness.node.feature(AtomicTables).requests.may_reap(key, record_of(stored))


def test_damaged_record_is_repaired_from_log_rather_than_stale_replica() -> None:
    harness = OneNode(count=1, n=1)
    harness.node.tables.learn([SEATS])
    key = harness.key(table=SEATS.id)
    stored_records = []
    for value in (b"ann", b"ben"):
        put(harness, value)
        stored_records.append(harness.node.records.get(key))
    older, newer = stored_records
    assert older
    assert older != newer
    harness.damage(key)
    harness.node.merger.merge_received(key, older)
    assert harness.node.records.get(key) == newer


def test_unconditional_put_overwrites_damaged_record() -> None:
    harness = OneNode(count=1, n=1)
    harness.node.tables.learn([SEATS])
    put(harness, b"ann")
    harness.damage(harness.key(table=SEATS.id))
    harness.get(table=SEATS.id, sloppy=DEFAULT)
    assert decode_failure(harness.client.take()[0])[0] == OVERLOADED
    assert put(harness, b"ben")[0] == PUT_OK
    harness.get(table=SEATS.id, sloppy=DEFAULT)
    assert harness.client.take()[0][0] == GET_OK


def test_retried_put_has_unknown_outcome_if_its_raft_entry_is_missing() -> None:
    """With an error code, the client would conclude that the put was never written."""
    harness = OneNode(count=1, n=1)
    harness.node.tables.learn([SEATS])
    put(harness, b"ann", counter=7)
    (leader,) = harness.node.feature(AtomicTables).groups.leaders.values()
    partition = leader.log.partition
    harness.store.drop_range(log_key(partition, 0), log_key(partition, leader.log.last_index + 1))
    answer = put(harness, b"ann", counter=7)
    assert (answer[0], decode_failure(answer)[0]) == (UNKNOWN, 0)


def test_overload_does_not_report_an_already_logged_put_as_refused(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    harness = OneNode(count=1, n=1)
    harness.node.tables.learn([SEATS])
    harness.put(table=SEATS.id, sloppy=DEFAULT)
    while not harness.client.take():
        harness.sync()
        harness.advance(100_000)
    harness.put(table=SEATS.id, sloppy=DEFAULT)
    (leader,) = harness.node.feature(AtomicTables).groups.leaders.values()
    monkeypatch.setattr(RaftGroups, "reachable_leader", lambda groups, log: 2)
    monkeypatch.setattr(Forwarder, "is_full", lambda forwarder, size: True)
    harness.node.feature(AtomicTables).groups.step_down(leader.log)
    assert "too many requests" in harness.client.unknown().text
    harness.put(table=SEATS.id, sloppy=DEFAULT)
    assert "too many requests" in harness.client.refused().text


def test_new_owner_is_not_ready_while_it_lacks_an_existing_raft_log() -> None:
    harness = OneNode(me=4, count=4, n=3)
    groups = harness.node.feature(AtomicTables).groups
    partition = next(
        each
        for each in range(harness.ring.partitions)
        if 4 not in harness.ring.write_replicas(each)
    )
    owner = harness.ring.owners(partition)[0]
    assert groups.is_ready(partition)
    harness.node.on_control(owner, RaftTerms([(partition, 7 << 16 | owner)]))
    assert not groups.is_ready(partition)
    # The owner reports its logs only on its own connection, and would not repeat them now.
    harness.node.on_control_open(owner)
    assert not groups.is_ready(partition)
    # The owner may have a new disk now, so its earlier report no longer counts.
    harness.node.on_control_accepted(owner)
    assert groups.is_ready(partition)


def test_owners_announce_their_raft_logs_when_a_partition_moves() -> None:
    harness = OneNode(count=3, n=3)
    harness.node.tables.learn([SEATS])
    harness.put(table=SEATS.id, sloppy=DEFAULT)
    (partition,) = harness.node.feature(AtomicTables).groups.logs
    harness.env.sent.clear()
    harness.node.feature(AtomicTables).groups.on_topology([partition])
    announcements = {
        to: message for to, message in harness.env.sent if isinstance(message, RaftTerms)
    }
    assert {to: message.terms[0][0] for to, message in announcements.items()} == {
        2: partition,
        3: partition,
    }


def test_periodic_maintenance_visits_raft_logs_in_bounded_batches(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    harness = OneNode(topology=some_topology(1, 1, 256))
    groups = harness.node.feature(AtomicTables).groups
    for partition in range(256):
        groups.open(partition)
    batches: dict[int, list[int]] = {}
    original = RaftLog.compact

    def recording_compact(log: RaftLog, before: int, *limits: int) -> bool:
        batches.setdefault(harness.env.now, []).append(log.partition)
        return original(log, before, *limits)

    monkeypatch.setattr(RaftLog, "compact", recording_compact)
    harness.node.feature(AtomicTables).upkeep.check_logs()
    for _ in range(10):
        harness.advance(10_000)
    assert sorted(partition for batch in batches.values() for partition in batch) == list(
        range(256)
    )
    assert max(len(batch) for batch in batches.values()) <= 64


def test_applied_entries_are_kept_for_change_feeds_up_to_a_per_node_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Consumers can read old changes even if one partition uses nearly all of the space."""
    monkeypatch.setattr(RETAINED_CHANGES_BYTES, "value", 40_000)
    harness = OneNode(count=1, n=1)
    harness.node.tables.learn([SEATS])
    for partition in range(harness.ring.partitions):
        harness.node.feature(AtomicTables).groups.open(partition)

    def old_bytes_after(puts: int) -> int:
        for _ in range(puts):
            put(harness, bytes(1000))
        (leader,) = harness.node.feature(AtomicTables).groups.leaders.values()
        leader.log.compact(0, -1)
        harness.advance(10_000_000)
        return leader.log.retained_bytes

    assert old_bytes_after(20) > 20_000
    assert 38_000 < old_bytes_after(20) <= 40_000


def test_node_with_the_memory_engine_keeps_at_most_32_mib_of_old_entries() -> None:
    harness = OneNode(count=1, n=1, durable=False)
    harness.node.tables.learn([replace(SEATS, durability=Durability.NONE)])
    for _ in range(100):
        put(harness, bytes(500_000))
    (leader,) = harness.node.feature(AtomicTables).groups.leaders.values()
    leader.log.compact(0, -1)
    harness.advance(10_000_000)
    assert 30 << 20 < leader.log.retained_bytes <= 32 << 20


def receive_new_log(
    harness: OneNode, leader: int, origin: int, rows: int = 1, decided: int = 0
) -> int:
    """Deliver the first entries of a new log that its leader has started after ``origin``."""
    term = make_generation(leader, leader)
    entries = [encode_entry(term, harness.env.wall, FIRST_ENTRY_ID)] + [
        encode_entry(term, harness.env.wall)
    ] * (rows - 1)
    body = encode_append_entries(term, origin, 0, decided, 0, IN_SYNC | LOG_START, entries)
    return harness.node.feature(AtomicTables).follower.on_append_entries(
        PARTITION, harness.ring.partition_epoch(PARTITION), body
    )[0]


def test_first_index_of_a_new_log_is_derived_from_the_wall_clock() -> None:
    harness = OneNode(count=1, n=1)
    harness.node.tables.learn([SEATS])
    begun = harness.env.wall
    put(harness, b"ann")
    (leader,) = harness.node.feature(AtomicTables).groups.leaders.values()
    assert begun < leader.log.last_index < harness.env.wall
    assert leader.log.has_full_history
    harness.restart()
    assert put(harness, b"ben", counter=7)[0] == PUT_OK, "none of its puts is forgotten"
    assert (
        harness.node.feature(AtomicTables).groups.open(leader.log.partition).last_index
        == leader.log.last_index + 2
    )


def test_log_of_early_release_keeps_its_indexes() -> None:
    harness, log = follower()
    receive_entries(harness, IN_SYNC, 3)
    win_election(harness, log)
    assert (log.compacted_index, log.last_index) == (0, 4)


def test_unknown_trailing_fields_in_persistent_state_are_ignored() -> None:
    harness, log = follower()
    receive_entries(harness, IN_SYNC, 2)
    log.max_record_index = 7
    log.save()
    store = harness.node.store
    state = store.get(raft_state_key(PARTITION))
    assert state
    reloaded = RaftLog(store, PARTITION, state + b"more", False, lambda: 0)
    assert (reloaded.term, reloaded.last_index, reloaded.max_record_index) == (log.term, 2, 7)


def test_follower_can_still_vote_when_a_new_log_starts_at_a_high_index() -> None:
    harness, log = follower()
    assert receive_new_log(harness, 2, WALL) == OK
    assert (log.is_voting, log.last_index) == (True, WALL + 1)


@pytest.mark.parametrize("shift", [-HOUR_US, -1, 0, 1, HOUR_US])
def test_uncommitted_log_is_replaced_by_log_with_different_start_index(shift: int) -> None:
    harness, log = follower()
    assert receive_new_log(harness, 2, WALL, rows=2) == OK
    assert receive_new_log(harness, 3, WALL + shift, decided=WALL + shift + 1) == OK
    assert (log.is_voting, log.last_index, log.applied_index) == (
        True,
        WALL + shift + 1,
        WALL + shift + 1,
    )
    assert log.last_term == make_generation(3, 3)


@pytest.mark.parametrize("begun", [NOW, OLDEST, 0])
@pytest.mark.parametrize("shift", [-HOUR_US, -1, 1, HOUR_US])
def test_consumer_position_stays_valid_when_uncommitted_log_is_replaced(
    begun: int, shift: int
) -> None:
    harness, log = follower()
    harness.node.tables.learn([SEATS])
    feeds = harness.node.feature(AtomicTables).feeds
    receive_new_log(harness, 2, WALL)
    position = feeds.read(1, SEATS.id, [begun]).position
    assert position == [0]
    receive_new_log(harness, 3, WALL + shift, decided=WALL + shift + 1)
    response = feeds.read(2, SEATS.id, position)
    assert (response.position, response.ahead) == ([log.last_index], [])


def test_follower_resyncs_from_the_start_when_the_leader_has_a_different_log() -> None:
    """The follower has higher indexes from a leader that committed nothing."""
    harness, _ = follower()
    receive_new_log(harness, 2, WALL)
    term = make_generation(3, 3)
    body = encode_append_entries(
        term, WALL - HOUR_US, term, 0, 0, IN_SYNC, [encode_entry(term, harness.env.wall)]
    )
    response = harness.node.feature(AtomicTables).follower.on_append_entries(
        PARTITION, harness.ring.partition_epoch(PARTITION), body
    )
    assert response == (RECORD, encode_rejection(LOG_MISMATCH, term, 0))


@pytest.mark.parametrize("gone", [False, True], ids=["held", "released"])
def test_fencing_tokens_keep_increasing_after_a_restore(gone: bool) -> None:
    """The backup may come from a cluster with higher indexes, and fencing tokens must grow."""
    harness = OneNode(count=1, n=1)
    harness.node.tables.learn([SEATS])
    old = harness.env.wall + HOUR_US
    record = lww_record(pack_value(bytes(16), old, 0, NO_PUT_ID, gone, b"", b"ann"))
    for _ in range(2):  # A restore may be repeated.
        put(harness, record, flags=TOMBSTONE | WHOLE_RECORD)
    assert decode_stored(put(harness, b"ben"), b"").index == old + 2
    put(harness, b"", flags=TOMBSTONE)
    assert decode_stored(put(harness, b"cleo"), b"").index == old + 4
    stored = harness.node.records.get(harness.key(table=SEATS.id))
    assert stored
    assert Value(split_values(record_of(stored))[0]).data == b"cleo"
    put(harness, b"", flags=TOMBSTONE)
    (leader,) = harness.node.feature(AtomicTables).groups.leaders.values()
    leader.log.compact(0, -1)
    key = harness.key(table=SEATS.id)
    assert harness.node.feature(AtomicTables).requests.may_reap(
        key, record_of(harness.node.records.get(key) or b"")
    )
    harness.store.delete(key)
    harness.restart().node.feature(AtomicTables).groups.open(leader.log.partition)
    harness.advance(1000)
    assert decode_stored(put(harness, b"dan"), b"").index == old + 6, (
        "though the delete is forgotten"
    )


def test_raft_logs_are_not_loaded_while_the_storage_engine_is_unavailable() -> None:
    """Otherwise, unreadable entries and votes would be treated as if they never existed."""
    harness = OneNode(count=1, n=1)
    harness.node.tables.learn([SEATS])
    put(harness, b"ann")
    harness.restart()
    groups = harness.node.feature(AtomicTables).groups
    harness.engine.away = "the database server is away"
    for _ in range(3):
        harness.node.feature(AtomicTables).upkeep.check_logs()
    assert not groups.logs
    harness.engine.away = ""
    harness.node.feature(AtomicTables).upkeep.check_logs()
    (log,) = groups.logs.values()
    assert log.last_index


def test_replica_with_unreadable_log_neither_campaigns_nor_accepts_entries(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Otherwise, an engine outage would make an owner forget entries that it acknowledged."""
    harness = OneNode(count=1, n=1)
    harness.node.tables.learn([SEATS])
    put(harness, b"ann")
    partition = harness.ring.partition_of_engine_key(harness.key(table=SEATS.id))
    harness.restart()
    groups = harness.node.feature(AtomicTables).groups

    def fail(*_: object) -> None:
        raise EngineFull("the database server is away")

    with monkeypatch.context() as meanwhile:
        meanwhile.setattr(type(harness.engine), "scan", fail)
        log = groups.open(partition)
        is_voting, term = log.is_voting, log.term
        assert not log.is_readable
        assert not groups.is_ready(partition)
        harness.node.feature(AtomicTables).elections.campaign(log)
        assert not groups.leaders
        assert log.leadership is None
        groups._core.confirmation.met[harness.node.me] = False
        body = encode_append_entries(make_generation(9, harness.node.me), 0, 0, 0, 0, IN_SYNC, [])
        assert (
            harness.node.feature(AtomicTables).follower.on_append_entries(
                partition, harness.ring.partition_epoch(partition), body
            )[0]
            == LATER
        )
    log = groups.open(partition)
    assert (log.is_readable, log.is_voting, log.term) == (True, is_voting, term)
    assert log.last_index
    assert decode_stored(put(harness, b"ben"), b"").index == log.last_index


def test_request_waiting_for_leader_is_forwarded_when_partition_moves() -> None:
    topology = some_topology(6, 3)
    harness = OneNode(topology=topology).connect(2, 3, 4, 5)
    harness.node.tables.learn([SEATS])
    keys = {each: harness.key(each, SEATS.id) for each in map(str.encode, "abcdefghijklmnopq")}
    key = next(each for each, key in keys.items() if harness.ring.owners_of_engine_key(key)[0] == 1)
    partition = harness.ring.partition_of_engine_key(keys[key])
    harness.put(key, table=SEATS.id, sloppy=DEFAULT)
    ports = {member: RecordingPort() for member in (2, 3, 4)}
    harness.env.forward_ports |= ports
    harness.learn(with_entry(topology, partition, owners=(2, 3, 4), fallbacks=()))
    harness.advance(SWEEP_INTERVAL_US)
    assert len([port for port in ports.values() if port.payloads]) == 1


def test_leader_needs_follower_acks_even_if_its_log_was_replaced_during_election(monkeypatch):
    ring = follower()[0].ring
    led_here = next(number for number in range(ring.partitions) if ring.owners(number)[0] == 1)
    monkeypatch.setitem(globals(), "PARTITION", led_here)
    harness, log = follower()
    harness.node.tables.learn([SEATS])
    key = next(
        key
        for key in (b"%d" % number for number in range(1000))
        if ring.partition_of_engine_key(harness.key(key, SEATS.id)) == led_here
    )
    win_election(harness, log)
    harness.put(key, b"first", table=SEATS.id, sloppy=DEFAULT)
    # A rival with an earlier clock deposes this node, which campaigns again for its pending put.
    receive_new_log(harness, 3, WALL - HOUR_US)
    harness.sync()
    log.leadership.record_vote(2, True, True)
    assert log.role is Role.LEADER
    harness.put(key, b"second", table=SEATS.id, sloppy=DEFAULT)
    harness.sync()
    assert PUT_OK not in [response[0] for response in harness.client.take()]


def test_vote_request_that_arrives_after_the_winners_entries_starts_no_election() -> None:
    harness, log = follower()
    receive_entries(harness, IN_SYNC, 1)
    term = log.term
    request = RequestVote(PARTITION, harness.ring.partition_epoch(PARTITION), term, 0, 0)
    harness.node.on_control(2, request)
    assert (log.role, log.term, log.leader_id) == (Role.FOLLOWER, term, 2)


def test_former_leader_starts_an_election_when_a_follower_asks_for_a_heartbeat() -> None:
    harness, log = follower()
    win_election(harness, log)
    harness.node.feature(AtomicTables).groups.step_down(log)
    harness.node.on_control(2, RaftWakeUp(PARTITION))
    assert log.role is Role.CANDIDATE
