"""Decides where in the engine each record is stored, and converts a store between two layouts.

In the **ring layout**, a record is stored under its engine key, which begins with its position on
the ring. The records of all tables are then interleaved, so a small table beside a large one
occupies a page for each record. In the **table layout**, the key begins with the table instead
(``stored_keys.py``). Nothing above this module sees such a key: checksums, the write-ahead log,
Merkle leaves, messages, backups and cursors use engine keys in both layouts. Rows other than
records are the same in both.

A store is in one of four states, and reads its records through that state's view
(``layout_views.py``). A conversion can be reversed at any point::

    RING --> TO_TABLE --> TABLE
      ^        ^  |         |
      |        |  v         |
      +------ TO_RING <-----+

**Conversion.** Each step moves some rows from the *source*, which is their place in the other
layout, to the *target*, in one atomic commit. Flushes write to the target, and delete from the
source in the same commit. Every record is thus in exactly one place, and there is no progress
record that could be lost: a start looks at the engine to see which places have rows.

**Threads.** Only the committing thread replaces the view, and it does so before the first commit
that depends on the change. A read is repeated if the view has changed meanwhile, because rows may
then have moved in the other direction, or into a table that the old view does not know.
"""

from bisect import bisect_left
from collections.abc import Callable
from functools import partial
from typing import Final

from kvorum.model.key_hashing import SECOND_HASH_OFFSET, is_in_record_space, table_id_of
from kvorum.model.keyspace import BEYOND_BY_TABLE, SPACE_BY_TABLE, SPACE_HINTS, SPACE_RECORDS
from kvorum.storage.conversion_sweep import ConversionSweep
from kvorum.storage.engine import SCAN_BYTES, Engine, EngineDamaged, Ranges, Rows, scan_each
from kvorum.storage.key_ranges import add_range
from kvorum.storage.layout_views import (
    ALL_TABLES,
    Caller,
    ConvertingView,
    EngineScan,
    LayoutState,
    RingView,
    TableView,
    View,
)
from kvorum.storage.leaf_tables import LeafTables
from kvorum.storage.ring_windows import RingWindows
from kvorum.storage.scan_window import Scan
from kvorum.storage.stored_keys import after_prefix, only_table_between, table_key
from kvorum.storage.table_discovery import find_tables, index_tables, is_intact

STEP_BYTES: Final = 1 << 20  # The limit on the values that one step of a conversion moves.
# Fewer adjacent rows are deleted one by one, because some engines keep a marker for each dropped
# range, which slows down reads.
DROPPED_ROWS_MIN: Final = 16


class RecordLayout:
    """An engine as an ordered map of engine keys. The methods mirror those of `Engine`."""

    def __init__(self, engine: Engine) -> None:
        """The engine must have the ring layout, unless ``load`` is called."""
        self.engine = engine
        self._view: View = RingView(engine)
        self._other_rows = RingView(engine)  # Rows other than records never change their place.
        self._leaves = LeafTables()
        self._windows = RingWindows()
        # The ranges of engine keys in which scans skip a table, because the engine cannot read it.
        self._unreadable: dict[bytes, Ranges] = {}
        self._sweep: ConversionSweep | None = None  # It exists from a conversion's first step on.

    # The state.

    @property
    def state(self) -> LayoutState:
        return self._view.state

    @property
    def tables(self) -> list[bytes]:
        """The sorted ids of the tables that may have rows under table keys."""
        return self._view.tables

    @property
    def is_by_table(self) -> bool:
        """Whether new records get table keys."""
        state = self._view.state
        return state is LayoutState.TABLE or state is LayoutState.TO_TABLE

    @property
    def is_converting(self) -> bool:
        return isinstance(self._view, ConvertingView)

    def is_converted(self, is_by_table: bool) -> bool:
        """Return whether all records are in the given layout."""
        return self._view.state is (LayoutState.TABLE if is_by_table else LayoutState.RING)

    def load(self, is_by_table: bool) -> str:
        """Find out where the engine has records. Return the damage that was met, if any."""
        tables, damage = find_tables(self.engine)
        self._leaves = index_tables(self.engine, tables)
        state = LayoutState.TO_TABLE if is_by_table else LayoutState.TO_RING
        try:
            if is_by_table and not self.engine.scan(SPACE_RECORDS, SPACE_HINTS, 1):
                state = LayoutState.TABLE
        except EngineDamaged as error:
            damage = str(error)
        self._publish(state, tables)
        return damage

    def _publish(self, state: LayoutState, tables: list[bytes]) -> None:
        """Replace the view. A conversion to the ring layout ends with its last table.

        No view is used twice, so that a read also notices a conversion that has been reversed.
        """
        ring = RingView(self.engine)
        by_table = TableView(self.engine, tables, self._leaves, self._unreadable)
        if state is LayoutState.TABLE:
            self._view = by_table
        elif state is LayoutState.TO_TABLE:
            self._view = ConvertingView(state, ring, by_table)
        elif tables:
            self._view = ConvertingView(LayoutState.TO_RING, by_table, ring)
        else:
            self._view = ring

    # Reading single rows.

    def get(self, key: bytes) -> bytes | None:
        return self._get(key, False)

    def get_in_thread(self, key: bytes) -> bytes | None:
        return self._get(key, True)

    def _get(self, key: bytes, in_thread: bool) -> bytes | None:
        if not is_in_record_space(key):
            return self._other_rows.get(key, in_thread)
        while True:
            view = self._view
            value = view.get(key, in_thread)
            if value is not None or view is self._view:
                return value

    def get_may_wait(self, key: bytes) -> bool:
        view = self._view if is_in_record_space(key) else self._other_rows
        return view.get_may_wait(key)

    def read_ahead(self, keys: list[bytes]) -> None:
        self.engine.read_ahead(keys if self.state is LayoutState.RING else self._places(keys))

    def _places(self, keys: list[bytes]) -> list[bytes]:
        """Return, in order, all keys under which the engine may have some rows."""
        places = [key for key in keys if not is_in_record_space(key)]
        places += self._view.places([key for key in keys if is_in_record_space(key)])
        places.sort()
        return places

    # Scanning.

    def scan(self, runs: Ranges, limit: int, reverse: bool, most_bytes: int, table: bytes) -> Rows:
        """Return the rows of sorted, disjoint ranges. A reverse scan has a single range.

        With a ``table``, the result may lack the records of other tables.
        """
        scan = EngineScan(self.engine, Caller.EVENT_LOOP, limit, most_bytes, reverse)
        return self._scan(scan, runs, table)

    def scan_in_thread(self, wanted: Scan) -> Rows:
        runs, limit, reverse, most_bytes, table = wanted
        scan = EngineScan(self.engine, Caller.READ_THREAD, limit, most_bytes, reverse)
        return self._scan(scan, runs, table)

    def _scan(self, scan: EngineScan, runs: Ranges, table: bytes) -> Rows:
        lo, hi, view = runs[0][0], runs[-1][1], self._view
        if view.state is LayoutState.RING or scan.limit <= 0 or not _may_have_records(lo, hi):
            rows = scan.read(runs)
            return rows if view is self._view else self._scan(scan, runs, table)
        if lo < SPACE_RECORDS or hi > SPACE_HINTS:
            parts = _by_key_space(runs)[:: -1 if scan.reverse else 1]
            scan_part = partial(self._scan_part, scan)
            return scan_each(scan_part, parts, scan.limit, scan.reverse, scan.most_bytes)
        table = table or only_table_between(lo, hi)
        if scan.reverse or table or not view.tables:
            return self._scan_records(scan, runs, table)
        return self._windows.scan(self._scan_records, scan, runs, self._leaves)

    def _scan_part(
        self, whole: EngineScan, lo: bytes, hi: bytes, limit: int, reverse: bool, most_bytes: int
    ) -> Rows:
        return self._scan(whole.with_limits(limit, most_bytes), [(lo, hi)], ALL_TABLES)

    def _scan_records(self, scan: EngineScan, runs: Ranges, table: bytes) -> Rows:
        while True:
            view = self._view
            rows = view.scan(scan, runs, table)
            if view is self._view:
                return rows

    def tables_between(self, lo: bytes, hi: bytes) -> list[bytes]:
        """Return the tables in which a scan of a range of records must seek."""
        return self._leaves.tables_between(lo, hi, self._view.tables)

    # Discarding what earlier reads have found.

    def discard_windows(self) -> None:
        """Let later scans read the engine again."""
        self._windows.discard()

    def distrust(self, lo: bytes, hi: bytes) -> None:
        """Let scans of some records rely on nothing that earlier reads and commits have shown."""
        self._leaves.distrust(lo, hi)
        self._windows.discard()

    def skip_unreadable(self, table: bytes, lo: bytes, hi: bytes) -> None:
        """Let scans skip a table's rows in a range, until the next flush has dropped them."""
        add_range(self._unreadable.setdefault(table, []), lo, hi)
        self._windows.discard()

    def on_flushed(self) -> None:
        """The event loop calls this when a memtable stops hiding the rows that it has changed."""
        self._unreadable.clear()
        self._windows.discard()

    # Commits. This section and the next are for the committing thread.

    def commit(self, deletes: list[bytes], puts: Rows) -> None:
        """Delete and store rows in one commit."""
        view = self._view
        if view.state is not LayoutState.RING:
            records = [row for row in puts if is_in_record_space(row[0])]
            deletes = self._places(deletes)
            if isinstance(view, ConvertingView):
                deletes += view.source.places([key for key, _ in records])
            if self.is_by_table:
                puts = [row for row in puts if not is_in_record_space(row[0])]
                puts += self._under_table_keys(records)
        self.engine.commit([], deletes, puts)

    def _under_table_keys(self, records: Rows) -> Rows:
        """Return records with their table keys, once reads know that they must look there."""
        view, tables = self._view, {table_id_of(key) for key, _ in records}
        if not tables.issubset(view.tables):
            self._publish(view.state, sorted(tables.union(view.tables)))
        self._leaves.add(records)
        rows = [(table_key(key), value) for key, value in records]
        rows.sort()
        return rows

    def stored_ranges(self, lo: bytes, hi: bytes) -> Ranges:
        """Return the ranges in which the engine may have the rows with ``lo <= key < hi``."""
        if self.state is LayoutState.RING:
            return [(lo, hi)]
        ranges: Ranges = []
        for part_lo, part_hi in _by_key_space([(lo, hi)]):
            view = self._view if SPACE_RECORDS <= part_lo < SPACE_HINTS else self._other_rows
            for low, high in view.stored_ranges(part_lo, part_hi):
                add_range(ranges, low, high)
        return ranges

    def drop_chunk(self, ranges: Ranges, limit: int) -> Ranges:
        """Remove up to ``limit`` rows from some stored ranges, and return the remaining ranges."""
        rows = self.engine.scan_for_commit(ranges, limit, SCAN_BYTES) if ranges else []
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

    def forget_if_empty(self, table: bytes) -> None:
        """Stop seeking in a table that has no rows left."""
        view, prefix = self._view, SPACE_BY_TABLE + table
        whole = [(prefix, after_prefix(prefix))]
        if table in view.tables and not self.engine.scan_for_commit(whole, 1, 0):
            self._leaves.remove(table)
            self._publish(view.state, [other for other in view.tables if other != table])

    # Conversion.

    def convert(self, is_by_table: bool, limit: int) -> int:
        """Move up to ``limit`` records to the given layout, and return their number.

        A step may move nothing, so only ``is_converted`` tells when the conversion is complete. If
        this raises `EngineFailed`, no record has moved.
        """
        if self.is_by_table != is_by_table:
            self._sweep = None
            self._publish(LayoutState.TO_TABLE if is_by_table else LayoutState.TO_RING, self.tables)
        view, sweep = self._view, self._sweep
        if not isinstance(view, ConvertingView):
            return 0
        if sweep is None:
            sweep = self._sweep = ConversionSweep(self.engine.stats().records)
        scan = EngineScan(self.engine, Caller.COMMITTING_THREAD, limit, STEP_BYTES)
        rows = sweep.next_rows(view.source, scan)
        if rows:
            self._move(rows, view.source)
            sweep.on_moved(rows)
        elif sweep.is_finished and is_by_table:
            self._publish(LayoutState.TABLE, view.tables)
        elif sweep.is_finished:
            self._publish(LayoutState.RING, [])
            self._leaves = LeafTables()
        return len(rows)

    def converted_percent(self, is_by_table: bool) -> int:
        """Return how much of the ring the conversion to the given layout has covered."""
        if self.is_converted(is_by_table):
            return 100
        sweep = self._sweep
        return 0 if sweep is None or self.is_by_table != is_by_table else sweep.percent

    def _move(self, rows: Rows, source: View) -> None:
        """Move rows with their checksums, so that a corrupt row stays corrupt."""
        engine, is_by_table = self.engine, self.is_by_table
        keys = source.places([key for key, _ in rows])
        drops: Ranges = []
        if engine.capabilities.checksummed and is_by_table:
            # Elsewhere, the range up to a corrupt key could include rows that were not read.
            drops, keys = [(keys[0], keys[-1] + b"\0")], []
        for (key, value), place in zip(rows, keys, strict=False):
            if not is_intact(key, value) and (
                len(key) < SECOND_HASH_OFFSET or engine.get(place) != value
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


def _may_have_records(lo: bytes, hi: bytes) -> bool:
    """Return whether a range overlaps the engine keys or the table keys of records."""
    return (lo < SPACE_HINTS and hi > SPACE_RECORDS) or (
        lo < BEYOND_BY_TABLE and hi > SPACE_BY_TABLE
    )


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
