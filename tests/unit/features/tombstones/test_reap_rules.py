"""Each condition of a reap round, on one node whose peers the test plays."""

from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from kvorum.base.durations import REAP_RANK_DELAY, REAP_ROUND_TIMEOUT
from kvorum.base.thresholds import REAP_KEYS_MAX, REAP_ROUNDS_MAX
from kvorum.features.tombstones import reap_rounds
from kvorum.features.tombstones.reap_rounds import EXAMINE_COST, ROWS_PER_KEY, ReapRound, ReapRounds
from kvorum.model.keyspace import KEY_NOTE_REAPED
from kvorum.model.records.hint import Hint
from kvorum.model.records.reapable import reap_note, reapable_at, without_actors
from kvorum.model.records.record import first_record, lww_record, record_digest
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from kvorum.model.records.version_vector import make_actor, make_dot
from kvorum.protocol.background.scheduler import BYTES_SHIFT, RECORD_READ, RECORD_RECEIVED
from kvorum.protocol.replicas.due_index import REAP, RETIRE
from kvorum.protocol.replicas.partition_state import ReplicaRole, ReplicaState
from kvorum.protocol.replicas.reap_generations import make_generation
from kvorum.storage.engine import EngineFailed
from kvorum.storage.wal_retention import Reader
from kvorum.wire.messages.reaping import (
    GenerationQuery,
    GenerationState,
    GenerationStates,
    KeyReport,
    ReapCommit,
    ReapCommitted,
    ReapDrop,
    ReapedKey,
    ReapPrepare,
    ReapPrepareResponse,
)
from tests.support.due_rows import queued_keys
from tests.support.fakes.recording import OneNode
from tests.support.members import with_entry
from tests.support.records import BOOK, actor, dot, record_of_dots, value

SECOND = 1_000_000  # Also the interval between checks.
KEY, PARTITION = OneNode().key(), OneNode().partition_of()
FIRST, MIDDLE, LAST = OneNode().owners_of(b"alice")
DELETED = first_record(value(dot(8, 1), b"", tombstone=True))
MANY_ACTORS = record_of_dots([dot(store, 1) for store in range(1, 9)], [dot(3, 1)])
AGREES, DIFFERS = KeyReport(record_digest(DELETED), True), KeyReport(b"other", True)
OWN, FOREIGN = make_generation(1, FIRST), make_generation(5, MIDDLE)
PREPARE = ReapPrepare(PARTITION, FOREIGN, 0, 1, [KEY])
COMMIT = ReapCommit(PARTITION, FOREIGN)
DROP = ReapDrop(PARTITION, FOREIGN, 1, [ReapedKey(KEY, AGREES.version)])


class Owner(OneNode):
    """An owner of one record. Its timers and background work run only when the test says so."""

    def __init__(self, me=FIRST, record=DELETED):
        super().__init__(me)
        self.connect().advance(SECOND // 10)
        self.hold(record=record)
        self.node.background = self.background = Mock()
        self.env.random_of = lambda name: SimpleNamespace(randrange=lambda limit: limit // 2)
        self.rounds = ReapRounds(self.node)
        self.partition = self.node.partitions.get(PARTITION)
        self.sent()

    def sent(self):
        """Sync the disk if it works, and return the messages since the last call."""
        if self.store.writable:
            self.sync()
        messages, self.env.sent = [message for _, message in self.env.sent], []
        return messages

    def work(self):
        """Do the background work if it was woken, and return whether a round has begun."""
        self.cost = 0
        while self.background.wake.called and (cost := self.rounds.work_for(1)):
            self.cost += cost
        self.background.wake.reset_mock()
        return any(isinstance(message, GenerationQuery) for message in self.sent())

    def begins(self, after_us=0):
        self.env.now += after_us
        self.rounds.on_timer()
        return self.work()

    def report_generations(self, generations=(0, 0)):
        for member, generation in zip(self.others, generations, strict=True):
            self.rounds.on_state(member, GenerationState(PARTITION, generation, 0))

    def prepare(self, generations=(0, 0)):
        self.report_generations(generations)
        self.prepared, _ = self.sent()
        assert not self.sent()
        return self.prepared

    def report(self, report=AGREES, **changes):
        reports = [report] * len(self.prepared.keys)
        response = ReapPrepareResponse(PARTITION, self.prepared.generation, 1, reports)
        for member in self.others:
            self.rounds.on_statement(member, replace(response, **changes))
        return self.sent()

    def confirm(self, members=(MIDDLE, LAST), generation=0):
        committed = ReapCommitted(PARTITION, generation or self.prepared.generation)
        for member in members:
            self.rounds.on_committed(member, committed)
        return self.sent()

    def add_records(self, count, record=DELETED, key=KEY):
        keys = [key + b"%03d" % number for number in range(count)]
        for each in keys:
            self.node.records.write(each, None, encode_stored_record(NO_LOCAL_DOT, b"k", record))
        return keys

    def refuse_reaping(self, keys):
        kind = Mock(may_reap=lambda key, record: key not in keys, is_deleted=lambda record: False)
        self.node.kind_of = lambda key: kind

    @property
    def aborted(self):
        return self.env.counters.reap_rounds_void


def coordinator(**options):
    one = Owner(**options)
    assert one.begins()
    return one


def fill_disk(one):
    one.store.buffer.fail("the disk is full")


def stop_serving(one):
    one.node.partitions.set_state(one.partition, ReplicaState.VERIFYING)


def become_fallback(one):
    one.partition.role = ReplicaRole.FALLBACK
    one.node.partitions.set_state(one.partition, ReplicaState.SERVING)


def begin_move(one):
    moving = with_entry(one.topology, PARTITION, owners=(FIRST, MIDDLE), keepers=(LAST,))
    one.node.partitions.change(moving)


def join_later_round(one):
    one.node.reap_generations.enter(PARTITION, make_generation(9, LAST), 0)


# The decision.


@pytest.mark.parametrize(
    ("other_owner", "fallback", "record", "count"),
    [
        (AGREES, KeyReport(b""), DELETED, 1),
        (AGREES, KeyReport(b"", has_hint=True), DELETED, 0),
        (DIFFERS, KeyReport(b""), DELETED, 0),
        (replace(AGREES, is_reapable=False), KeyReport(b""), DELETED, 0),
        (AGREES, KeyReport(b""), None, 0),
    ],
)
def test_key_is_reaped_only_if_all_owners_agree_and_nobody_has_a_hint(
    other_owner, fallback, record, count
):
    round_ = ReapRound(0, 1, [KEY], (1, 2), [2, 3], 0)
    round_.statements = {1: [AGREES], 2: [other_owner], 3: [fallback]}
    round_.decide([record])
    assert round_.reaped == DROP.reaped * count


@pytest.mark.parametrize(("is_reapable", "retired"), [(False, [2, 4, 5, 6, 7, 8]), (True, [])])
def test_actors_stay_if_they_are_in_use_or_have_a_value(is_reapable, retired):
    round_, version = ReapRound(0, 1, [KEY], (1,), [], 0), record_digest(MANY_ACTORS)
    round_.statements = {1: [KeyReport(version, is_reapable, actor(1))]}
    round_.decide([MANY_ACTORS])
    assert round_.reaped == [ReapedKey(KEY, version, [actor(store) for store in retired])]


def test_last_write_wins_tombstone_stays_until_every_clock_has_passed_it():
    record = lww_record(value(dot(1, 1), b"", clock=100, tombstone=True))
    assert (reapable_at(record, 10), reapable_at(DELETED, 10)) == (111, 0)
    assert reap_note(record, []) == record
    assert reap_note(DELETED, []) == record_of_dots([dot(8, 1)], [])


# When a round begins.


@pytest.mark.parametrize("obstacle", [fill_disk, stop_serving, become_fallback, begin_move])
def test_only_a_working_owner_of_a_settled_partition_begins_a_round(obstacle):
    one = Owner()
    one.rounds.on_timer()
    obstacle(one)
    assert not one.work()


def test_background_work_is_not_woken_in_vain():
    idle, full = Owner(record=BOOK), Owner()
    fill_disk(full)
    for one in (idle, full):
        one.rounds.on_timer()
        one.background.wake.assert_not_called()


def test_first_check_comes_after_one_interval():
    one = OneNode(FIRST).connect()
    one.hold(record=DELETED)
    one.advance(SECOND - 1)
    assert one.env.counters.reap_rounds == 0
    one.advance(SECOND // 2)
    assert one.env.counters.reap_rounds == 1


def test_owner_waits_for_each_earlier_owner_whenever_new_tombstones_appear():
    one = Owner(LAST)
    assert not one.begins()
    one.node.records.forget(KEY, one.store.get(KEY))
    assert not one.begins(60 * SECOND)
    one.hold(record=DELETED)
    assert [one.begins(us) for us in (0, 2 * REAP_RANK_DELAY.us - 1, 1)] == [False, False, True]


@pytest.mark.parametrize(("other", "begins"), [(FIRST, False), (LAST, True)])
def test_owner_yields_only_to_the_rounds_of_earlier_owners(other, begins):
    one = Owner(MIDDLE)
    one.begins()
    one.env.now += REAP_RANK_DELAY.us
    one.rounds.on_prepare(other, PREPARE)
    assert one.begins() == begins


def test_wait_does_not_begin_before_the_owner_has_noticed_a_tombstone():
    one = Owner(LAST)
    one.rounds.on_prepare(MIDDLE, PREPARE)
    assert not one.begins(60 * SECOND)


def test_unreachable_node_is_named_as_long_as_tombstones_wait_for_it():
    one = Owner()
    keys = [KEY, *one.add_records(1), *one.add_records(1, MANY_ACTORS, KEY + b"x")]
    one.env.links[LAST].close()
    for _ in keys:
        assert not one.begins()
        assert (one.rounds.blockers, one.cost) == ({LAST: 1}, EXAMINE_COST + RECORD_READ)
    for key in keys:
        one.node.records.forget(key, one.store.get(key))
    one.begins()
    assert one.rounds.blockers == {}


def test_next_partition_waits_for_a_free_round(monkeypatch):
    monkeypatch.setattr(REAP_ROUNDS_MAX, "value", 1)
    monkeypatch.setattr(REAP_RANK_DELAY, "us", 0)
    one = coordinator()
    one.hold(next(key for key in one.owned_keys(9) if one.partition_of(key) != PARTITION), DELETED)
    assert not one.begins()
    one.prepare()
    one.report(DIFFERS)
    assert one.work()


def test_unavailable_engine_pauses_the_work():
    one = Owner()
    one.store.scan = Mock(side_effect=EngineFailed("offline"))
    assert (one.begins(), one.cost) == (False, 0)


# Which keys a round takes.


def test_rounds_take_turns_with_the_keys_so_that_disputed_ones_block_no_others(monkeypatch):
    monkeypatch.setattr(REAP_KEYS_MAX, "value", 2)
    one = Owner()
    deleted, crowded = [KEY, *one.add_records(2)], one.add_records(2, MANY_ACTORS, KEY + b"x")
    for expected in (deleted[:2], [deleted[2], crowded[0]], deleted[:2]):
        assert one.begins(60 * SECOND)
        assert (one.prepare().keys, one.cost) == (expected, EXAMINE_COST + 2 * RECORD_READ)
        one.report(DIFFERS)


@pytest.mark.parametrize(("extra_bytes", "count"), [(0, 1), (1, 2)])
def test_round_takes_no_more_keys_once_it_has_read_enough_bytes(monkeypatch, extra_bytes, count):
    one = Owner()
    one.add_records(2)
    monkeypatch.setattr(reap_rounds, "BYTES_MAX", len(one.store.get(KEY)) + extra_bytes)
    one.begins()
    assert len(one.prepare().keys) == count


def test_keys_that_their_table_keeps_are_skipped_after_one_interval_for_each(monkeypatch):
    monkeypatch.setattr(REAP_KEYS_MAX, "value", 2)
    one = Owner(MIDDLE)
    *kept, free = KEY, *one.add_records(2 * ROWS_PER_KEY)
    one.refuse_reaping(kept)
    delays = 0, REAP_RANK_DELAY.us, len(kept) * SECOND - 1, 1
    assert [one.begins(us) for us in delays] == [False, False, False, True]
    assert one.prepare().keys == [free]


def test_search_starts_over_when_the_remaining_keys_have_vanished(monkeypatch):
    monkeypatch.setattr(REAP_KEYS_MAX, "value", 1)
    one = Owner()
    (other,) = one.add_records(1)
    one.begins()
    one.rounds.on_reconnected(LAST, GenerationStates([]))
    one.node.records.forget(other, one.store.get(other))
    assert one.begins()


def test_outdated_rows_are_removed_without_a_round():
    one = Owner()
    one.hold(record=BOOK)
    one.node.records.due.add(RETIRE, 0, KEY + b"missing")
    assert not one.begins()
    assert not queued_keys(one.node.records)


# The coordinator.


def test_nothing_is_removed_until_all_nodes_have_committed_this_round():
    one = coordinator()
    one.prepare()
    assert one.confirm() == []
    assert one.report() == [ReapCommit(PARTITION, OWN)] * 2
    assert one.report() == one.confirm(generation=FOREIGN) == one.confirm([MIDDLE]) == []
    assert one.store.get(KEY)
    assert one.confirm([LAST]) == [replace(DROP, generation=OWN)] * 2
    assert (one.store.get(KEY), one.aborted) == (None, 0)
    one.report_generations()
    assert one.report() == one.confirm() == []


def test_round_passes_the_fault_points_of_the_simulator():
    one = coordinator()
    one.env.faults = faults = Mock()
    one.prepare()
    one.report()
    assert one.confirm() == [], "the drops are lost"
    points = [call.args[0] for call in faults.crash.call_args_list]
    assert points == ["reap.before_state", "reap.before_commit"]


@pytest.mark.parametrize("changes", [{"generation": FOREIGN}, {"epoch": 2}, {"keys": []}])
def test_reports_for_another_round_are_ignored(changes):
    one = coordinator()
    one.prepare()
    assert one.report(**changes) == []
    assert one.report()


def test_generation_exceeds_all_that_were_reported_or_reserved():
    one = coordinator()
    one.report_generations([FOREIGN, 0])
    one.report_generations()
    one.rounds.on_reconnected(LAST, GenerationStates([]))
    assert (one.sent(), one.aborted) == ([], 1)
    assert one.begins()
    assert one.prepare().generation == make_generation(7, FIRST)


@pytest.mark.parametrize("obstacle", [fill_disk, stop_serving])
def test_no_generation_is_reserved_by_a_node_that_cannot_take_part(obstacle):
    one = coordinator()
    obstacle(one)
    one.store.put = Mock()
    one.report_generations()
    assert (one.aborted, one.store.put.called) == (1, False)


@pytest.mark.parametrize("obstacle", [fill_disk, stop_serving, join_later_round])
def test_round_is_aborted_if_the_node_changes_while_it_syncs_the_generation(obstacle):
    one = coordinator()
    one.node.when_durable = Mock()
    one.report_generations()
    obstacle(one)
    one.node.when_durable.then.call_args.args[0]()
    assert (one.aborted, one.sent()) == (1, [])


@pytest.mark.parametrize(("generation", "aborted"), [(OWN, 0), (FOREIGN, 1)])
def test_higher_generation_of_a_participant_aborts_the_round(generation, aborted):
    one = coordinator()
    one.prepare()
    one.report_generations([generation, 0])
    assert one.aborted == aborted


def test_joining_another_round_aborts_the_own_one():
    one = coordinator()
    one.rounds.on_prepare(MIDDLE, PREPARE)
    assert one.aborted == 1


def test_reconnection_of_an_unrelated_member_changes_nothing():
    one = coordinator()
    one.rounds.on_reconnected(9, GenerationStates([]))
    one.prepare()
    one.report(DIFFERS)
    one.rounds.on_reconnected(9, GenerationStates([]))
    assert not one.begins()


@pytest.mark.parametrize("report", [AGREES, DIFFERS])
def test_silent_node_is_named_from_the_timeout_until_it_reports(report):
    one = coordinator()
    one.prepare()
    one.rounds.on_statement(MIDDLE, ReapPrepareResponse(PARTITION, OWN, 1, [AGREES]))
    assert (one.begins(REAP_ROUND_TIMEOUT.us), one.rounds.blockers) == (False, {})
    assert (one.begins(1), one.rounds.blockers) == (False, {LAST: 1})
    assert one.begins(2 * SECOND)
    one.prepare()
    one.report(report)
    one.confirm()
    assert one.rounds.blockers == {}


def test_pause_doubles_after_each_futile_round_and_ends_with_a_success(monkeypatch):
    monkeypatch.setattr(reap_rounds, "BACKOFF_INTERVALS_MAX", 4)
    one = coordinator()
    for _ in range(2):
        for seconds in (1, 2, 4, 4):
            one.prepare()
            assert one.report(DIFFERS) == []
            one.background.wake.assert_not_called()
            assert not one.begins(seconds * SECOND + SECOND // 2 - 1)
            assert one.begins(1)
        one.prepare()
        one.report()
        one.confirm()
        one.hold(record=DELETED)
        assert one.work(), "the next round does not wait for the timer"


@pytest.mark.parametrize(("seconds", "begins"), [(10, False), (400, True)])
def test_slow_transfer_extends_the_pause_after_a_futile_round_up_to_a_limit(seconds, begins):
    one = coordinator()
    one.prepare()
    one.report(DIFFERS)
    one.env.progress[2].any_connection.record(1_000, one.env.now + (seconds - 1) * SECOND)
    assert one.begins(seconds * SECOND) == begins
    assert begins or one.begins(5 * SECOND)


@pytest.mark.parametrize(("is_full", "queued"), [(False, []), (True, [KEY])])
def test_key_whose_actors_cannot_be_retired_leaves_the_queue(is_full, queued):
    one = coordinator(record=MANY_ACTORS)
    one.prepare()
    if is_full:
        fill_disk(one)
    one.report(DIFFERS)
    assert queued_keys(one.node.records, RETIRE) == queued


def test_record_that_vanishes_during_the_round_is_skipped():
    one = coordinator()
    one.prepare()
    one.node.records.forget(KEY, one.store.get(KEY))
    assert (one.report(), one.aborted) == ([], 1)


# A participant.


def report_of(one):
    one.rounds.on_prepare(MIDDLE, PREPARE)
    assert not one.env.sent, "the generation is not on disk yet"
    (response,) = one.sent()
    return response.keys[0]


def committed(**options):
    one = Owner(**options)
    report_of(one)
    one.rounds.on_commit(MIDDLE, COMMIT)
    assert one.sent() == [ReapCommitted(PARTITION, FOREIGN)]
    return one


@pytest.mark.parametrize(
    "changes",
    [
        {"partition": 8},
        {"epoch": 2},
        {"keys": [KEY] * (REAP_KEYS_MAX.value + 1)},
        {"dropped": FOREIGN},
    ],
)
def test_invalid_prepare_is_ignored(changes):
    one = Owner()
    assert one.rounds.on_prepare(MIDDLE, replace(PREPARE, **changes)) is None
    assert (one.sent(), one.node.partitions.current[PARTITION]) == ([], 0)


@pytest.mark.parametrize("obstacle", [fill_disk, stop_serving, begin_move])
def test_node_that_cannot_take_part_does_not_enter_the_generation(obstacle):
    one = Owner()
    obstacle(one)
    one.rounds.on_prepare(MIDDLE, replace(PREPARE, epoch=one.node.ring.last_epoch(PARTITION)))
    assert one.partition.generation == 0


@pytest.mark.parametrize("partition", [0, 7])
def test_full_round_works_in_the_first_and_the_last_partition(partition):
    one = Owner()
    name = next(key for key in one.owned_keys(99) if one.partition_of(key) == partition)
    keys = one.add_records(REAP_KEYS_MAX.value, key=one.key(name))
    reaped = [ReapedKey(key, AGREES.version) for key in keys]
    one.rounds.on_prepare(MIDDLE, replace(PREPARE, partition=partition, keys=keys))
    one.rounds.on_commit(MIDDLE, replace(COMMIT, partition=partition))
    one.rounds.on_drop(MIDDLE, replace(DROP, partition=partition, reaped=reaped))
    assert queued_keys(one.node.records, REAP) == [KEY]
    one.background.charge.assert_called_with(REAP_KEYS_MAX.value * RECORD_RECEIVED)


def test_generation_is_entered_only_once():
    one = Owner()
    assert report_of(one) == AGREES
    assert one.rounds.on_prepare(MIDDLE, PREPARE) == GenerationState(PARTITION, FOREIGN, 0)


def test_replica_that_has_missed_a_removal_becomes_stale():
    one = Owner()
    one.rounds.on_prepare(MIDDLE, replace(PREPARE, dropped=OWN))
    assert one.partition.state == ReplicaState.STALE


def test_fallback_node_reports_its_hint_but_no_version():
    one = Owner()
    become_fallback(one)
    one.node.hints._write(KEY, (LAST,), 1, Hint(1, 0, 1, (LAST,), one.store.get(KEY)).encode())
    assert report_of(one) == KeyReport(b"", has_hint=True)


def test_live_records_and_those_that_their_table_keeps_are_not_reported_as_reapable():
    live, kept = Owner(record=first_record(value(dot(1, 1), bytes(8 << BYTES_SHIFT)))), Owner()
    kept.refuse_reaping([KEY])
    assert [report_of(one).is_reapable for one in (live, kept)] == [False, False]
    assert live.background.charge.call_args.args[0] >= RECORD_READ + 8


@pytest.mark.parametrize("is_current", [True, False])
def test_only_an_actor_of_the_current_store_is_reported_as_in_use(is_current):
    one = Owner()
    own = make_actor(one.store.store_id, 1) if is_current else actor(99)
    one.store.put(KEY, encode_stored_record(make_dot(own, 1), b"alice", DELETED))
    assert report_of(one).local_actor == (own if is_current else b"")


def test_commit_is_ignored_for_an_unknown_partition_and_on_a_full_disk():
    one = Owner()
    report_of(one)
    one.rounds.on_commit(MIDDLE, replace(COMMIT, partition=8))
    fill_disk(one)
    one.rounds.on_commit(MIDDLE, COMMIT)
    assert one.partition.dropped == 0


@pytest.mark.parametrize("obstacle", [fill_disk, become_fallback, join_later_round])
def test_drop_is_ignored_if_the_node_has_changed_since_the_commit(obstacle):
    one = committed()
    one.rounds.on_drop(MIDDLE, replace(DROP, partition=8))
    obstacle(one)
    one.rounds.on_drop(MIDDLE, DROP)
    assert one.store.get(KEY)


@pytest.mark.parametrize("backups", [0, 1])
def test_removal_is_remembered_and_logged_for_backups(monkeypatch, backups):
    one, notes = committed(), []
    one.store.buffer.log.retention.readers.by_id = {"backup": Reader(0, SECOND)} if backups else {}
    monkeypatch.setattr(type(one.store), "log_note", lambda _, *note: notes.append(note))
    one.rounds.on_drop(MIDDLE, DROP)
    note = encode_stored_record(NO_LOCAL_DOT, b"alice", reap_note(DELETED, []))
    assert notes == [(KEY_NOTE_REAPED, KEY, note)] * backups
    assert one.node.reap_generations.was_reaped(KEY, DELETED)


def test_retiring_another_actor_keeps_the_local_dot():
    one = committed(record=MANY_ACTORS)
    one.store.put(KEY, encode_stored_record(dot(1, 1), b"alice", MANY_ACTORS))
    reaped = [ReapedKey(KEY, record_digest(MANY_ACTORS), [actor(2)])]
    one.rounds.on_drop(MIDDLE, replace(DROP, reaped=reaped))
    remaining = without_actors(MANY_ACTORS, [actor(2)])
    assert one.store.get(KEY) == encode_stored_record(dot(1, 1), b"alice", remaining)
    assert (queued_keys(one.node.records), one.env.counters.retired_actors) == ([], 1)


def test_key_is_queued_again_if_an_owner_has_missed_the_retirement_of_its_actors():
    """That owner's version is ignored, so the two replicas would otherwise keep differing."""
    one = coordinator()
    one.node.reap_generations.remember_reaped(KEY, record_digest(MANY_ACTORS))
    assert not queued_keys(one.node.records, RETIRE)
    one.node.merger.merge_received(KEY, encode_stored_record(NO_LOCAL_DOT, b"alice", MANY_ACTORS))
    assert queued_keys(one.node.records, RETIRE) == [KEY]
