"""Passes the rows of the due index (``due_index.py``) to their handlers when their time has come.

A **pass** reads one queue of one partition, until it reaches a row that is not due or the handler
is blocked. A row stays in the index until its work is done. The next pass begins at most one probe
interval later, so failed work is retried, and a crash loses none. Reap rounds read their own two
queues.

If rows may be missing, as after an upgrade, this task also adds them again from the records.

**A record with a due time has a row at or before that time.** ``record_store.py`` writes the row in
the same frame of the write-ahead log as the record. A put that extends a lifetime adds no row. When
a row is due, the record is read again, and the row is moved or removed only if the record does not
need the work now. In an atomic table, followers therefore keep their rows until they have applied
the leader's delete, and they start an election if there is no leader.

The exception is a tombstone of an atomic table, which cannot be reaped before its Raft log has been
compacted. Its row waits in the ``EXAMINE`` queue until that is expected (``TableKind.reap_time``),
because reap rounds would read it again and again.

The scrub restores and reports a missing row. It can prove the absence only if the whole queue
begins after the record's due time, whereas the simulator compares all rows with all records. A node
rebuilds the rows from its records after an earlier release has run, after it has found a damaged
row, and after its clock was set back.

Two kinds of garbage have no row, and neither affects the result of a read. If a node fails just
after a write has made an old index entry obsolete, that entry stays until a Query or an index
repair passes it. The commit record of an interrupted transaction never expires.
"""

from collections.abc import Callable, Iterator
from functools import partial
from itertools import islice
from typing import Final

from kvorum.base.overrides import override
from kvorum.base.thresholds import RUNNING_DUE_CALLS_MAX
from kvorum.model.keyspace import SPACE_DUE, SPACE_HINTS, SPACE_RECORDS
from kvorum.protocol.background.scheduler import RECORD_RECEIVED, BackgroundScheduler, Task
from kvorum.protocol.clock_monitor import PeerClocks
from kvorum.protocol.replicas.due_index import EXAMINE, REAP, DueRow
from kvorum.protocol.replicas.record_store import RecordStore
from kvorum.protocol.replicas.scanner import CHUNK_COST, ROWS_MAX, Scanner
from kvorum.protocol.shared_state import SharedState
from kvorum.storage.engine import EngineFailed

# A handler receives a partition and some of its due rows. At once or later, it calls the third
# argument with whether the pass should continue.
DueHandler = Callable[[int, list[DueRow], Callable[[bool], None]], None]
# Returns up to which time the rows of a partition are due. That is never later than the wall time.
DueClock = Callable[[int], int]

FIRST_ROWS: Final = 8  # A pass begins with few rows, because its handler may still be blocked.
EXAMINE_INTERVAL_US: Final = 125_000  # The delay with which ``follow()`` learns of an expiry.
# This many passes prefetch at once. With more, their records would be evicted before they are used.
WAITING_MAX: Final = 16
RECOUNT_INTERVAL_US: Final = 1_800_000_000  # How often the lengths of reap queues are corrected.


class _Passes:
    """The passes of one handler."""

    def __init__(self, queue: int, handler: DueHandler, clock: DueClock) -> None:
        self.queue = queue
        self.clock = clock
        self.handler = handler
        # The partitions whose pass can continue, each with the position of its last handled row.
        self.ready: dict[int, bytes] = {}
        # The partitions on which the handler is working.
        self.running: set[int] = set()
        # The number of partitions at the start of ``ready`` that are waiting for the disk.
        self.waiting = 0


class DueWork(Task):
    """The background task that reads the due index."""

    has_deadlines = True

    def __init__(
        self,
        shared: SharedState,
        records: RecordStore,
        clocks: PeerClocks,
        background: BackgroundScheduler,
    ) -> None:
        self._shared = shared
        self._records = records
        self._index = records.due
        self._clocks = clocks
        self._background = background
        self._examining = _Passes(EXAMINE, self._examine, self._wall)
        self._passes = [self._examining]
        self._recount_at = 0
        self._recounting: Iterator[int] = iter(())

    def add_handler(self, queue: int, handler: DueHandler, clock: DueClock | None = None) -> None:
        """Without a ``clock``, the rows are due by the wall time."""
        self._passes.append(_Passes(queue, handler, clock or self._wall))

    def _wall(self, partition: int) -> int:
        return self._clocks.wall

    def on_probe_interval(self) -> None:
        """Begin or resume all work that is due."""
        index, wall = self._index, self._clocks.wall
        if 0 < wall < index.latest_wall:
            index.rebuild_at = b""  # The clock was set back, so values may expire a second time.
        index.latest_wall = wall or index.latest_wall
        index.update_marker()
        for passes in self._passes:
            self._begin_passes(passes)
        shared, interval_us = self._shared, self._shared.config.probe_interval_ms * 1000
        if shared.env.now >= self._recount_at:
            self._recount_at = shared.env.now + RECOUNT_INTERVAL_US
            if partitions := index.due_partitions(REAP, 0):
                self._recounting = self._recount(partitions)
                self._background.wake(self)
        if index.due_partitions(EXAMINE, wall + interval_us):
            for delay_us in range(EXAMINE_INTERVAL_US, interval_us, EXAMINE_INTERVAL_US):
                begin = partial(self._begin_passes, self._examining)
                shared.timers.at(shared.env.now + delay_us, begin)

    def _begin_passes(self, passes: _Passes) -> None:
        passes.waiting = 0
        index, queue = self._index, passes.queue
        for partition in index.due_partitions(queue, self._clocks.wall):
            is_due = index.may_be_due(queue, partition, passes.clock(partition))
            if is_due and partition not in passes.running:
                passes.ready.setdefault(partition, b"")
        if passes.ready or self._index.rebuild_at is not None:
            self._background.wake(self)

    @override
    def work_for(self, allowance: int) -> int:
        if not self._shared.store.writable:
            return 0
        most, cost = min(allowance // RECORD_RECEIVED + 1, ROWS_MAX), 0
        try:
            # A pass often has a single row. Other tasks would crowd out steps as small as that.
            while cost < allowance and (step := self._advance_next_pass(most)):
                cost += step
            return cost + self._rebuild(most) or next(self._recounting, 0)
        except EngineFailed:
            return 0  # The rows remain, and the next probe interval resumes the work.

    def _advance_next_pass(self, most: int) -> int:
        for passes in self._passes:
            if passes.ready and not RUNNING_DUE_CALLS_MAX.is_reached_by(len(passes.running)):
                self._passes.remove(passes)
                self._passes.append(passes)
                return CHUNK_COST + RECORD_RECEIVED * self._advance(passes, most)
        return 0

    def _advance(self, passes: _Passes, most: int) -> int:
        """Call the handler with the next rows of one partition, and return their number."""
        store, now = self._shared.store, self._shared.env.now
        if passes.waiting >= min(len(passes.ready), WAITING_MAX):
            passes.waiting = 0
            return most
        partition, after = next(islice(passes.ready.items(), passes.waiting, None))
        # The start of a queue is not prefetched, because the previous pass has read its page.
        bounds = self._index.bounds(passes.queue, partition, after)
        if after and not Scanner(store, *bounds).prefetch():
            return most
        wanted = most if after else FIRST_ROWS
        by = passes.clock(partition)
        rows, has_more = self._index.read_due(passes.queue, partition, wanted, after, by)
        if sum(not store.buffer.prefetch(row.key, None, now) for row in rows):
            passes.waiting += 1
            return len(rows)
        del passes.ready[partition]
        if rows:
            passes.running.add(partition)
            last = rows[-1].position if has_more else None
            passes.handler(partition, rows, partial(self._on_handled, passes, partition, last))
        return len(rows)

    def _on_handled(
        self, passes: _Passes, partition: int, last: bytes | None, continues: bool
    ) -> None:
        passes.running.remove(partition)
        if continues and last is not None:
            passes.ready[partition] = last
        if passes.ready:
            self._background.wake(self)

    def _examine(self, partition: int, rows: list[DueRow], done: Callable[[bool], None]) -> None:
        records = self._records
        for row in rows:
            self._index.remove(EXAMINE, row.at, row.key)
            stored = records.get(row.key)
            if stored and self._shared.ring.remote_entries:
                stored = records.drop_data(row.key, stored)
            if stored is not None:
                # A value may have expired. Atomic tables report that when they delete the value.
                if self._shared.kind_of(row.key) is None:
                    records.notify(row.key)
                records.schedule(row.key, stored)
        self._index.latest_wall = max(self._index.latest_wall, rows[-1].at)
        done(True)

    def _recount(self, partitions: list[int]) -> Iterator[int]:
        """Count the rows that await reaping, and yield the cost of each step."""
        for partition in partitions:
            scanner = Scanner(self._shared.store, *self._index.bounds(REAP, partition, b""))
            count = 0
            while not scanner.done:
                if scanner.prefetch():
                    count += len(scanner.read(ROWS_MAX))
                if not scanner.done:
                    yield scanner.cost
            self._index.reap_counts[partition] = count
            yield scanner.cost

    def _rebuild(self, most: int) -> int:
        """Add the rows of the next records if the index is incomplete, and return the cost."""
        index = self._index
        if index.rebuild_at is None:
            return 0
        store = self._shared.store
        if not index.rebuild_at:
            index.update_marker()
            for key in store.buffer.quarantined():
                if key.startswith(SPACE_DUE):
                    store.delete(key)
        scanner = Scanner(store, max(index.rebuild_at, SPACE_RECORDS), SPACE_HINTS)
        if not scanner.prefetch():
            return most * RECORD_RECEIVED
        for key, stored in scanner.read(ROWS_MAX):
            self._records.add_due_rows(key, None, stored)
        index.rebuild_at = None if scanner.done else scanner.at
        return scanner.cost
