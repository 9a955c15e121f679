"""Tracks where on the ring a store has records of one table, so that scans can skip other tables.

A **prefix** is the upper 32 bits of a record's ring position, which another record is unlikely to
share. For a small table, up to a few thousand prefixes are stored individually. For a larger table,
an 8 KiB bitmap records only which leaves of the ring contain any of its records.

Every new record adds its prefix. Removing a record does not remove the prefix, because other
records may share it. There may therefore be more prefixes than records, and a scan that finds
nothing at a prefix clears it.
"""

import sys
from array import array
from bisect import bisect_left
from typing import Final

from kvorum.model.key_hashing import SPACE_HINTS, SPACE_RECORDS, position_prefix_32

PREFIX_BYTES: Final = 4
PREFIXES: Final = 1 << 8 * PREFIX_BYTES
# Shifting a prefix (the upper 32 bits of a ring position) right by this many bits gives the number
# of its Merkle leaf.
LEAF_SHIFT: Final = 16
LEAVES: Final = PREFIXES >> LEAF_SHIFT
# The array of tracked ring positions is sorted and deduplicated when it reaches this length.
UNSORTED_MAX: Final = 8192
# Maximum number of distinct ring positions that are tracked individually. A table with more
# positions uses a bitmap with one bit per Merkle leaf, because the bitmap is then smaller than the
# array.
DISTINCT_MAX: Final = UNSORTED_MAX // 2
# Up to this many new ring positions are inserted into the sorted array one by one. If there are
# more, the whole array is sorted again.
FRESH_MAX: Final = 64


def prefix_of(key: bytes) -> int:
    """Return the prefix of a storage engine key: the upper 32 bits of its ring position."""
    return position_prefix_32(key)


def prefix_of_bound(key: bytes) -> int:
    """Return the ring position prefix of a range's lower bound, which may be a partial key."""
    return PREFIXES if key >= SPACE_HINTS else prefix_of(key + b"\0\0\0\0")


def key_at(prefix: int) -> bytes:
    """Return the lowest storage engine key whose ring position starts with ``prefix``.

    For ``PREFIXES``, which is one more than the highest prefix, return the end of all records.
    """
    return (
        SPACE_HINTS if prefix >= PREFIXES else SPACE_RECORDS + prefix.to_bytes(PREFIX_BYTES, "big")
    )


class TablePositions:
    """The positions on the ring at which this node may have records of one table."""

    __slots__ = ("_last", "_leaves", "_prefixes", "_sorted_count")

    def __init__(self, noted: bytes = b"", leaves: bytes = b"") -> None:
        """Start empty, or restore the state that the ``encoded`` method has returned."""
        self._prefixes = _swapped(array("I", noted))
        # Length of the sorted, duplicate-free part of the array. New ring positions are appended
        # after that part.
        self._sorted_count = 0
        # For a large table, one bit for each Merkle leaf that might contain records of the table.
        # The bitmap is empty while positions are tracked individually.
        self._leaves = bytearray(leaves)
        self._last = -1  # The prefix (upper 32 bits) of the ring position that was added last.

    def encoded(self, sort: bool = True) -> tuple[bytes, bytes]:
        """Return the prefixes (32 bits each) and the bitmap of leaves. One of the two is empty.

        Earlier releases can load only sorted prefixes. Without ``sort``, new prefixes stay at the
        end, so that successive results have a common beginning.
        """
        if sort:
            self._sort()
        return _swapped(self._prefixes[:]).tobytes(), bytes(self._leaves)

    @property
    def is_empty(self) -> bool:
        """Whether the table has no records in this store."""
        return not self._prefixes and not any(self._leaves)

    def has(self, key: bytes) -> bool:
        """Return whether the ring position of a record's key is tracked."""
        prefix = prefix_of(key)
        if self._leaves:
            return self._leaves[prefix >> 19] >> (prefix >> 16 & 7) & 1 == 1
        self._sort()
        at = bisect_left(self._prefixes, prefix)
        return at < len(self._prefixes) and self._prefixes[at] == prefix

    def add(self, key: bytes) -> None:
        """Track the ring position of a new record."""
        prefix = position_prefix_32(key)
        if prefix == self._last:
            # This position was just added. That is common, because records with the same partition
            # key share a position and are often written consecutively.
            return
        self._last = prefix
        if self._leaves:
            self._leaves[prefix >> 19] |= 1 << (prefix >> 16 & 7)
            return
        self._prefixes.append(prefix)
        if len(self._prefixes) >= UNSORTED_MAX:
            self._sort()
            if len(self._prefixes) > DISTINCT_MAX:
                self._leaves = bytearray(LEAVES >> 3)
                for tracked in self._prefixes:
                    self._leaves[tracked >> 19] |= 1 << (tracked >> 16 & 7)
                self._prefixes = array("I")
                self._sorted_count = 0

    def _sort(self) -> None:
        """Sort the newly added prefixes into the array, and remove duplicates."""
        noted, count = self._prefixes, self._sorted_count
        if len(noted) - count > FRESH_MAX:
            noted = self._prefixes = array("I", dict.fromkeys(sorted(noted)))
        elif len(noted) > count:
            fresh = noted[count:]
            del noted[count:]
            for prefix in fresh:
                at = bisect_left(noted, prefix)
                if at == len(noted) or noted[at] != prefix:
                    noted.insert(at, prefix)
        self._sorted_count = len(noted)

    def runs(self, first: int, gap: int, most: int) -> list[tuple[int, int]]:
        """Return the next ranges of ring positions to read from ``first`` on, as (start, end).

        Together the ranges cover ``most`` tracked positions, or all that remain. Two ranges are
        merged unless they are more than ``gap`` apart.
        """
        ranges: list[tuple[int, int]] = []
        start, end = -1, first
        if self._leaves:
            leaf = self._next_leaf(first >> LEAF_SHIFT)
            while leaf < LEAVES and most:
                prefix = max(first, leaf << LEAF_SHIFT)
                if start < 0:
                    start = prefix
                elif prefix - end > gap:
                    ranges.append((start, end))
                    start = prefix
                end = leaf + 1 << LEAF_SHIFT
                leaf = self._next_leaf(leaf + 1)
                most -= 1
        else:
            self._sort()
            at = bisect_left(self._prefixes, first)
            for prefix in self._prefixes[at : at + most]:
                if start < 0:
                    start = prefix
                elif prefix - end > gap:
                    ranges.append((start, end))
                    start = prefix
                end = prefix + 1
        if start >= 0:
            ranges.append((start, end))
        return ranges

    def _next_leaf(self, leaf: int) -> int:
        """Return the first tracked leaf at or after ``leaf``, or ``LEAVES`` if there is none."""
        while leaf < LEAVES:
            bits = self._leaves[leaf >> 3] >> (leaf & 7)
            if bits:
                return leaf + (bits & -bits).bit_length() - 1
            leaf = (leaf | 7) + 1
        return LEAVES

    def clear(self, first: int, end: int) -> None:
        """Stop tracking a range of ring positions in which a scan found no record.

        If positions are tracked by Merkle leaf, a leaf that is only partly in the range stays
        tracked.
        """
        self._last = -1
        if self._leaves:
            for leaf in range(first + (1 << LEAF_SHIFT) - 1 >> LEAF_SHIFT, end >> LEAF_SHIFT):
                self._leaves[leaf >> 3] &= ~(1 << (leaf & 7))
            return
        self._sort()
        del self._prefixes[bisect_left(self._prefixes, first) : bisect_left(self._prefixes, end)]
        self._sorted_count = len(self._prefixes)


def _swapped(noted: "array[int]") -> "array[int]":
    """Convert prefixes between native byte order and the checkpoint's little-endian order."""
    if sys.byteorder != "little":
        noted.byteswap()
    return noted
