"""The bookkeeping of the due index, and the pace at which its rows reach their handlers."""

from unittest.mock import Mock

import pytest

from kvorum.base.thresholds import RUNNING_DUE_CALLS_MAX
from kvorum.model.keyspace import BEYOND_DUE, KEY_DUE, SPACE_DUE
from kvorum.model.records.liveness import NEVER
from kvorum.model.records.record import first_record
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.protocol.background.scheduler import RECORD_READ, RECORD_RECEIVED
from kvorum.protocol.replicas.due_index import (
    CONFIRM,
    EXAMINE,
    INLINE_KEY_BYTES,
    QUEUES,
    REAP,
    RELEASE,
    RETIRE,
)
from kvorum.protocol.replicas.due_work import (
    EXAMINE_INTERVAL_US,
    FIRST_ROWS,
    RECOUNT_INTERVAL_US,
    DueWork,
)
from kvorum.protocol.replicas.scanner import CHUNK_COST, ROWS_MAX, Scanner
from kvorum.storage.engine import EngineFailed, EngineFull
from kvorum.storage.flush import drain
from kvorum.wire.client_frames import READ_FIRST
from tests.support.due_rows import queued_keys
from tests.support.fakes.recording import WALL, OneNode
from tests.support.records import BOOK, dot, record_of_dots, value

SECOND = 1_000_000
PLENTY = 1 << 20
KEY, PARTITION = OneNode().key(), OneNode().partition_of()
ELSEWHERE = next(OneNode().key(k) for k in (b"a", b"b") if OneNode().partition_of(k) != PARTITION)
DELETED = first_record(value(dot(8, 1), b"", tombstone=True))


def expiring(at):
    return first_record(value(dot(8, 1), expiry=at))


class Worker(OneNode):
    """A node whose due work runs step by step, with a handler that the test completes."""

    def start(self):
        super().start()
        self.records, self.due = self.node.records, self.node.records.due
        self.background, self.calls = Mock(), []
        self.work = DueWork(self.node, self.records, self.node.peer_clocks, self.background)
        for queue in (CONFIRM, RELEASE):
            self.work.add_handler(queue, lambda _, rows, done: self.calls.append((rows, done)))

    def add(self, queue, count, at=1, key=KEY):
        for number in range(count):
            self.due.add(queue, at, key + b"%03d" % number)

    def was_woken(self):
        was_woken = self.background.wake.called
        self.background.reset_mock()
        return was_woken

    def probe(self):
        self.work.on_probe_interval()
        return self.was_woken()

    def finish(self, continues=True):
        """Complete the handler's oldest call, and return the number of its rows."""
        rows, done = self.calls.pop(0)
        done(continues)
        return len(rows)

    def costs(self, allowance=PLENTY):
        return list(iter(lambda: self.work.work_for(allowance), 0))

    def times(self, queue):
        return [row.at for row in self.due.read(queue, PARTITION, 99)]


@pytest.fixture
def one():
    return Worker(count=1, n=1)


def test_shortened_time_to_live_gives_an_earlier_event(one):
    for seconds in (100, 2):
        one.put(ttl=seconds * SECOND, flags=READ_FIRST)
        one.sync()
    events = []
    one.records.add_observer(DEFAULT_TABLE_ID, events.append)
    one.advance(2 * SECOND - 1)
    assert events == []
    one.advance(2 * EXAMINE_INTERVAL_US)
    assert events == [KEY]


# The index.


@pytest.mark.parametrize("extra", [0, 1, 300])
@pytest.mark.parametrize("data", [b"", b"data"])
def test_row_keeps_its_key_and_data(one, extra, data):
    key = KEY.ljust(INLINE_KEY_BYTES + extra, b"k")
    one.due.add(RELEASE, NEVER, key, data)
    (row,) = one.due.read(RELEASE, PARTITION, 9)
    assert (row.at, row.key, row.data) == (NEVER, key, data)
    assert row.position.endswith(key) == (not extra)
    assert [one.due.has(RELEASE, at, key) for at in (NEVER, 1)] == [True, False]


def test_partition_is_due_from_the_time_of_its_first_row(one):
    for at in (7, 5, 9):
        one.due.add(CONFIRM, at, KEY)
    for first in (5, 7, 9):
        for by, is_due in [(first - 1, False), (first, True)]:
            assert one.due.may_be_due(CONFIRM, PARTITION, by) == is_due
            assert one.due.due_partitions(CONFIRM, by) == [PARTITION] * is_due
        one.due.remove(CONFIRM, first, KEY)
        one.times(CONFIRM)
    assert not one.due.may_be_due(CONFIRM, PARTITION, NEVER)


def test_restart_finds_all_queues_and_ignores_those_of_later_releases(one):
    for queue in range(QUEUES):
        one.due.add(queue, 0, KEY)
    one.store.put(SPACE_DUE + bytes([0, PARTITION, QUEUES]) + bytes(8) + KEY, b"\1\0\0")
    one.restart()
    assert one.due.reap_counts == {PARTITION: 1}
    assert [one.times(queue) for queue in range(QUEUES)] == [[0]] * QUEUES


def test_dropped_partition_keeps_only_the_releases_that_no_other_node_knows(one):
    for queue in (EXAMINE, REAP, RELEASE):
        one.due.add(queue, 0, KEY)
    one.due.drop(PARTITION)
    assert (one.due.reap_counts, one.times(RELEASE)) == ({}, [0])
    assert len(one.store.scan(SPACE_DUE, BEYOND_DUE, 9)) == 1


def test_removals_from_empty_queues_write_nothing(one, monkeypatch):
    one.store.drop_range = write = Mock()
    monkeypatch.setattr(type(one.store.buffer), "delete", write)
    one.due.remove(REAP, 0, KEY)
    one.due.drop(PARTITION)
    write.assert_not_called()


def test_count_follows_the_rows_that_await_reaping(one):
    for queue in (REAP, REAP, RETIRE):
        one.due.add(queue, 0, KEY)
    one.due.remove(RETIRE, 0, KEY)
    one.times(RETIRE)
    assert one.due.reap_counts == {PARTITION: 1}
    for _ in range(2):
        one.due.remove(REAP, 0, KEY)
        assert one.due.reap_counts == {PARTITION: 0}
    one.due.add(REAP, 0, KEY)
    assert one.times(REAP) == [0]


def test_adding_a_row_never_reads_the_disk_and_replaces_earlier_data(one):
    one.store.buffer._engine_get = Mock(side_effect=AssertionError)
    one.due.add(REAP, 0, KEY)
    for data in (b"old", b"new"):
        one.due.add(RELEASE, 1, KEY, data)
    assert [row.data for row in one.due.read(RELEASE, PARTITION, 9)] == [b"new"]


@pytest.mark.parametrize(("estimate", "most", "count"), [(9, 2, 9), (1, 2, 2), (9, 4, 3)])
def test_read_corrects_a_count_that_it_disproves(one, estimate, most, count):
    one.add(REAP, 3, at=0)
    one.due.reap_counts[PARTITION] = estimate
    one.due.read(REAP, PARTITION, most)
    assert one.due.reap_counts[PARTITION] == count


def test_marker_is_written_once_and_only_to_a_working_disk(one):
    volatile, full = Worker(durable=False), Worker()
    full.store.buffer.fail("the disk is full")
    for node, count in [(one, 1), (volatile, 0), (full, 0)]:
        node.store.put = Mock()
        assert [node.probe(), node.probe()] == [False, False]
        assert [call.args[0] for call in node.store.put.call_args_list] == [KEY_DUE] * count


# The rows of a record.


def test_record_moves_between_queues_with_its_writes(one):
    one.hold(record=expiring(WALL + 5))
    one.hold(record=DELETED)
    assert (one.times(EXAMINE), one.times(REAP)) == ([], [0])
    one.due.remove(REAP, 0, KEY)
    one.hold(record=DELETED)
    assert one.times(REAP) == [0]
    one.hold(record=expiring(WALL + 7))
    assert one.times(EXAMINE) == [WALL + 7]


def test_write_with_the_same_expiry_touches_no_row(one):
    one.hold(record=expiring(WALL + 5))
    one.records.due = due = Mock()
    one.hold(record=expiring(WALL + 5))
    assert due.mock_calls == []


@pytest.mark.parametrize("extra", [0, 1])
def test_only_records_with_unusually_many_actors_are_queued_for_retiring(one, extra):
    dots = [dot(store + 1, 1) for store in range(one.records._actors_usual + extra)]
    one.hold(record=record_of_dots(dots, dots[:1]))
    assert one.times(RETIRE) == [0] * extra


@pytest.mark.parametrize("queue", [REAP, EXAMINE])
@pytest.mark.parametrize(
    ("record", "times"), [(None, []), (BOOK, []), (expiring(WALL + 5), [WALL + 5])]
)
def test_outdated_row_is_replaced_by_the_one_that_its_record_needs(one, queue, record, times):
    if record:
        one.hold(record=record)
    one.due.drop(PARTITION)
    one.due.add(queue, 0, KEY)
    assert one.records.get_if_due(queue, *one.due.read(queue, PARTITION, 1)) is None
    assert (one.times(REAP), one.times(EXAMINE)) == ([], times)


def test_row_stays_while_its_record_cannot_be_read(one):
    one.hold(record=DELETED)
    (row,) = one.due.read(REAP, PARTITION, 1)
    assert drain(one.store.buffer)
    one.store.buffer._engine_get = Mock(side_effect=EngineFull("offline"))
    assert one.records.get_if_due(REAP, row) is None
    assert one.times(REAP) == [0]


# Passes.


def test_pass_begins_small_follows_the_allowance_and_ends_before_future_rows(one):
    one.add(CONFIRM, FIRST_ROWS + 3 + ROWS_MAX + 1, at=WALL)
    one.add(CONFIRM, 1, at=WALL + 1)
    one.work.on_probe_interval()
    steps = [(PLENTY, FIRST_ROWS), (2 * RECORD_RECEIVED, 3), (PLENTY, ROWS_MAX), (PLENTY, 1)]
    for allowance, count in steps:
        assert one.was_woken()
        assert one.costs(allowance) == [CHUNK_COST + count * RECORD_RECEIVED]
        assert not one.probe(), "no second pass begins while the handler is working"
        assert one.finish() == count
    assert (one.was_woken(), one.costs()) == (False, [])


def test_blocked_pass_starts_over_in_the_next_probe_interval(one):
    one.add(CONFIRM, FIRST_ROWS + 1)
    for _ in range(2):
        one.probe()
        one.costs()
        assert (one.finish(continues=False), one.costs()) == (FIRST_ROWS, [])


@pytest.mark.parametrize(("limit", "times"), [(1, [1, 2]), (2, [1, 2, 1, 2])])
def test_handlers_take_turns_and_have_a_limited_number_of_calls(one, monkeypatch, limit, times):
    monkeypatch.setattr(RUNNING_DUE_CALLS_MAX, "value", limit)
    for key in (KEY, ELSEWHERE):
        one.add(CONFIRM, 1, 1, key)
        one.add(RELEASE, 1, 2, key)
    one.probe()
    one.costs()
    assert [rows[0].at for rows, _ in one.calls] == times


@pytest.mark.parametrize("cold", ["rows", "records"])
def test_handler_is_called_only_when_its_data_is_in_memory(one, monkeypatch, cold):
    one.add(CONFIRM, FIRST_ROWS + 1)
    one.probe()
    one.costs()
    assert one.finish() == FIRST_ROWS  # The start of a queue is read without prefetching.
    monkeypatch.setattr(
        Scanner if cold == "rows" else type(one.store.buffer), "prefetch", lambda *_: False
    )
    assert one.work.work_for(PLENTY)
    assert not one.calls
    monkeypatch.undo()
    one.costs()
    assert one.finish() == 1


@pytest.mark.parametrize("is_full", [True, False])
def test_work_pauses_while_the_store_fails(one, is_full):
    one.add(CONFIRM, 1)
    one.probe()
    if is_full:
        one.store.buffer.fail("the disk is full")
    else:
        one.store.scan = Mock(side_effect=EngineFailed("offline"))
    assert (one.work.work_for(PLENTY), one.calls) == (0, [])


def test_one_pass_removes_all_rows_of_missing_records(one):
    one.add(EXAMINE, 2 * FIRST_ROWS)
    one.probe()
    one.costs()
    assert not queued_keys(one.records)


@pytest.mark.parametrize(("delay_us", "is_soon"), [(1, True), (60 * SECOND, False)])
def test_extra_passes_are_scheduled_only_before_an_expiry(one, delay_us, is_soon):
    one.add(EXAMINE, 1, WALL + delay_us)
    one.node.timers = timers = Mock()
    one.probe()
    deadlines = [call.args[0] - one.env.now for call in timers.at.call_args_list]
    assert deadlines[:1] == [EXAMINE_INTERVAL_US] * is_soon


def test_reap_queues_are_recounted_in_steps_and_at_long_intervals(one, monkeypatch):
    one.add(REAP, ROWS_MAX + 1, at=0)
    steps = [CHUNK_COST + rows * RECORD_READ for rows in (0, ROWS_MAX, 1)]
    for elapsed_us, is_due in [(0, True), (RECOUNT_INTERVAL_US - 1, False), (1, True)]:
        monkeypatch.setattr(Scanner, "prefetch", Mock(side_effect=[False, True, True]))
        one.due.reap_counts[PARTITION] = 0
        one.env.now += elapsed_us
        assert (one.probe(), one.costs()) == (is_due, steps * is_due)
        assert one.due.reap_counts[PARTITION] == (ROWS_MAX + 1) * is_due


# Rebuilding.


@pytest.mark.parametrize(("wall", "rebuilds"), [(WALL, False), (WALL - 1, True), (0, False)])
def test_index_is_rebuilt_once_if_the_clock_returns_to_an_examined_time(one, wall, rebuilds):
    one.add(EXAMINE, 1, WALL - 5)
    one.add(EXAMINE, 1, WALL)
    for _ in range(2):  # The second pass finds the queue empty.
        one.probe()
        one.costs()
    one.was_woken()
    one.env.wall = wall
    assert one.probe() == rebuilds
    one.costs()
    assert not one.probe()


def test_rebuild_proceeds_in_steps_and_is_repeated_after_a_crash(one, monkeypatch):
    keys = [one.hold(name, DELETED) for name in one.owned_keys(ROWS_MAX + 1)]
    one.store.drop_range(SPACE_DUE, BEYOND_DUE)
    one.probe()
    one.due.rebuild_at = b""
    with monkeypatch.context() as patch:
        patch.setattr(Scanner, "prefetch", lambda self: False)
        assert one.work.work_for(PLENTY) == ROWS_MAX * RECORD_RECEIVED
    one.sync()
    assert len(one.restart(clean=False).costs()) == 2
    assert sorted(queued_keys(one.records)) == sorted(keys)


def test_rebuild_leaves_damaged_records_to_their_repair(one):
    one.damage(one.hold())
    one.store.get(KEY)
    one.due.rebuild_at = b""
    one.costs()
    assert list(one.store.buffer.quarantined()) == [KEY]
