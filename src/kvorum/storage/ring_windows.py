"""Serves scans in ring order from the records under table keys, by reading ahead.

Such a scan must merge all tables, which takes a seek in each. Backups, anti-entropy and the scrub
ask for a few dozen rows at a time, so they would spend most of their time on seeks. A scan that
continues an earlier one therefore reads a **window** with several rows for each table, and later
scans are served from that window.

A window stays valid for as long as a prefetched read does (``prefetch.py``): only a flush changes
records, and its memtable hides them until it is retired.
"""

from bisect import bisect_left
from collections.abc import Callable
from typing import Final

from kvorum.model.key_hashing import position_prefix_32
from kvorum.model.keyspace import SPACE_HINTS, SPACE_RECORDS
from kvorum.storage.engine import EngineDamaged, Ranges, Rows
from kvorum.storage.key_ranges import is_cut_short, size_of
from kvorum.storage.layout_views import ALL_TABLES, EngineScan
from kvorum.storage.leaf_tables import LeafTables

# Distances on the ring are measured in the upper 32 bits of positions.
RING: Final = 1 << 32
# A window has this many rows more than were asked for, and up to that many more for each table.
AHEAD_ROWS: Final = 256
AHEAD_ROWS_PER_TABLE: Final = 8
AHEAD_BYTES: Final = 1 << 20
WINDOWS_MAX: Final = 8
REMEMBERED_ENDS: Final = 16
# After this many reads that each continue an earlier one, the rest of the ring will probably be
# read too. A backup of a small store asks for each nonempty Merkle leaf separately.
SEQUENTIAL_READS: Final = 4
# The widest gap between two reads that continue each other. Without this limit, reads of random
# leaves would look sequential until the distance between rows has been measured.
GAP_MAX: Final = RING >> 9

# Like `View.scan`.
Merge = Callable[[EngineScan, Ranges, bytes], Rows]


def _point(bound: bytes) -> int:
    return RING if bound >= SPACE_HINTS else position_prefix_32(bound + b"\0\0\0\0")


def _bound(point: int) -> bytes:
    return SPACE_HINTS if point >= RING else SPACE_RECORDS + point.to_bytes(4, "big")


class _Window:
    """All rows with ``lo <= key < hi``."""

    def __init__(self, lo: bytes, hi: bytes, rows: Rows, generation: int) -> None:
        self.lo = lo
        self.hi = hi
        self.rows = rows
        self.generation = generation


class RingWindows:
    """The windows of one store. Any thread may scan, because lists are only ever replaced."""

    def __init__(self) -> None:
        self._windows: list[_Window] = []
        self._generation = 0  # A window is valid if its read began in the current generation.
        self._ends: list[int] = []  # The points at which the latest reads have ended.
        self._continued = 0  # How many reads in a row have continued an earlier one.
        self._row_distance = RING  # The estimated distance between two rows.

    def discard(self) -> None:
        """Stop using all windows, including those that are being read."""
        self._generation += 1
        self._windows = []

    def scan(self, merge: Merge, scan: EngineScan, runs: Ranges, leaves: LeafTables) -> Rows:
        """Return the rows of all tables in some ranges, like `Engine.scan_runs`."""
        rows: Rows = []
        limit, most_bytes = scan.limit, scan.most_bytes
        for lo, hi in runs:
            while lo < hi:
                window = self._find(lo)
                if window is None:
                    rest = scan.with_limits(limit - len(rows), most_bytes)
                    window = self._read(merge, rest, lo, hi, leaves)
                found = window.rows
                for at in range(bisect_left(found, (lo, b"")), len(found)):
                    row = found[at]
                    if row[0] >= hi:
                        break
                    rows.append(row)
                    most_bytes -= len(row[1])
                    if len(rows) >= limit or most_bytes < 0:
                        return rows
                lo = window.hi
        return rows

    def _find(self, key: bytes) -> _Window | None:
        for window in self._windows:
            if window.lo <= key < window.hi and window.generation == self._generation:
                return window
        return None

    def _read(
        self, merge: Merge, scan: EngineScan, lo: bytes, hi: bytes, leaves: LeafTables
    ) -> _Window:
        """Return a window that begins at ``lo``, and may end before or after ``hi``."""
        # Reading through a gap is worthwhile if it has fewer rows than the seeks that it saves.
        # Those are the seeks in large tables, because each seek in a small table finds a row.
        large, tables, start = len(leaves.large), leaves.table_count, _point(lo)
        gap_max = min((max(large, 1) + 1) * self._row_distance, GAP_MAX)
        is_near = len([end for end in self._ends if 0 <= start - end <= gap_max]) > 0
        continued = self._continued = self._continued + 1 if is_near else 0
        is_sequential = continued >= SEQUENTIAL_READS
        # A scan for a single row only tests whether its range is empty.
        if scan.limit > 1 and (is_sequential or (is_near and tables > 1)):
            # The window grows with the reads so far, which bounds the share that is read in vain.
            ahead = AHEAD_ROWS * max(continued - SEQUENTIAL_READS, 0) + AHEAD_ROWS_PER_TABLE * large
            ahead = AHEAD_ROWS + min(ahead, AHEAD_ROWS_PER_TABLE * tables)
            larger = scan.with_limits(scan.limit + ahead, scan.most_bytes + AHEAD_BYTES)
            try:
                window = self._merge(
                    merge, larger, lo, SPACE_HINTS if is_sequential else hi, tables
                )
            except EngineDamaged:
                pass  # The damage may be beyond the rows that were asked for.
            else:
                self._windows = [window, *self._windows[: WINDOWS_MAX - 1]]
                return window
        return self._merge(merge, scan, lo, hi, tables)

    def _merge(self, merge: Merge, scan: EngineScan, lo: bytes, hi: bytes, tables: int) -> _Window:
        generation, start = self._generation, _point(lo)
        limit, most_bytes = scan.limit, scan.most_bytes
        # A merge is cheapest if its range has fewer rows than its limit. Otherwise it reads rows
        # of the first tables that those of the later tables displace.
        guess = _bound(start + 1 + self._row_distance * limit * 3 // 4)
        end = min(guess, hi) if tables > 1 else hi
        rows = merge(scan, [(lo, end)], ALL_TABLES)
        if is_cut_short(rows, limit, most_bytes):
            end = rows[-1][0] + b"\0"
            if end <= lo:
                raise EngineDamaged("the storage engine has returned a key that is out of order")
        if end < hi:
            weight = max(len(rows), size_of(rows) * limit // (most_bytes + 1), 1)
            self._row_distance = max((_point(end) - start) // weight, 1) * (1 if rows else 2)
        self._ends = [_point(end), *self._ends[: REMEMBERED_ENDS - 1]]
        return _Window(lo, end, rows, generation)
