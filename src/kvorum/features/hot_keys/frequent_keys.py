"""Counts the most frequent keys of a stream of requests in bounded memory.

This is the Misra-Gries algorithm with evictions in batches. When all counters are in use, those up
to the median are evicted, and the median becomes the upper bound for every key without a counter.
A key that keeps its counter from the start is counted exactly. Raising the bound by one takes a
request for each of half the counters, so after N requests no error exceeds 2 N / capacity.
"""

from typing import Final

from xxhash import xxh3_64_digest

from kvorum.wire.messages.hot_keys import KEY_PREFIX_BYTES, KeyCount

CAPACITY: Final = 1024


class FrequentKeys:
    """The counters of at most ``capacity`` keys."""

    def __init__(self, capacity: int = CAPACITY) -> None:
        self._capacity = capacity
        self._counts: dict[tuple[str, bytes], KeyCount] = {}
        self._evicted_max = 0  # No key without a counter has had more requests than this.

    def add(self, table: str, key: bytes, is_write: bool) -> None:
        if len(key) > KEY_PREFIX_BYTES:
            key = key[:KEY_PREFIX_BYTES] + xxh3_64_digest(key)
        count = self._counts.get((table, key))
        if count is None:
            if len(self._counts) >= self._capacity:
                self._evict()
            count = self._counts[table, key] = KeyCount(table, key, 0, 0, self._evicted_max)
        if is_write:
            count.writes += 1
        else:
            count.reads += 1

    def _evict(self) -> None:
        median = sorted(map(_upper_bound, self._counts.values()))[len(self._counts) // 2]
        self._counts = {
            name: count for name, count in self._counts.items() if _upper_bound(count) > median
        }
        self._evicted_max = median

    def busiest(self, limit: int) -> tuple[list[KeyCount], int]:
        """Return up to ``limit`` keys, and an upper bound on the requests for any other key."""
        ranked = sorted(self._counts.values(), key=_upper_bound, reverse=True)
        others_max = _upper_bound(ranked[limit]) if len(ranked) > limit else self._evicted_max
        return ranked[:limit], others_max


def _upper_bound(count: KeyCount) -> int:
    return count.reads + count.writes + count.error
