"""Knows in which Merkle leaves each small table has rows.

Reading a range in ring order takes a seek in each large table, but only in those small tables that
have rows there. The index is not stored. A start reads the small tables (``table_discovery.py``),
and each commit adds its leaves beforehand. Deleting a row removes nothing, so the index may name
too many tables, but never too few. A table that reaches too many leaves is large from then on.

Only the committing thread changes the tables, and any thread may look them up.
"""

from array import array
from typing import Final

from kvorum.model.key_hashing import SECOND_HASH_OFFSET, TABLE_ID_OFFSET, position_prefix_16
from kvorum.model.merkle import leaf_start, leaves_between
from kvorum.storage.engine import Ranges, Rows
from kvorum.storage.key_ranges import add_range, overlaps

SMALL_TABLE_LEAVES_MAX: Final = 1024
# The limit on the leaves of all small tables together. Each takes about ten bytes of memory.
INDEXED_LEAVES_MAX: Final = 1 << 20
# A longer range probably has rows of most tables, so its leaves are not worth combining.
COMBINED_LEAVES_MAX: Final = 2048


class _SmallTable:
    def __init__(self, table: bytes) -> None:
        self.id = table  # All entries of the table share this object.
        self.leaves: array[int] = array("H")


class LeafTables:
    """The tables of each leaf of one store."""

    def __init__(self) -> None:
        self.large: frozenset[bytes] = frozenset()
        self._small: dict[bytes, _SmallTable] = {}
        self._by_leaf: dict[int, tuple[bytes, ...]] = {}
        self._indexed_leaves = 0
        self._distrusted: Ranges = []

    @property
    def table_count(self) -> int:
        return len(self.large) + len(self._small)

    def add(self, rows: Rows) -> None:
        """Take note of records, before they are committed under their table keys."""
        for key, _ in rows:
            table = key[TABLE_ID_OFFSET:SECOND_HASH_OFFSET]
            if table not in self.large:
                self._add_leaf(table, position_prefix_16(key))

    def _add_leaf(self, table: bytes, leaf: int) -> None:
        known = self._by_leaf.get(leaf, ())
        if table in known:
            return
        small = self._small.get(table)
        if small is None:
            small = self._small[table] = _SmallTable(table)
        is_full = self._indexed_leaves >= INDEXED_LEAVES_MAX
        if is_full or len(small.leaves) >= SMALL_TABLE_LEAVES_MAX:
            self.add_large(table)
        else:
            self._by_leaf[leaf] = (*known, small.id)
            self._indexed_leaves += 1
            small.leaves.append(leaf)

    def add_large(self, table: bytes) -> None:
        """Take note of a table that may have rows in any leaf."""
        self.large = self.large.union((table,))
        self._remove_leaves(table)

    def remove(self, table: bytes) -> None:
        """Forget a table that has no rows under table keys."""
        self.large = self.large.difference((table,))
        self._remove_leaves(table)

    def _remove_leaves(self, table: bytes) -> None:
        small = self._small.pop(table, None)
        if small is None:
            return
        self._indexed_leaves -= len(small.leaves)
        for leaf in small.leaves:
            if others := [other for other in self._by_leaf[leaf] if other != table]:
                self._by_leaf[leaf] = tuple(others)
            else:
                del self._by_leaf[leaf]

    def distrust(self, lo: bytes, hi: bytes) -> None:
        """Name all tables for the leaves of a range, because damage can put a row anywhere.

        Only the event loop may call this. It is rare, so it stays in effect until the next start.
        """
        first, end = leaves_between(lo, hi)
        distrusted = self._distrusted.copy()
        add_range(distrusted, leaf_start(first), leaf_start(end))
        self._distrusted = distrusted

    def tables_between(self, lo: bytes, hi: bytes, tables: list[bytes]) -> list[bytes]:
        """Return sorted ids that include those of ``tables`` with rows in a range."""
        if len(self.large) >= len(tables):
            return tables
        first, end = leaves_between(lo, hi)
        if end - first > COMBINED_LEAVES_MAX or overlaps(self._distrusted, lo, hi):
            return tables
        found: set[bytes] = set()
        by_leaf = self._by_leaf
        for leaf in range(first, end):
            small = by_leaf.get(leaf)
            if small is not None:
                found.update(small)
        # This comes last, because another thread makes a table large before it removes its leaves.
        found.update(self.large)
        return sorted(found)
