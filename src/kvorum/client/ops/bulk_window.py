"""Adapts the number of requests that each of a client's bulk calls has in flight.

The window halves when a node sheds a request or reports that other clients are waiting, and doubles
again when that has stopped. A client that has the cluster to itself keeps its full window. The
calls of a client share this state, because many programs load their data in a series of calls.
"""

from typing import Final

SIZE_MIN: Final = 24
GROW_AFTER_US: Final = 100_000
DOUBLINGS_MAX: Final = 10  # After this many, the last congestion is forgotten.
# On a slow network or disk, a small window would leave the nodes idle. The window therefore keeps
# one request for each this many microseconds of the shortest round trip.
ROUND_TRIP_US_PER_REQUEST: Final = 100


class BulkWindow:
    """The limit that congestion has put on the windows of one client's bulk calls."""

    def __init__(self) -> None:
        self._limit = 0  # The limit as of ``_congested_at``, or 0 if there is none.
        self._congested_at = 0
        self._shrunk_at = 0
        self._round_trip_us = 0

    def size(self, wanted: int, now: int) -> int:
        """Return the window of a call that would like to have ``wanted`` requests in flight."""
        limit, doublings = self._limit, max(now - self._congested_at, 0) // GROW_AFTER_US
        if not limit or doublings > DOUBLINGS_MAX:
            return wanted
        return min(limit << doublings, wanted)

    def on_congestion(self, wanted: int, sent_at: int, now: int) -> None:
        """Shrink the window, because a request that has just finished met congestion."""
        size = self.size(wanted, now)
        is_new = not self._limit or now - self._congested_at > DOUBLINGS_MAX * GROW_AFTER_US
        self._round_trip_us = now - sent_at if is_new else min(self._round_trip_us, now - sent_at)
        # A request from before the last reduction says nothing about the current size.
        if sent_at >= self._shrunk_at:
            floor = min(self._round_trip_us // ROUND_TRIP_US_PER_REQUEST, wanted // 2)
            size = max(size // 2, floor, SIZE_MIN)
            self._shrunk_at = now
        self._limit, self._congested_at = size, now
