"""The keys of the records that expire next, so that they can be found without a scan.

The queue has a limited size. When it is full, it keeps the earliest keys and returns the others to
its caller, which schedules a scan for them (``record_store.py``).
"""

from bisect import bisect_left, insort
from typing import Final

BYTES_MAX: Final = 24 << 20  # Enough for about 100,000 keys.
ENTRY_OVERHEAD_BYTES: Final = 160  # The memory for one key, apart from two copies of the key.
TIME_BYTES: Final = 8


class ExpiryQueue:
    """Engine keys, ordered by the wall time at which their records must be examined."""

    __slots__ = ("_bytes", "_entries", "_times", "bytes_max")

    def __init__(self) -> None:
        # Each entry is a big-endian time followed by a key. Unlike tuples, bytes add no objects
        # that the garbage collector tracks.
        self._entries: list[bytes] = []
        self._times: dict[bytes, int] = {}
        self._bytes = 0
        self.bytes_max = BYTES_MAX

    def add(self, key: bytes, at: int) -> None:
        """Queue a key, unless it is already queued for the same or an earlier time.

        A record whose expiry is extended many times is thus examined once for each time to live.
        """
        known = self._times.get(key, -1)
        if known < 0:
            self._bytes += _size(key)
        elif known <= at:
            return
        else:
            del self._entries[bisect_left(self._entries, _entry(known, key))]
        self._times[key] = at
        entry = _entry(at, key)
        if self._entries and entry < self._entries[-1]:
            insort(self._entries, entry)
        else:
            self._entries.append(entry)

    @property
    def is_overfull(self) -> bool:
        return self._bytes > self.bytes_max

    def pop_latest(self) -> tuple[bytes, int]:
        """Remove the key with the latest time, and return it with that time."""
        key = self._entries.pop()[TIME_BYTES:]
        self._bytes -= _size(key)
        return key, self._times.pop(key)

    def due(self, by: int, most: int) -> list[bytes]:
        """Return up to ``most`` of the earliest keys whose time is not later than ``by``."""
        keys = [entry[TIME_BYTES:] for entry in self._entries[:most]]
        return [key for key in keys if self._times[key] <= by]

    def remove_earliest(self, count: int) -> None:
        for entry in self._entries[:count]:
            key = entry[TIME_BYTES:]
            self._bytes -= _size(key)
            del self._times[key]
        del self._entries[:count]

    def items(self) -> list[tuple[bytes, int]]:
        """Return all keys with their times, earliest first."""
        return [(entry[TIME_BYTES:], self._times[entry[TIME_BYTES:]]) for entry in self._entries]


def _entry(at: int, key: bytes) -> bytes:
    return at.to_bytes(TIME_BYTES, "big") + key


def _size(key: bytes) -> int:
    return ENTRY_OVERHEAD_BYTES + 2 * len(key)
