"""Remembers which tables may have rows in each Merkle leaf, for stores with the table layout.

Reading a leaf takes a seek in each table, although most leaves have rows of only a few tables. Each
leaf therefore has a bit mask, in which several tables can share a bit. Commits set bits, and
nothing clears them. The masks are not stored, so after a start a mask is used only once the leaf
has been read from all tables.
"""

from threading import Lock
from typing import Final

from librt.vecs import vec
from mypy_extensions import i64

from kvorum.model.key_hashing import SECOND_HASH_OFFSET, TABLE_ID_OFFSET, position_prefix_16
from kvorum.model.merkle import LEAVES, leaf_start, leaves_between
from kvorum.storage.engine import Rows

BITS: Final = 62
# A longer range probably has rows of most tables, so its masks are not worth combining.
COMBINED_LEAVES_MAX: Final = 256


class LeafTables:
    """The masks of one store. Any thread may use them."""

    def __init__(self, is_empty: bool) -> None:
        """``is_empty`` says that the engine has no rows under table keys."""
        self._masks = vec[i64]([0] * LEAVES)
        self._is_known = bytearray([is_empty]) * LEAVES
        self._bits: dict[bytes, int] = {}  # The number of each table's bit.
        self._tables: list[list[bytes]] = [[] for _ in range(BITS)]  # The tables of each bit.
        self._lock = Lock()

    def add(self, rows: Rows) -> None:
        """Take note of records, before they are committed under their table keys."""
        with self._lock:
            table = b""
            mask: i64 = 0
            for key, _ in rows:
                named = key[TABLE_ID_OFFSET:SECOND_HASH_OFFSET]
                if named != table:
                    table, mask = named, 1 << self._bit_of(named)
                self._masks[position_prefix_16(key)] |= mask

    def _bit_of(self, table: bytes) -> int:
        bit = self._bits.get(table, -1)
        if bit < 0:
            bit = self._bits[table] = len(self._bits) % BITS
            self._tables[bit].append(table)
        return bit

    def learn(self, lo: bytes, hi: bytes, rows: Rows) -> None:
        """Take note of the result of reading all tables from ``lo`` to ``hi``."""
        first, end = leaves_between(lo, hi)
        if self._is_known.find(0, first, end) >= 0:
            self.add(rows)
            first += leaf_start(first) < lo
            end -= leaf_start(end) > hi
            if first < end:
                self._is_known[first:end] = b"\1" * (end - first)

    def forget(self, lo: bytes, hi: bytes) -> None:
        """Let the next read of a range consult all tables."""
        first, end = leaves_between(lo, hi)
        if first < end:
            self._is_known[first:end] = bytes(end - first)

    def tables_between(self, lo: bytes, hi: bytes, tables: list[bytes]) -> list[bytes]:
        """Return sorted ids that include those of ``tables`` with rows in a range."""
        first, end = leaves_between(lo, hi)
        if end - first > COMBINED_LEAVES_MAX or self._is_known.find(0, first, end) >= 0:
            return tables
        mask: i64 = 0
        for leaf in range(first, end):
            mask |= self._masks[leaf]
        found: list[bytes] = []
        bit = 0
        while mask:
            if mask & 1:
                found += self._tables[bit]
            mask >>= 1
            bit += 1
        if len(found) >= len(tables):
            return tables
        found.sort()
        return found
