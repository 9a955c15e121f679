"""Notes where on the ring a store has records of one table, so that a read finds them among others.

A **place** is the upper 32 bits of a record's position: no other record is likely to share it. Up
to some thousand places are kept one by one. Of a larger table only the leaves of the ring are noted
that have any of its records, in 8 KiB.

Every new record adds its place. Nobody takes one away when a record goes, since others may be
there. So there may be more places than records, and whoever reads one and finds nothing clears it.
"""

import sys
from array import array
from bisect import bisect_left
from typing import Final

from kvorum.model.key_hashing import SPACE_HINTS, SPACE_RECORDS

PLACE_BYTES: Final = 4
PLACES: Final = 1 << 8 * PLACE_BYTES
LEAF_SHIFT: Final = 16  # from a place to its leaf
LEAVES: Final = PLACES >> LEAF_SHIFT
NOTED_MAX: Final = 8192  # places, some perhaps twice, until they are put in order
KEPT_MAX: Final = NOTED_MAX // 2  # of them in order; beyond that leaves take less memory
FRESH_MAX: Final = 64  # that are put into the order one by one


def place_of(key: bytes) -> int:
    """Return the place of an engine key."""
    return key[1] << 24 | key[2] << 16 | key[3] << 8 | key[4]


def place_from(key: bytes) -> int:
    """Return the place of the first engine key of a range, which may be cut short."""
    return PLACES if key >= SPACE_HINTS else place_of(key + b"\0\0\0\0")


def key_at(place: int) -> bytes:
    """Return the first engine key at a place; for ``PLACES`` the end of all records."""
    return SPACE_HINTS if place >= PLACES else SPACE_RECORDS + place.to_bytes(PLACE_BYTES, "big")


class Places:
    """The places, or the leaves, at which one store may have records of one table."""

    __slots__ = ("_in_order", "_last", "_leaves", "_noted")

    def __init__(self, noted: bytes = b"", leaves: bytes = b"") -> None:
        """Take what ``encoded`` has returned, or nothing."""
        self._noted = _swapped(array("I", noted))
        self._in_order = len(self._noted)  # So many are in order, each once; new ones follow.
        self._leaves = bytearray(leaves)  # a bit for each; empty as long as places are kept
        self._last = -1  # the place that was added last

    def encoded(self) -> tuple[bytes, bytes]:
        """Return the places, u32 each, and the leaves, a bit each. One of the two is empty."""
        self._settle()
        return _swapped(self._noted[:]).tobytes(), bytes(self._leaves)

    @property
    def is_empty(self) -> bool:
        """Whether no place is noted."""
        return not self._noted and not any(self._leaves)

    def has(self, key: bytes) -> bool:
        """Return whether the place of a record is noted."""
        place = place_of(key)
        if self._leaves:
            return self._leaves[place >> 19] >> (place >> 16 & 7) & 1 == 1
        self._settle()
        at = bisect_left(self._noted, place)
        return at < len(self._noted) and self._noted[at] == place

    def add(self, key: bytes) -> None:
        """Note the place of a new record."""
        place = key[1] << 24 | key[2] << 16 | key[3] << 8 | key[4]
        if place == self._last:
            return  # The records of one partition key often come one after the other.
        self._last = place
        if self._leaves:
            self._leaves[place >> 19] |= 1 << (place >> 16 & 7)
            return
        self._noted.append(place)
        if len(self._noted) >= NOTED_MAX:
            self._settle()
            if len(self._noted) > KEPT_MAX:
                self._leaves = bytearray(LEAVES >> 3)
                for each in self._noted:
                    self._leaves[each >> 19] |= 1 << (each >> 16 & 7)
                self._noted = array("I")
                self._in_order = 0

    def _settle(self) -> None:
        """Put new places into the order."""
        noted, count = self._noted, self._in_order
        if len(noted) - count > FRESH_MAX:
            noted = self._noted = array("I", dict.fromkeys(sorted(noted)))
        elif len(noted) > count:
            fresh = noted[count:]
            del noted[count:]
            for place in fresh:
                at = bisect_left(noted, place)
                if at == len(noted) or noted[at] != place:
                    noted.insert(at, place)
        self._in_order = len(noted)

    def runs(self, first: int, gap: int, most: int) -> list[tuple[int, int]]:
        """Return the next places to read from ``first`` on, each run as its first one and the end.

        They have ``most`` of the places that are noted, or all that are left. Between two runs
        there are more than ``gap`` other places.
        """
        found: list[tuple[int, int]] = []
        start, end = -1, first
        if self._leaves:
            leaf = self._next_leaf(first >> LEAF_SHIFT)
            while leaf < LEAVES and most:
                place = max(first, leaf << LEAF_SHIFT)
                if start < 0:
                    start = place
                elif place - end > gap:
                    found.append((start, end))
                    start = place
                end = leaf + 1 << LEAF_SHIFT
                leaf = self._next_leaf(leaf + 1)
                most -= 1
        else:
            self._settle()
            at = bisect_left(self._noted, first)
            for place in self._noted[at : at + most]:
                if start < 0:
                    start = place
                elif place - end > gap:
                    found.append((start, end))
                    start = place
                end = place + 1
        if start >= 0:
            found.append((start, end))
        return found

    def _next_leaf(self, leaf: int) -> int:
        """Return the first leaf from this one on that is noted; ``LEAVES`` if there is none."""
        while leaf < LEAVES:
            bits = self._leaves[leaf >> 3] >> (leaf & 7)
            if bits:
                return leaf + (bits & -bits).bit_length() - 1
            leaf = (leaf | 7) + 1
        return LEAVES

    def clear(self, first: int, end: int) -> None:
        """Forget what is noted from one place to another, where no record was found.

        A leaf of which that is only a part stays.
        """
        self._last = -1
        if self._leaves:
            for leaf in range(first + (1 << LEAF_SHIFT) - 1 >> LEAF_SHIFT, end >> LEAF_SHIFT):
                self._leaves[leaf >> 3] &= ~(1 << (leaf & 7))
            return
        self._settle()
        del self._noted[bisect_left(self._noted, first) : bisect_left(self._noted, end)]
        self._in_order = len(self._noted)


def _swapped(noted: "array[int]") -> "array[int]":
    """Return places from or for the checkpoint, which has the lowest byte first."""
    if sys.byteorder != "little":
        noted.byteswap()
    return noted
