"""Tracks where on the ring a store has records of one table, so that scans can skip other tables.

A **prefix** is the upper 32 bits of a record's ring position, which another record is unlikely to
share. Prefixes are stored individually, up to a limit for all tables together (``table_stats.py``).
For the largest tables, an 8 KiB bitmap records only which leaves of the ring contain any records.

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
# A table with more prefixes than this splits them into slices by their upper bits, so that sorting
# never blocks the event loop for long.
UNSLICED_MAX: Final = 4096
SLICE_SHIFT: Final = 24
# With this many prefixes, 98% of the leaves have one, so the bitmap need not be computed.
ALL_LEAVES_PREFIXES: Final = 4 * LEAVES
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


class _Slice:
    """The prefixes in one part of the ring, which are sorted only when necessary."""

    __slots__ = ("prefixes", "sorted_count")

    def __init__(self) -> None:
        self.prefixes = array("I")
        # Length of the sorted, duplicate-free part of the array. New prefixes follow that part.
        self.sorted_count = 0

    def sort(self) -> int:
        """Sort the new prefixes into the array. Return the number of removed duplicates."""
        noted, count, before = self.prefixes, self.sorted_count, len(self.prefixes)
        if before - count > FRESH_MAX:
            noted = self.prefixes = array("I", dict.fromkeys(sorted(noted)))
        elif before > count:
            fresh = noted[count:]
            del noted[count:]
            for prefix in fresh:
                at = bisect_left(noted, prefix)
                if at == len(noted) or noted[at] != prefix:
                    noted.insert(at, prefix)
        self.sorted_count = len(noted)
        return before - len(noted)


class TablePositions:
    """The positions on the ring at which this node may have records of one table."""

    __slots__ = ("_added", "_last", "_leaves", "_shift", "_slices", "count")

    def __init__(self, noted: bytes = b"", leaves: bytes = b"") -> None:
        """Start empty, or restore the state that the ``encoded`` method has returned."""
        self._slices = [_Slice()]
        # Shifting a prefix right by this many bits gives the index of its slice.
        self._shift = 8 * PREFIX_BYTES
        # The number of prefixes in all slices, including unsorted duplicates.
        self.count = 0
        # The prefixes in the order in which they were added, including some that were cleared.
        # Each flush stores this array, and needs to write only its new end.
        self._added = _swapped(array("I", noted))
        # For a large table, one bit for each Merkle leaf that might contain records of the table.
        # The bitmap is empty while positions are tracked individually.
        self._leaves = bytearray(leaves)
        # The prefix that was added last.
        self._last = -1
        self._fill_slices(self._added)

    def _fill_slices(self, prefixes: "array[int]") -> None:
        if len(prefixes) > UNSLICED_MAX:
            self._shift = SLICE_SHIFT
        self._slices = [_Slice() for _ in range(PREFIXES >> self._shift)]
        for prefix in prefixes:
            self._slices[prefix >> self._shift].prefixes.append(prefix)
        self.count = len(prefixes)

    def _sorted(self, index: int) -> "array[int]":
        self.count -= self._slices[index].sort()
        return self._slices[index].prefixes

    def _compact_added(self) -> None:
        """Remove the cleared prefixes from ``_added``, and the duplicates that have been found."""
        self._added = array("I", b"".join([each.prefixes.tobytes() for each in self._slices]))

    def encoded(self, sort: bool = True) -> tuple[bytes, bytes]:
        """Return the prefixes (32 bits each) and the bitmap of leaves. One of the two is empty.

        Without ``sort``, new prefixes stay at the end, so that successive results have a common
        beginning.
        """
        if sort:
            for index in range(len(self._slices)):
                self._sorted(index)
            self._compact_added()
        return _swapped(self._added[:]).tobytes(), bytes(self._leaves)

    @property
    def is_empty(self) -> bool:
        """Whether the table has no records in this store."""
        return not self.count and not any(self._leaves)

    @property
    def is_bitmap(self) -> bool:
        return len(self._leaves) > 0

    def has(self, key: bytes) -> bool:
        """Return whether the ring position of a record's key is tracked."""
        prefix = prefix_of(key)
        if self._leaves:
            return self._leaves[prefix >> 19] >> (prefix >> 16 & 7) & 1 == 1
        prefixes = self._sorted(prefix >> self._shift)
        at = bisect_left(prefixes, prefix)
        return at < len(prefixes) and prefixes[at] == prefix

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
        part = self._slices[prefix >> self._shift]
        part.prefixes.append(prefix)
        self._added.append(prefix)
        self.count += 1
        if len(part.prefixes) > 2 * (part.sorted_count + FRESH_MAX):
            self.count -= part.sort()
        if len(self._added) > 2 * (self.count + FRESH_MAX):
            self._compact_added()
        if self.count > UNSLICED_MAX and len(self._slices) == 1:
            self._fill_slices(part.prefixes)

    def switch_to_bitmap(self) -> None:
        """Track only Merkle leaves from now on, which needs less memory."""
        if self.count >= ALL_LEAVES_PREFIXES:
            self._leaves = bytearray(b"\xff" * (LEAVES >> 3))
        else:
            self._leaves = bytearray(LEAVES >> 3)
            for prefix in self._added:
                self._leaves[prefix >> 19] |= 1 << (prefix >> 16 & 7)
        self._added, self._slices, self.count = array("I"), [], 0

    def runs(self, first: int, last: int, gap: int, most: int) -> list[tuple[int, int]]:
        """Return the next ranges of ring positions from ``first`` to ``last``, as (start, end).

        Together the ranges cover ``most`` tracked positions, or all that remain. Two ranges are
        merged unless they are more than ``gap`` apart.
        """
        starts: list[int] = []
        width = 1
        if self._leaves:
            width <<= LEAF_SHIFT
            leaf = self._next_leaf(first >> LEAF_SHIFT)
            while leaf < LEAVES and len(starts) < most:
                starts.append(leaf << LEAF_SHIFT)
                leaf = self._next_leaf(leaf + 1)
        else:
            for index in self._slices_between(first, last):
                prefixes = self._sorted(index)
                at = bisect_left(prefixes, first)
                starts.extend(prefixes[at : at + most - len(starts)])
                if len(starts) >= most:
                    break
        ranges: list[tuple[int, int]] = []
        start, end = -1, first
        for prefix in starts:
            if prefix > last:
                break
            if start < 0:
                start = max(first, prefix)
            elif prefix - end > gap:
                ranges.append((start, end))
                start = prefix
            end = prefix + width
        if start >= 0:
            ranges.append((start, end))
        return ranges

    def _slices_between(self, first: int, last: int) -> range:
        return range(first >> self._shift, min((last >> self._shift) + 1, len(self._slices)))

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
        for index in self._slices_between(first, end):
            prefixes = self._sorted(index)
            before = len(prefixes)
            del prefixes[bisect_left(prefixes, first) : bisect_left(prefixes, end)]
            self._slices[index].sorted_count = len(prefixes)
            self.count -= before - len(prefixes)


def _swapped(noted: "array[int]") -> "array[int]":
    """Convert prefixes between native byte order and the checkpoint's little-endian order."""
    if sys.byteorder != "little":
        noted.byteswap()
    return noted
