"""Decides where in the engine each record is stored, and converts a store between two layouts.

In the **ring layout**, a record is stored under its engine key, which begins with its position on
the ring. The records of all tables are then interleaved, so a small table beside a large one
occupies a page for each record. In the **table layout**, the key begins with the table instead
(``stored_keys.py``). Nothing above this module sees such a key: checksums, the write-ahead log,
Merkle leaves, messages, backups and cursors use engine keys in both layouts. Rows other than
records are the same in both.

**Conversion.** Each step moves some rows from the *source*, which is their place in the other
layout, to the *target*, in one atomic commit. Flushes write to the target, and delete from the
source in the same commit. Every record is thus in exactly one place, and there is no progress
record that could be lost: a start looks at the engine to see which places have rows.

**Threads.** Only the committing thread changes the ``Placement``, and it does so before the first
commit that depends on the change. A read looks at the source before the target, so it cannot miss
a row that moves meanwhile. It is repeated if the placement has changed, because rows may then have
moved in the other direction.
"""

from bisect import bisect_left
from collections.abc import Callable
from functools import partial
from typing import Final
from zlib import crc32

from kvorum.model.key_hashing import SECOND_HASH_OFFSET, is_in_record_space, table_id_of
from kvorum.model.keyspace import BEYOND_BY_TABLE, SPACE_BY_TABLE, SPACE_HINTS, SPACE_RECORDS
from kvorum.model.merkle import LEAVES, leaf_of
from kvorum.storage.engine import SCAN_BYTES, Engine, EngineDamaged, Ranges, Rows, scan_each
from kvorum.storage.key_ranges import (
    add_range,
    are_within,
    is_cut_short,
    limited,
    parts_outside,
)
from kvorum.storage.leaf_tables import LeafTables
from kvorum.storage.ring_windows import RingWindows
from kvorum.storage.scan_window import Scan
from kvorum.storage.stored_keys import (
    TABLE_PREFIX_BYTES,
    after_prefix,
    engine_key_of,
    only_table_between,
    table_bound,
    table_key,
    with_engine_keys,
)

STEP_BYTES: Final = 1 << 20  # The limit on the values that one step of a conversion moves.
# Fewer adjacent rows are deleted one by one, because some engines keep a marker for each dropped
# range, which slows down reads.
DROPPED_ROWS_MIN: Final = 16
# How many rows the search for tables examines to find one whose key is certainly intact.
SEARCHED_ROWS: Final = 64


class Placement:
    """Where the engine may have records, and where new ones go. It is never modified."""

    def __init__(self, is_by_table: bool, has_ring_rows: bool, tables: list[bytes]) -> None:
        self.is_by_table = is_by_table  # Whether the target is the table layout.
        self.tables = tables  # The sorted ids of the tables that may have rows under table keys.
        self.has_ring_rows = has_ring_rows or not is_by_table
        self.is_mixed = has_ring_rows if is_by_table else len(tables) > 0
        self.is_plain = not is_by_table and not tables  # No key needs a translation.
        self.reads_tables_first = is_by_table != self.is_mixed


class RecordLayout:
    """An engine as an ordered map of engine keys. The methods mirror those of `Engine`."""

    def __init__(self, engine: Engine) -> None:
        """The engine must have the ring layout, unless ``load`` is called."""
        self.engine = engine
        self.placement = Placement(False, True, [])
        # The ranges of engine keys in which reads skip a table, because the engine cannot read it.
        self.unreadable: dict[bytes, Ranges] = {}
        self._converted_to = SPACE_RECORDS  # The source has no rows before this engine key.
        # Both take memory, and so exist only in stores that need them.
        self._leaves: LeafTables | None = None
        self._windows: RingWindows | None = None

    # Opening.

    def load(self, is_by_table: bool) -> str:
        """Find out where the engine has records. Return the damage that was met, if any."""
        tables, damage = self._find_tables()
        has_ring_rows = True
        if is_by_table or tables:
            try:
                has_ring_rows = len(self.engine.scan(SPACE_RECORDS, SPACE_HINTS, 1)) > 0
            except EngineDamaged as error:
                damage = str(error)
        self._publish(Placement(is_by_table, has_ring_rows, tables), not tables and not damage)
        return damage

    def _find_tables(self) -> tuple[list[bytes], str]:
        """Return the tables that have rows under table keys, and the damage that was met."""
        found: dict[bytes, None] = {}
        damage = ""
        # If the search cannot pass an unreadable block, it continues from the other end.
        for reverse in (False, True):
            lo, hi = SPACE_BY_TABLE, BEYOND_BY_TABLE
            try:
                while lo < hi and (prefix := self._next_table(lo, hi, reverse)):
                    found[prefix[1:]] = None
                    lo, hi = (lo, prefix) if reverse else (after_prefix(prefix), hi)
                break
            except EngineDamaged as error:
                damage = str(error)
        return sorted(found), damage

    def _next_table(self, lo: bytes, hi: bytes, reverse: bool) -> bytes:
        """Return the prefix of the first table in a range of table keys, or ``b""``."""
        rows = self.engine.scan(lo, hi, 1, reverse)
        if not rows:
            return b""
        key = rows[0][0]
        if not _is_intact(engine_key_of(key), rows[0][1]):
            # A corrupt table id could make the search skip other tables.
            for other, value in self.engine.scan(lo, hi, SEARCHED_ROWS, reverse):
                if _is_intact(engine_key_of(other), value):
                    key = max(key, other) if reverse else min(key, other)
                    break
        return key[:TABLE_PREFIX_BYTES].ljust(TABLE_PREFIX_BYTES, b"\0")

    def _publish(self, placement: Placement, has_no_table_keys: bool = False) -> None:
        if self._leaves is None and not placement.is_plain:
            self._leaves = LeafTables(has_no_table_keys)
            self._windows = RingWindows(self._leaves)
        self.placement = placement

    # Reading single rows.

    def get(self, key: bytes) -> bytes | None:
        return self._get(key, False)

    def get_in_thread(self, key: bytes) -> bytes | None:
        return self._get(key, True)

    def _get(self, key: bytes, in_thread: bool) -> bytes | None:
        if not is_in_record_space(key):
            return self._read_row(key, in_thread)
        while True:
            placement = self.placement
            tables_first = placement.reads_tables_first
            value = self._read_row(table_key(key) if tables_first else key, in_thread)
            if value is None and placement.is_mixed:
                value = self._read_row(key if tables_first else table_key(key), in_thread)
            if value is not None or placement is self.placement:
                return value

    def _read_row(self, key: bytes, in_thread: bool) -> bytes | None:
        return self.engine.get_in_thread(key) if in_thread else self.engine.get(key)

    def get_may_wait(self, key: bytes) -> bool:
        placement = self.placement
        if placement.is_plain or not is_in_record_space(key):
            return self.engine.get_may_wait(key)
        return self.engine.get_may_wait(table_key(key)) or (
            placement.is_mixed and self.engine.get_may_wait(key)
        )

    def read_ahead(self, keys: list[bytes]) -> None:
        if not self.placement.is_plain:
            keys = self._places(keys)
        self.engine.read_ahead(keys)

    def _places(self, keys: list[bytes]) -> list[bytes]:
        """Return, in order, all keys under which the engine may have some rows."""
        has_ring_rows = self.placement.has_ring_rows
        places = [key for key in keys if has_ring_rows or not is_in_record_space(key)]
        places += [table_key(key) for key in keys if is_in_record_space(key)]
        places.sort()
        return places

    # Scanning.

    def scan(self, runs: Ranges, limit: int, reverse: bool, most_bytes: int, table: bytes) -> Rows:
        """Return the rows of sorted, disjoint ranges. A reverse scan has a single range.

        With a ``table``, the result may lack the records of other tables.
        """
        return self._scan(runs, limit, reverse, most_bytes, table, False)

    def scan_in_thread(self, scan: Scan) -> Rows:
        return self._scan(scan.runs, scan.limit, scan.reverse, scan.most_bytes, scan.table, True)

    def _scan(
        self, runs: Ranges, limit: int, reverse: bool, most: int, table: bytes, in_thread: bool
    ) -> Rows:
        lo, hi = runs[0][0], runs[-1][1]
        while True:
            placement = self.placement
            if (
                placement.is_plain
                or limit <= 0
                or hi <= SPACE_RECORDS
                or (lo >= SPACE_HINTS and hi <= SPACE_BY_TABLE)
                or lo >= BEYOND_BY_TABLE
            ):
                rows = self._read(runs, limit, reverse, most, in_thread)
            elif lo >= SPACE_RECORDS and hi <= SPACE_HINTS:
                rows = self._records(placement, runs, limit, reverse, most, table, in_thread)
            else:
                parts = _by_key_space(runs)[:: -1 if reverse else 1]
                rows = scan_each(partial(self._scan_part, in_thread), parts, limit, reverse, most)
            if placement is self.placement:
                return rows

    def _scan_part(
        self, in_thread: bool, lo: bytes, hi: bytes, limit: int, reverse: bool, most: int
    ) -> Rows:
        return self._scan([(lo, hi)], limit, reverse, most, b"", in_thread)

    def _read(self, runs: Ranges, limit: int, reverse: bool, most: int, in_thread: bool) -> Rows:
        """Scan the engine without any translation."""
        if not runs:
            return []
        if in_thread:
            return self.engine.scan_in_thread(runs, limit, reverse, most)
        if len(runs) == 1:
            return self.engine.scan(runs[0][0], runs[0][1], limit, reverse, most)
        return self.engine.scan_runs(runs, limit, most)

    def _records(
        self,
        placement: Placement,
        runs: Ranges,
        limit: int,
        reverse: bool,
        most: int,
        table: bytes,
        in_thread: bool,
    ) -> Rows:
        lo, hi = runs[0][0], runs[-1][1]
        if table and len(runs) > 1 and not placement.is_mixed:
            # One seek is usually enough, because the runs list where the table has records. Other
            # rows are records that a memtable has deleted, and that the caller would not mask.
            rows = self._table_rows([table], [(lo, hi)], limit, False, most, in_thread)
            if are_within(rows, runs):
                return rows
        table = table or only_table_between(lo, hi)
        tables, windows = [table] if table else placement.tables, self._windows
        if reverse or table or not tables or windows is None:
            return self._both_places(placement, tables, runs, limit, reverse, most, in_thread)
        return windows.scan(partial(self._merge, in_thread, placement), tables, runs, limit, most)

    def _merge(
        self,
        in_thread: bool,
        placement: Placement,
        tables: list[bytes],
        lo: bytes,
        hi: bytes,
        limit: int,
        most: int,
    ) -> Rows:
        """Read a range for `RingWindows`, which keeps the result, so it must lack no row."""
        while True:
            if placement.is_mixed or placement is not self.placement:
                # A table's first row in a leaf may arrive after ``tables`` was looked up.
                placement = self.placement
                tables = placement.tables
            rows = self._both_places(placement, tables, [(lo, hi)], limit, False, most, in_thread)
            if placement is self.placement:
                return rows

    def _both_places(
        self,
        placement: Placement,
        tables: list[bytes],
        runs: Ranges,
        limit: int,
        reverse: bool,
        most: int,
        in_thread: bool,
    ) -> Rows:
        """Scan some tables under their table keys, and all records under their engine keys."""
        if not placement.has_ring_rows:
            return self._table_rows(tables, runs, limit, reverse, most, in_thread)
        if placement.reads_tables_first:
            source = self._table_rows(tables, runs, limit, reverse, most, in_thread)
            target = self._read(runs, limit, reverse, most, in_thread)
        else:
            source = self._read(runs, limit, reverse, most, in_thread)
            target = self._table_rows(tables, runs, limit, reverse, most, in_thread)
        merged = dict(source)
        for key, value in target:
            # Two values of a key differ only while a memtable hides the key. The longer one is
            # kept, so that a part which has reached the limit on bytes still reaches it.
            if len(value) >= len(merged.get(key, b"")):
                merged[key] = value
        return limited(sorted(merged.items(), reverse=reverse), limit, most)

    def _table_runs(self, tables: list[bytes], runs: Ranges) -> Ranges:
        """Return the ranges of table keys that correspond to some ranges of engine keys."""
        translated: Ranges = []
        for table in tables:
            parts = runs
            if self.unreadable and table in self.unreadable:
                skipped = self.unreadable[table]
                parts = [part for lo, hi in runs for part in parts_outside(skipped, lo, hi)]
            for lo, hi in parts:
                low, high = table_bound(table, lo), table_bound(table, hi)
                if low < high:
                    translated.append((low, high))
        return translated

    def _table_rows(
        self,
        tables: list[bytes],
        runs: Ranges,
        limit: int,
        reverse: bool,
        most: int,
        in_thread: bool,
    ) -> Rows:
        """Return the first rows that some tables have under table keys, in ring order."""
        pending = self._table_runs(tables, runs)
        rows: Rows = []
        if reverse:
            for run in pending:
                rows += with_engine_keys(self._read([run], limit, True, most, in_thread))
                rows = limited(sorted(rows, reverse=True), limit, most)
            return rows
        while True:
            found = self._read(pending, limit, False, most, in_thread)
            rows += with_engine_keys(found)
            if len(tables) == 1:
                return rows
            rows.sort()
            rows = limited(rows, limit, most)
            if not is_cut_short(found, limit, most):
                return rows
            # The remaining tables can contribute only rows that precede the last one so far.
            end, resume = rows[-1][0], found[-1][0] + b"\0"
            later = tables[bisect_left(tables, resume[1:TABLE_PREFIX_BYTES]) :]
            pending = [
                (max(low, resume), high)
                for low, high in self._table_runs(later, [(lo, min(hi, end)) for lo, hi in runs])
                if resume < high
            ]

    def discard_windows(self) -> None:
        """Let later scans read the engine again."""
        if self._windows is not None:
            self._windows.discard()

    def distrust(self, lo: bytes, hi: bytes) -> None:
        """Let the next scan of some records rely on nothing that earlier scans have found."""
        self.discard_windows()
        if self._leaves is not None:
            self._leaves.forget(lo, hi)

    def table_seeks(self, lo: bytes, hi: bytes) -> list[bytes]:
        """Return the table keys that a scan of a short range of records must seek to."""
        return [low for low, _ in self._table_runs(self._tables_between(lo, hi), [(lo, hi)])]

    def _tables_between(self, lo: bytes, hi: bytes) -> list[bytes]:
        tables = self.placement.tables
        return tables if self._leaves is None else self._leaves.tables_between(lo, hi, tables)

    # Methods for the committing thread.

    def commit(self, deletes: list[bytes], puts: Rows) -> None:
        """Delete and store rows in one commit."""
        placement = self.placement
        if placement.is_plain:
            self.engine.commit([], deletes, puts)
            return
        records = [row for row in puts if is_in_record_space(row[0])]
        deletes = self._places(deletes)
        if placement.is_mixed:
            deletes += [key if placement.is_by_table else table_key(key) for key, _ in records]
        if placement.is_by_table:
            puts = [row for row in puts if not is_in_record_space(row[0])]
            puts += self._under_table_keys(records)
        self.engine.commit([], deletes, puts)

    def _under_table_keys(self, records: Rows) -> Rows:
        """Return records with their table keys, once reads know that they must look there."""
        placement, leaves = self.placement, self._leaves
        assert leaves is not None
        leaves.add(records)
        tables = {table_id_of(key) for key, _ in records}
        if not tables.issubset(placement.tables):
            all_tables = sorted(tables.union(placement.tables))
            self._publish(Placement(True, placement.has_ring_rows, all_tables))
        rows = [(table_key(key), value) for key, value in records]
        rows.sort()
        return rows

    def stored_ranges(self, lo: bytes, hi: bytes) -> Ranges:
        """Return the ranges in which the engine may have the rows with ``lo <= key < hi``."""
        placement = self.placement
        if placement.is_plain:
            return [(lo, hi)]
        ranges: Ranges = []
        for low, high in _by_key_space([(lo, hi)]):
            is_records = SPACE_RECORDS <= low < SPACE_HINTS
            if placement.has_ring_rows or not is_records:
                add_range(ranges, low, high)
            for table in placement.tables if is_records else []:
                add_range(ranges, table_bound(table, low), table_bound(table, high))
        return ranges

    def drop_chunk(self, ranges: Ranges, limit: int) -> Ranges:
        """Remove up to ``limit`` rows from some stored ranges, and return the remaining ranges."""
        rows = self._read(ranges, limit, False, SCAN_BYTES, self._commits_read_in_thread)
        if not rows:
            return []
        keys = [key for key, _ in rows]
        end = keys[-1] + b"\0"
        drops: Ranges = []
        deletes: list[bytes] = []
        for lo, hi in ranges:
            found = keys[bisect_left(keys, lo) : bisect_left(keys, hi)]
            if len(ranges) == 1 or len(found) >= DROPPED_ROWS_MIN:
                drops.append((lo, min(hi, end)))
            else:
                deletes += found
        self.engine.commit(drops, deletes, [])
        return [(max(lo, end), hi) for lo, hi in ranges if end < hi]

    @property
    def _commits_read_in_thread(self) -> bool:
        capabilities = self.engine.capabilities
        # A remote engine has no connection to spare beside those of the read threads.
        return capabilities.read_threads > 0 and not capabilities.remote

    def forget_if_empty(self, table: bytes) -> None:
        """Stop seeking in a table that has no rows left."""
        placement, prefix = self.placement, SPACE_BY_TABLE + table
        whole = [(prefix, after_prefix(prefix))]
        if table in placement.tables and not self._read(
            whole, 1, False, 0, self._commits_read_in_thread
        ):
            others = [other for other in placement.tables if other != table]
            self._publish(Placement(placement.is_by_table, placement.has_ring_rows, others))

    def convert(self, is_by_table: bool, limit: int) -> int:
        """Move up to ``limit`` records to the given layout, and return their number.

        The conversion is complete when the placement has that target and is no longer mixed. If
        this raises `EngineFailed`, no record has moved.
        """
        placement = self.placement
        if placement.is_by_table != is_by_table:
            self._converted_to = SPACE_RECORDS
            self._publish(Placement(is_by_table, True, placement.tables), placement.is_plain)
            placement = self.placement
        if not placement.is_mixed:
            return 0
        rows = self._source_rows(self._converted_to, limit)
        if not rows and self._converted_to > SPACE_RECORDS:
            # A corrupt key may have made a step skip other rows.
            rows = self._source_rows(SPACE_RECORDS, limit)
        if rows:
            self._move(rows)
            self._converted_to = rows[-1][0] + b"\0"
        else:
            self._publish(Placement(is_by_table, False, placement.tables if is_by_table else []))
        return len(rows)

    def converted_percent(self, is_by_table: bool) -> int:
        """Return how much of the ring the conversion to the given layout has covered."""
        placement = self.placement
        if placement.is_by_table != is_by_table:
            return 0
        return 100 * leaf_of(self._converted_to + b"\0\0") // LEAVES if placement.is_mixed else 100

    def _source_rows(self, lo: bytes, limit: int) -> Rows:
        """Return the next rows to move. Ring order rewrites each page of the target only once."""
        placement, in_thread = self.placement, self._commits_read_in_thread
        if placement.is_by_table:
            return self._read([(lo, SPACE_HINTS)], limit, False, STEP_BYTES, in_thread)
        runs = [(lo, SPACE_HINTS)]
        return self._table_rows(placement.tables, runs, limit, False, STEP_BYTES, in_thread)

    def _move(self, rows: Rows) -> None:
        """Move rows with their checksums, so that a corrupt row stays corrupt."""
        is_by_table, engine = self.placement.is_by_table, self.engine
        keys = [key if is_by_table else table_key(key) for key, _ in rows]
        drops: Ranges = []
        if engine.capabilities.checksummed and is_by_table:
            # Elsewhere, the range up to a corrupt key could include rows that were not read.
            drops, keys = [(keys[0], keys[-1] + b"\0")], []
        for (key, value), source in zip(rows, keys, strict=False):
            if not _is_intact(key, value) and (
                len(key) < SECOND_HASH_OFFSET or engine.get(source) != value
            ):
                raise EngineDamaged(f"the storage engine has altered the row {key[:33].hex()}")
        keys.sort()
        engine.commit(drops, keys, self._under_table_keys(rows) if is_by_table else rows)


class ConversionStep:
    """A call of `RecordLayout.convert`, which the event loop hands to the committing thread."""

    def __init__(self, is_by_table: bool, limit: int, on_done: Callable[[], None]) -> None:
        """The runtime calls ``on_done`` on the event loop, after it has filled in the result."""
        self.is_by_table = is_by_table
        self.limit = limit
        self.on_done = on_done
        self.is_started = False
        self.moved = 0
        self.cpu_us = 0  # It stays 0 if the runtime does not measure CPU time.
        self.error = ""  # Why the step has failed, or empty if it has succeeded.


def _is_intact(key: bytes, stored: bytes) -> bool:
    return len(stored) > 4 and crc32(stored[4:], crc32(key)) == int.from_bytes(stored[:4], "little")


def _by_key_space(runs: Ranges) -> Ranges:
    """Split ranges where the records begin and end, and leave out the table keys."""
    parts: Ranges = []
    for lo, hi in runs:
        for low, high in (
            (lo, SPACE_RECORDS),
            (SPACE_RECORDS, SPACE_HINTS),
            (SPACE_HINTS, SPACE_BY_TABLE),
            (BEYOND_BY_TABLE, hi),
        ):
            if max(lo, low) < min(hi, high):
                parts.append((max(lo, low), min(hi, high)))
    return parts
