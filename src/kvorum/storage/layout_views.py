"""Reads the records of an engine under their engine keys, whichever keys it stores them under.

A view is never modified, and knows nothing about other threads. ``layout.py`` replaces it when rows
may appear in a new table, and then repeats the reads that were under way.
"""

from abc import ABC, abstractmethod
from bisect import bisect_left
from enum import Enum
from typing import Final

from kvorum.base.overrides import override
from kvorum.storage.engine import Engine, Ranges, Rows
from kvorum.storage.key_ranges import are_within, is_cut_short, limited, parts_outside
from kvorum.storage.leaf_tables import LeafTables
from kvorum.storage.stored_keys import TABLE_PREFIX_BYTES, table_bound, table_key, with_engine_keys

ALL_TABLES: Final = b""


class Caller(Enum):
    """The thread that reads. An engine has different methods for each."""

    EVENT_LOOP = 1
    READ_THREAD = 2


class EngineScan:
    """The caller, direction and limits of a scan, which a view applies to ranges of its choice."""

    __slots__ = ("_caller", "_engine", "limit", "most_bytes", "reverse")

    def __init__(
        self, engine: Engine, caller: Caller, limit: int, most_bytes: int, reverse: bool = False
    ) -> None:
        self._engine = engine
        self._caller = caller
        self.limit = limit
        self.most_bytes = most_bytes
        self.reverse = reverse

    def with_limits(self, limit: int, most_bytes: int) -> "EngineScan":
        return EngineScan(self._engine, self._caller, limit, most_bytes, self.reverse)

    def read(self, runs: Ranges) -> Rows:
        """Scan the engine without any translation. A reverse scan has a single range."""
        engine, limit, most_bytes = self._engine, self.limit, self.most_bytes
        if not runs:
            return []
        if self._caller is Caller.EVENT_LOOP:
            if len(runs) == 1:
                return engine.scan(runs[0][0], runs[0][1], limit, self.reverse, most_bytes)
            return engine.scan_runs(runs, limit, most_bytes)
        return engine.scan_in_thread(runs, limit, self.reverse, most_bytes)

    def first_of(self, rows: Rows) -> Rows:
        """Sort rows, and return those that this scan would return."""
        rows.sort(reverse=self.reverse)
        return limited(rows, self.limit, self.most_bytes)


class View(ABC):
    """The records of an engine. Arguments and results have engine keys in the record space."""

    def __init__(self, tables: list[bytes]) -> None:
        self.tables = tables  # The sorted ids of the tables that may have rows under table keys.

    @abstractmethod
    def get(self, key: bytes, in_thread: bool) -> bytes | None:
        """Return the stored value of a record."""

    @abstractmethod
    def get_may_wait(self, key: bytes) -> bool:
        """Return False if `get` is known not to need the disk."""

    @abstractmethod
    def scan(self, scan: EngineScan, runs: Ranges, table: bytes) -> Rows:
        """Return the rows of sorted ranges. With a ``table``, other tables may be left out."""

    @abstractmethod
    def places(self, keys: list[bytes]) -> list[bytes]:
        """Return all keys under which the engine may have some records."""

    @abstractmethod
    def stored_ranges(self, lo: bytes, hi: bytes) -> Ranges:
        """Return the ranges in which the engine may have the records with ``lo <= key < hi``."""


class PlainView(View):
    """The rows under their engine keys: all of a volatile store, and all but records otherwise."""

    def __init__(self, engine: Engine) -> None:
        super().__init__([])
        self._engine = engine

    @override
    def get(self, key: bytes, in_thread: bool) -> bytes | None:
        return self._engine.get_in_thread(key) if in_thread else self._engine.get(key)

    @override
    def get_may_wait(self, key: bytes) -> bool:
        return self._engine.get_may_wait(key)

    @override
    def scan(self, scan: EngineScan, runs: Ranges, table: bytes) -> Rows:
        return scan.read(runs)

    @override
    def places(self, keys: list[bytes]) -> list[bytes]:
        return keys

    @override
    def stored_ranges(self, lo: bytes, hi: bytes) -> Ranges:
        return [(lo, hi)]


class TableView(View):
    """The records that are stored under their table keys."""

    def __init__(
        self,
        engine: Engine,
        tables: list[bytes],
        leaves: LeafTables,
        unreadable: dict[bytes, Ranges],
    ) -> None:
        """``unreadable`` has the ranges of engine keys in which scans skip each table."""
        super().__init__(tables)
        self._engine = engine
        self._leaves = leaves
        self._unreadable = unreadable

    @override
    def get(self, key: bytes, in_thread: bool) -> bytes | None:
        place = table_key(key)
        return self._engine.get_in_thread(place) if in_thread else self._engine.get(place)

    @override
    def get_may_wait(self, key: bytes) -> bool:
        return self._engine.get_may_wait(table_key(key))

    @override
    def scan(self, scan: EngineScan, runs: Ranges, table: bytes) -> Rows:
        lo, hi = runs[0][0], runs[-1][1]
        if table == ALL_TABLES:
            return self._merge(scan, self._leaves.tables_between(lo, hi, self.tables), runs)
        if len(runs) > 1:
            # One seek is usually enough, because the runs list where the table has records. Other
            # rows are records that a memtable has deleted, and that the caller would not mask.
            rows = self._merge(scan, [table], [(lo, hi)])
            if are_within(rows, runs):
                return rows
        return self._merge(scan, [table], runs)

    def _merge(self, scan: EngineScan, tables: list[bytes], runs: Ranges) -> Rows:
        """Return the first rows that some tables have in the ranges, in ring order."""
        pending = self._readable_runs(tables, runs)
        rows: Rows = []
        if scan.reverse:
            for run in pending:
                rows = scan.first_of(rows + with_engine_keys(scan.read([run])))
            return rows
        while True:
            found = scan.read(pending)
            rows += with_engine_keys(found)
            if len(tables) == 1:
                return rows
            rows = scan.first_of(rows)
            if not is_cut_short(found, scan.limit, scan.most_bytes):
                return rows
            # The remaining tables can contribute only rows that precede the last one so far.
            end, resume = rows[-1][0], found[-1][0] + b"\0"
            later = tables[bisect_left(tables, resume[1:TABLE_PREFIX_BYTES]) :]
            pending = [
                (max(low, resume), high)
                for low, high in self._readable_runs(later, [(lo, min(hi, end)) for lo, hi in runs])
                if resume < high
            ]

    def _readable_runs(self, tables: list[bytes], runs: Ranges) -> Ranges:
        """Return the ranges of table keys that correspond to some ranges of engine keys."""
        translated: Ranges = []
        for table in tables:
            parts = runs
            if self._unreadable and (skipped := self._unreadable.get(table)):
                parts = [part for lo, hi in runs for part in parts_outside(skipped, lo, hi)]
            for lo, hi in parts:
                low, high = table_bound(table, lo), table_bound(table, hi)
                if low < high:
                    translated.append((low, high))
        return translated

    @override
    def places(self, keys: list[bytes]) -> list[bytes]:
        return [table_key(key) for key in keys]

    @override
    def stored_ranges(self, lo: bytes, hi: bytes) -> Ranges:
        tables = self._leaves.tables_between(lo, hi, self.tables)
        return [(table_bound(table, lo), table_bound(table, hi)) for table in tables]
