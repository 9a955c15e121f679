"""Finds the rows that the next step of a conversion moves (see ``layout.py``).

A **sweep** reads the source in ring order, which rewrites each page of the target only once. A
corrupt key can make a sweep skip other rows, so the conversion ends only after a sweep that has
found nothing.

Such a sweep is not free. An engine like RocksDB steps over each row that was removed since its last
compaction, and holds the interpreter lock meanwhile. So does the first sweep after a restart. Each
step therefore reads only a slice of the ring, even if it finds no row there.
"""

from typing import Final

from kvorum.model.keyspace import SPACE_HINTS, SPACE_RECORDS
from kvorum.model.merkle import LEAVES, leaf_of, leaf_start
from kvorum.storage.engine import Rows
from kvorum.storage.key_ranges import is_cut_short
from kvorum.storage.layout_views import ALL_TABLES, EngineScan, View

# Stepping over this many removed rows takes about as long as moving one row.
SKIPPED_ROWS_PER_MOVE: Final = 16


class ConversionSweep:
    """The position of one conversion. It is not stored, so a start begins a new sweep."""

    def __init__(self, stored_rows: int) -> None:
        """``stored_rows`` is an estimate for the whole engine."""
        self._stored_rows = max(stored_rows, 1)
        self._at = SPACE_RECORDS  # The sweep has moved the rows before this engine key.
        self._has_moved_rows = False  # In this sweep.
        self._step_leaves = LEAVES  # How far the last rows that were moved have reached.
        self.is_finished = False
        self.percent = 0  # How much of the ring the first sweep has covered.

    def next_rows(self, source: View, scan: EngineScan) -> Rows:
        """Return the next rows, if this step finds any. ``on_moved`` must follow their commit."""
        rows = self._read_slice(source, scan)
        if not rows and self._at >= SPACE_HINTS and self._has_moved_rows:
            self._at, self._has_moved_rows = SPACE_RECORDS, False
            rows = self._read_slice(source, scan)
        self.is_finished = not rows and self._at >= SPACE_HINTS
        return rows

    def _read_slice(self, source: View, scan: EngineScan) -> Rows:
        leaves = max(LEAVES * SKIPPED_ROWS_PER_MOVE * scan.limit // self._stored_rows, 1)
        end = leaf_start(self._leaf + leaves)
        # A short range needs seeks in fewer tables, so it is tried first.
        likely_end = leaf_start(self._leaf + self._step_leaves * 3 // 2 + 1)
        if likely_end < end and source.tables:
            rows = source.scan(scan, [(self._at, likely_end)], ALL_TABLES)
            if is_cut_short(rows, scan.limit, scan.most_bytes):
                return rows
        rows = source.scan(scan, [(self._at, end)], ALL_TABLES)
        if not rows:
            self._advance(end)
        return rows

    def on_moved(self, rows: Rows) -> None:
        first = self._leaf
        self._advance(rows[-1][0] + b"\0")
        self._has_moved_rows, self._step_leaves = True, max(self._leaf - first, 1)

    def _advance(self, key: bytes) -> None:
        self._at = key
        self.percent = max(self.percent, 100 * self._leaf // LEAVES)

    @property
    def _leaf(self) -> int:
        return LEAVES if self._at >= SPACE_HINTS else leaf_of(self._at + b"\0\0")
