"""Decides where in the engine each record is stored.

A record's engine key begins with its position on the ring. Under such keys, the records of all
tables would be interleaved, and a small table beside a large one would occupy a page for each
record. The engine therefore holds a record under its *table key*, which begins with the table
(``stored_keys.py``). Nothing above the storage layer sees such a key: checksums, the write-ahead
log, Merkle leaves, messages, backups and cursors use engine keys. So does the engine of a volatile
store, which has no pages.

**Threads.** Records are read through a view (``layout_views.py``), which knows the tables. Only the
committing thread replaces the view, and it does so before the first commit to a new table. A read
is repeated if the view has changed meanwhile.
"""

from bisect import bisect_left
from functools import partial
from typing import Final

from kvorum.model.key_hashing import is_in_record_space, table_id_of
from kvorum.model.keyspace import BEYOND_BY_TABLE, SPACE_BY_TABLE, SPACE_HINTS, SPACE_RECORDS
from kvorum.storage.engine import SCAN_BYTES, Engine, Ranges, Rows, scan_each
from kvorum.storage.key_ranges import add_range
from kvorum.storage.layout_views import ALL_TABLES, Caller, EngineScan, PlainView, TableView, View
from kvorum.storage.leaf_tables import LeafTables
from kvorum.storage.ring_windows import RingWindows
from kvorum.storage.scan_window import Scan
from kvorum.storage.stored_keys import after_prefix, only_table_between, table_key
from kvorum.storage.table_discovery import find_tables, index_tables

# Fewer adjacent rows are deleted one by one, because some engines keep a marker for each dropped
# range, which slows down reads.
DROPPED_ROWS_MIN: Final = 16


class RecordLayout:
    """An engine as an ordered map of engine keys. The methods mirror those of `Engine`."""

    def __init__(self, engine: Engine) -> None:
        """Records have their engine keys, as in a volatile store, unless ``load`` is called."""
        self.engine = engine
        self.is_by_table = False
        self._view: View = PlainView(engine)
        self._other_rows = PlainView(engine)  # Rows other than records never change their place.
        self._leaves = LeafTables()
        self._windows = RingWindows()
        # The ranges of engine keys in which scans skip a table, because the engine cannot read it.
        self._unreadable: dict[bytes, Ranges] = {}

    # The tables.

    @property
    def tables(self) -> list[bytes]:
        """The sorted ids of the tables that may have rows under table keys."""
        return self._view.tables

    def load(self) -> str:
        """Find the tables of a durable store. Return the damage that was met, if any."""
        tables, damage = find_tables(self.engine)
        self._leaves = index_tables(self.engine, tables)
        self.is_by_table = True
        self._publish(tables)
        return damage

    def _publish(self, tables: list[bytes]) -> None:
        self._view = TableView(self.engine, tables, self._leaves, self._unreadable)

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
        self.engine.read_ahead(self._places(keys) if self.is_by_table else keys)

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
        if not self.is_by_table or scan.limit <= 0 or not _may_have_records(lo, hi):
            return scan.read(runs)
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

    # Commits. This section is for the committing thread.

    def commit(self, deletes: list[bytes], puts: Rows) -> None:
        """Delete and store rows in one commit."""
        if self.is_by_table:
            records = [row for row in puts if is_in_record_space(row[0])]
            deletes = self._places(deletes)
            puts = [row for row in puts if not is_in_record_space(row[0])]
            puts += self._under_table_keys(records)
        self.engine.commit([], deletes, puts)

    def _under_table_keys(self, records: Rows) -> Rows:
        """Return records with their table keys, once reads know that they must look there."""
        view, tables = self._view, {table_id_of(key) for key, _ in records}
        if not tables.issubset(view.tables):
            self._publish(sorted(tables.union(view.tables)))
        self._leaves.add(records)
        rows = [(table_key(key), value) for key, value in records]
        rows.sort()
        return rows

    def stored_ranges(self, lo: bytes, hi: bytes) -> Ranges:
        """Return the ranges in which the engine may have the rows with ``lo <= key < hi``."""
        if not self.is_by_table:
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
            self._publish([other for other in view.tables if other != table])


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
