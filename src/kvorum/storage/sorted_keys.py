"""Keeps the keys of a dict in order.

Overlays and the memory engine are plain dicts, because a put must cost no more than a dict store.
Only scans and commits need sorted keys. The keys added since the last scan are at the end of the
dict: the next scan first puts them into place, and so does ``keep_up``, which the owner of the dict
calls after each turn, so that no scan has many to place.

Sorted keys stand in parts of a bounded length. So a new key moves few others, and a scan of a few
records costs the same beside a million others.
"""

from bisect import bisect_left, insort
from collections.abc import Iterator
from itertools import chain, islice
from typing import Final

PART_KEYS: Final = 512  # in one part, at first; one twice as long is cut in two
FRESH_MAX: Final = 64  # new keys that may wait for the next scan


class KeyOrder:
    """The keys of a dict in order. Anyone may add keys to the dict; removals go through here."""

    __slots__ = ("_count", "_ends", "_parts", "_records")

    def __init__(self, records: dict[bytes, bytes]) -> None:
        self._records = records
        self._count = 0  # keys in parts
        self._parts: list[list[bytes]] = []  # none is empty
        self._ends: list[bytes] = []  # the last key of each part

    def __iter__(self) -> Iterator[bytes]:
        """Iterate over all keys in order."""
        self._take_in()
        return chain.from_iterable(self._parts)

    def keep_up(self, most: int = FRESH_MAX) -> None:
        """Put the new keys into place if there are more than ``most``."""
        if len(self._records) - self._count > most:
            self._take_in()

    def _take_in(self) -> None:
        """Put the new keys into place."""
        fresh = len(self._records) - self._count
        if not fresh:
            return
        keys = list(islice(reversed(self._records), fresh))
        self._count += fresh
        if fresh > self._count >> 1:  # Then it costs less to sort all.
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

        With ``reverse`` they are the last ones, in descending order.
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
        """Remove these keys from the dict; keys that are not in it are ignored."""
        self._take_in()
        for key in keys:
            if self._records.pop(key, None) is not None:
                place = bisect_left(self._ends, key)
                first = bisect_left(self._parts[place], key)
                self._cut(place, first, first + 1)

    def remove_between(self, lo: bytes, hi: bytes) -> int:
        """Remove every key with ``lo <= key < hi`` from the dict; return how many there were."""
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
        """Remove keys from a part; return whether nothing is left of it."""
        part = self._parts[place]
        del part[first:last]
        self._count -= last - first
        if part:
            self._ends[place] = part[-1]
            return False
        del self._parts[place], self._ends[place]
        return True
