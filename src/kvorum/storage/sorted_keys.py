"""Maintains a sorted index of the keys of a dict.

Memtables and the memory engine are plain dicts, so that a put costs no more than a dict assignment.
Only scans and flushes need sorted keys. The keys that were added since the last scan are at the end
of the dict, and the next scan first inserts them into the index. The dict's owner also calls
``sort_new_keys`` after each event loop iteration, so that no scan has many keys to insert.

The sorted keys are stored in sublists ("parts") of bounded length. Inserting a key therefore moves
only a few others, and a short scan stays cheap even if there are a million keys.
"""

from bisect import bisect_left, insort
from collections.abc import Iterator
from itertools import chain, islice
from typing import Final

# The initial length of a part. A part is split when it reaches twice this length.
PART_KEYS: Final = 512
FRESH_MAX: Final = 64  # The number of new keys that may remain unsorted until the next scan.


class KeyOrder:
    """The sorted keys of a dict. Keys may be added directly, but must be removed via this class."""

    __slots__ = ("_count", "_ends", "_parts", "_records")

    def __init__(self, records: dict[bytes, bytes]) -> None:
        self._records = records
        self._count = 0  # The total number of keys in all parts.
        self._parts: list[list[bytes]] = []  # No part is ever empty.
        self._ends: list[bytes] = []  # The last key of each part.

    def __iter__(self) -> Iterator[bytes]:
        """Iterate over all keys in order."""
        self._take_in()
        return chain.from_iterable(self._parts)

    def keep_up(self, most: int = FRESH_MAX) -> None:
        """Insert the new keys into the index if there are more than ``unsorted_max`` of them."""
        if len(self._records) - self._count > most:
            self._take_in()

    def _take_in(self) -> None:
        """Insert all new keys into the index."""
        fresh = len(self._records) - self._count
        if not fresh:
            return
        keys = list(islice(reversed(self._records), fresh))
        self._count += fresh
        if fresh > self._count >> 1:  # With this many new keys, it is cheaper to sort everything.
            keys += chain.from_iterable(self._parts)
            keys.sort()
            self._parts = [keys[at : at + PART_KEYS] for at in range(0, len(keys), PART_KEYS)]
            self._ends = [part[-1] for part in self._parts]
            return
        parts, ends = self._parts, self._ends
        for key in keys:
            place = bisect_left(ends, key)
            if place == len(ends):
                place -= 1
                ends[place] = key
            part = parts[place]
            insort(part, key)
            if len(part) == 2 * PART_KEYS:
                parts.insert(place + 1, part[PART_KEYS:])
                del part[PART_KEYS:]
                ends.insert(place, part[-1])

    def between(self, lo: bytes, hi: bytes, limit: int, reverse: bool = False) -> list[bytes]:
        """Return up to ``limit`` keys with ``lo <= key < hi``, in order.

        With ``reverse``, return the last keys of the range in descending order.
        """
        self._take_in()
        if reverse:
            return self._last_between(lo, hi, limit)
        found: list[bytes] = []
        for place in range(bisect_left(self._ends, lo), len(self._parts)):
            part = self._parts[place]
            if part[0] >= hi or len(found) >= limit:
                break
            first = bisect_left(part, lo)
            last = bisect_left(part, hi, first)
            found += part[first : min(last, first + limit - len(found))]
        return found

    def _last_between(self, lo: bytes, hi: bytes, limit: int) -> list[bytes]:
        found: list[bytes] = []
        for place in range(min(bisect_left(self._ends, hi), len(self._parts) - 1), -1, -1):
            if self._ends[place] < lo or len(found) >= limit:
                break
            part = self._parts[place]
            first = bisect_left(part, lo)
            last = bisect_left(part, hi, first)
            found += part[max(first, last - limit + len(found)) : last][::-1]
        return found

    def remove(self, keys: list[bytes]) -> None:
        """Remove these keys from the dict, ignoring any that it does not contain."""
        self._take_in()
        for key in keys:
            if self._records.pop(key, None) is not None:
                place = bisect_left(self._ends, key)
                first = bisect_left(self._parts[place], key)
                self._cut(place, first, first + 1)

    def remove_between(self, lo: bytes, hi: bytes) -> int:
        """Remove every key with ``lo <= key < hi`` from the dict, and return their number."""
        self._take_in()
        before = self._count
        place = bisect_left(self._ends, lo)
        while place < len(self._parts) and self._parts[place][0] < hi:
            part = self._parts[place]
            first = bisect_left(part, lo)
            last = bisect_left(part, hi, first)
            for key in part[first:last]:
                del self._records[key]
            if not self._cut(place, first, last):
                place += 1
        return before - self._count

    def _cut(self, place: int, first: int, last: int) -> bool:
        """Remove a slice of keys from a part. Return True if the now empty part was removed."""
        part = self._parts[place]
        del part[first:last]
        self._count -= last - first
        if part:
            self._ends[place] = part[-1]
            return False
        del self._parts[place], self._ends[place]
        return True
