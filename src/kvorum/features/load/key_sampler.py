"""Estimates how many of a busy node's requests are for hot keys.

The CPU time cannot show this: in a cluster of three, writes to one key keep all nodes busy. So the
node looks at a few requests in each probe interval, and all other requests do no extra work.
"""

from collections import Counter, deque
from typing import Final, NamedTuple

from kvorum.features.load.busy_meter import WINDOW_US
from kvorum.protocol.shared_state import SharedState

# A sample ends with the event loop iteration in which it reaches this size. Part of an iteration
# would favor the connections that are read first, and its duration would be unknown.
SAMPLE_REQUESTS: Final = 32
HOT_DIVISOR: Final = 5  # A key is hot if it has a fifth of a node's requests.


class _Sample(NamedTuple):
    ended_at: int
    # The total rate, in requests per second.
    rate: int
    # The rates of the most frequent keys, by table name and key.
    key_rates: dict[tuple[str, bytes], int]


class KeySampler:
    """The samples of the same window as the ``BusyMeter``."""

    def __init__(self, shared: SharedState) -> None:
        self._shared = shared
        self._samples: deque[_Sample] = deque()
        self._counts: Counter[tuple[str, bytes]] = Counter()
        self._opened_at = self._first_at = self._last_at = 0

    def advance(self, is_wanted: bool) -> None:
        """End the current sample, and begin another if it is wanted."""
        now, observers = self._shared.env.now, self._shared.key_observers
        if self._observe in observers:
            self._end_sample(self._opened_at)
        while self._samples and self._samples[0].ended_at < now - WINDOW_US:
            self._samples.popleft()
        if is_wanted:
            self._opened_at = now
            observers.append(self._observe)

    def rates(self) -> tuple[int, int]:
        """Return the requests per second, in all and for hot keys."""
        total = sum(sample.rate for sample in self._samples)
        keys: Counter[tuple[str, bytes]] = Counter()
        for sample in self._samples:
            keys.update(sample.key_rates)
        # The pages of a listing have an empty key.
        hot = sum(rate for (_, key), rate in keys.items() if key and rate * HOT_DIVISOR >= total)
        count = max(len(self._samples), 1)
        return total // count, hot // count

    def _observe(self, table: str, key: bytes, is_write: bool) -> None:
        now = self._shared.env.now
        if not self._counts:
            self._first_at = now
        elif now > self._last_at and self._counts.total() >= SAMPLE_REQUESTS:
            self._end_sample(self._first_at)
            return
        self._last_at = now
        self._counts[table, key] += 1

    def _end_sample(self, began_at: int) -> None:
        now, counts = self._shared.env.now, self._counts
        took_us = max(now - began_at, 1)
        frequent = counts.most_common(HOT_DIVISOR)
        key_rates = {key: count * 1_000_000 // took_us for key, count in frequent}
        self._samples.append(_Sample(now, counts.total() * 1_000_000 // took_us, key_rates))
        counts.clear()
        self._shared.key_observers.remove(self._observe)
