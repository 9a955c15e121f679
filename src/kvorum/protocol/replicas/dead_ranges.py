"""Remembers key ranges without live records, so that range reads can skip their tombstones.

A queue is read at the end at which its jobs are deleted. Without this cache, each poll would read
every tombstone that has not been removed yet. With it, each tombstone is read about once.

A range describes only this node's store and one table. Reads add ranges, and the write of a live
record splits the range that contains it. Removing records never invalidates a range.
"""

from bisect import bisect_left, bisect_right
from typing import Final

from kvorum.model.records.liveness import is_live
from kvorum.model.records.stored_record import record_offset
from kvorum.protocol.replicas.record_store import RecordStore
from kvorum.thresholds import DEAD_RANGE_RECORDS, DEAD_RANGES_MAX

TABLES_MAX: Final = 64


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

    def skip(self, start: bytes, end: bytes, reverse: bool, wall: int) -> tuple[bytes, bytes]:
        at = bisect_left(self._lows, end) if reverse else bisect_right(self._lows, start)
        if at:
            found = self._ranges[at - 1]
            if found.since <= wall and (end <= found.high if reverse else start < found.high):
                self._uses = found.last_use = self._uses + 1
                return (start, max(start, found.low)) if reverse else (min(end, found.high), end)
        return start, end

    def add(self, low: bytes, high: bytes, since: int, count: int) -> None:
        first, end = bisect_left(self._lows, low), bisect_right(self._lows, high)
        if first and self._ranges[first - 1].high >= low:
            first -= 1
        if first == end and not DEAD_RANGE_RECORDS.is_reached_by(count):
            return
        for other in self._ranges[first:end]:
            low, high, since = min(low, other.low), max(high, other.high), max(since, other.since)
        self._uses += 1
        self._replace(first, end, [_Range(low, high, since, self._uses)])

    def on_write(self, key: bytes) -> None:
        at = bisect_right(self._lows, key)
        if not at or key >= self._ranges[at - 1].high:
            return
        old, stored = self._ranges[at - 1], self._records.get(key)
        if stored is None or (stored and not is_live(stored, record_offset(stored), old.since)):
            return
        bounds = (old.low, key), (key + b"\0", old.high)
        parts = [_Range(low, high, old.since, old.last_use) for low, high in bounds if low < high]
        self._replace(at - 1, at, parts)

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

    def add(self, table_id: bytes, low: bytes, high: bytes, since: int, count: int) -> None:
        """Note that a range has only ``count`` dead records, which have expired by ``since``."""
        table = self._tables.get(table_id)
        if table is None:
            if not DEAD_RANGE_RECORDS.is_reached_by(count):
                return
            if len(self._tables) >= TABLES_MAX:
                oldest = next(iter(self._tables))
                self._records.remove_observer(oldest, self._tables.pop(oldest).on_write)
            table = self._tables[table_id] = _TableRanges(self._records)
            self._records.add_observer(table_id, table.on_write)
        table.add(low, high, since, count)
