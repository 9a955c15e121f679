"""Remembers key ranges without live records, so that range reads can skip their tombstones.

A queue is read at the end at which its jobs are deleted. Without this cache, each poll would read
every tombstone that has not been removed yet. With it, each tombstone is read about once.

A range describes only this node's store and one table. Reads add ranges, and the write of a live
record splits the range that contains it. Removing records never invalidates a range.

A damaged disk can hide a live record among the tombstones, so a node keeps two sets of ranges
(``protocol/requests/range_chunks.py``). Any read adds to the first set, which is used only where
another replica compares the whole result. A Raft leader skips the ranges of the second set without
any check. A read therefore only **proposes** a range for that set, and the range is added when a
follower has confirmed the read, unless a live record was written into it in the meantime.
"""

from bisect import bisect_left, bisect_right
from typing import Final

from kvorum.base.thresholds import DEAD_RANGE_RECORDS, DEAD_RANGES_MAX
from kvorum.model.records.liveness import is_live
from kvorum.model.records.stored_record import record_offset
from kvorum.protocol.replicas.record_store import RecordStore

TABLES_MAX: Final = 64


class DeadRun:
    """``count`` consecutive records that a read has found to be dead from the time ``since`` on."""

    __slots__ = ("count", "high", "low", "since", "table_id")

    def __init__(self, table_id: bytes, low: bytes, high: bytes, since: int, count: int) -> None:
        self.table_id = table_id
        self.low = low
        self.high = high
        self.since = since
        self.count = count


class _Range:
    """No record from ``low`` up to ``high`` (exclusive) is live from the wall time ``since`` on."""

    __slots__ = ("high", "last_use", "low", "since")

    def __init__(self, low: bytes, high: bytes, since: int, last_use: int) -> None:
        self.low = low
        self.high = high
        self.since = since
        self.last_use = last_use


class _TableRanges:
    """The dead ranges of one table, which are sorted and do not touch each other."""

    def __init__(self, records: RecordStore) -> None:
        self._records = records
        self._ranges: list[_Range] = []
        self._lows: list[bytes] = []  # The start of each range, for binary searches.
        self._uses = 0
        self.proposed: dict[DeadRun, None] = {}

    def skip(self, start: bytes, end: bytes, reverse: bool, wall: int) -> tuple[bytes, bytes]:
        at = bisect_left(self._lows, end) if reverse else bisect_right(self._lows, start)
        if at:
            found = self._ranges[at - 1]
            if found.since <= wall and (end <= found.high if reverse else start < found.high):
                self._uses = found.last_use = self._uses + 1
                return (start, max(start, found.low)) if reverse else (min(end, found.high), end)
        return start, end

    def add(self, run: DeadRun) -> None:
        low, high, since = run.low, run.high, run.since
        first, end = bisect_left(self._lows, low), bisect_right(self._lows, high)
        if first and self._ranges[first - 1].high >= low:
            first -= 1
        if first == end and not DEAD_RANGE_RECORDS.is_reached_by(run.count):
            return
        for other in self._ranges[first:end]:
            low, high, since = min(low, other.low), max(high, other.high), max(since, other.since)
        self._uses += 1
        self._replace(first, end, [_Range(low, high, since, self._uses)])

    def bounds(self) -> list[tuple[bytes, bytes, int]]:
        return [(one.low, one.high, one.since) for one in self._ranges]

    def on_write(self, key: bytes) -> None:
        if self.proposed:
            self.withdraw_outdated(key)
        at = bisect_right(self._lows, key)
        if not at or key >= self._ranges[at - 1].high:
            return
        old = self._ranges[at - 1]
        if not self._may_be_live(key, old.since):
            return
        bounds = (old.low, key), (key + b"\0", old.high)
        parts = [_Range(low, high, old.since, old.last_use) for low, high in bounds if low < high]
        self._replace(at - 1, at, parts)

    def withdraw_outdated(self, key: bytes) -> None:
        """Withdraw the proposals that the write of a key has made untrue."""
        for run in [run for run in self.proposed if run.low <= key < run.high]:
            if self._may_be_live(key, run.since):
                del self.proposed[run]

    def _may_be_live(self, key: bytes, wall: int) -> bool:
        stored = self._records.get(key)
        return stored is not None and (not stored or is_live(stored, record_offset(stored), wall))

    def _replace(self, first: int, end: int, ranges: list[_Range]) -> None:
        self._ranges[first:end] = ranges
        self._lows[first:end] = [one.low for one in ranges]
        if DEAD_RANGES_MAX.is_exceeded_by(len(self._ranges)):
            recent = sorted(self._ranges, key=lambda one: -one.last_use)[
                : DEAD_RANGES_MAX.value // 2
            ]
            self._ranges = sorted(recent, key=lambda one: one.low)
            self._lows = [one.low for one in self._ranges]


class DeadRanges:
    """The dead ranges of the tables that were read most recently."""

    def __init__(self, records: RecordStore) -> None:
        self._records = records
        # The ranges of each table, by table id. The least recently used table comes first.
        self._tables: dict[bytes, _TableRanges] = {}

    def skip(
        self, table_id: bytes, start: bytes, end: bytes, reverse: bool, wall: int
    ) -> tuple[bytes, bytes]:
        """Return the bounds of a read without the dead range, if any, in which it would begin."""
        table = self._tables.pop(table_id, None)
        if table is None:
            return start, end
        self._tables[table_id] = table
        return table.skip(start, end, reverse, wall)

    def skip_proposed(
        self, table_id: bytes, start: bytes, end: bytes, reverse: bool, wall: int, count_min: int
    ) -> tuple[bytes, bytes]:
        """Like ``skip``, for the proposed runs of at least ``count_min`` records."""
        table = self._tables.get(table_id)
        if table is not None:
            for run in table.proposed:
                if run.count >= count_min and run.since <= wall:
                    if reverse and run.low < end <= run.high:
                        return start, max(start, run.low)
                    if not reverse and run.low <= start < run.high:
                        return min(end, run.high), end
        return start, end

    def add(self, run: DeadRun) -> None:
        """Remember a run, unless it is too short to be worth it."""
        table = self._table_for(run)
        if table is not None:
            table.add(run)

    def propose(self, run: DeadRun) -> None:
        """Watch a run that has just been read for writes, until ``resolve`` is called."""
        table = self._table_for(run)
        if table is not None:
            table.proposed[run] = None

    def resolve(self, run: DeadRun, is_confirmed: bool) -> None:
        """End a proposal, and add its run if that is confirmed and still has no live record."""
        table = self._tables.get(run.table_id)
        if table is not None and run in table.proposed:
            del table.proposed[run]
            if is_confirmed:
                table.add(run)

    def bounds(self) -> list[tuple[bytes, bytes, bytes, int]]:
        """Return the table id, the bounds and the time ``since`` of each range."""
        return [
            (table_id, low, high, since)
            for table_id, table in self._tables.items()
            for low, high, since in table.bounds()
        ]

    def _table_for(self, run: DeadRun) -> _TableRanges | None:
        table = self._tables.get(run.table_id)
        if table is None and DEAD_RANGE_RECORDS.is_reached_by(run.count):
            if len(self._tables) >= TABLES_MAX:
                oldest = next(iter(self._tables))
                self._records.remove_observer(oldest, self._tables.pop(oldest).on_write)
            table = self._tables[run.table_id] = _TableRanges(self._records)
            self._records.add_observer(run.table_id, table.on_write)
        return table
