"""Tracks the writes that this node streams to another region.

The writes themselves are sent by ``protocol/requests/cross_region_write.py``.
"""

from kvorum.base.durations import REGION_CONFIRMATION


class RegionStream:
    """Tracks the writes to one other region that are not confirmed yet or have failed."""

    def __init__(self) -> None:
        # The number of unconfirmed writes for each time of sending, oldest first.
        self._in_flight: dict[int, int] = {}
        self.missed = 0

    def begin(self, now: int) -> None:
        """Record that a write is being sent."""
        self._in_flight[now] = self._in_flight.get(now, 0) + 1

    def end(self, began_at: int, is_delivered: bool) -> None:
        """Record the outcome of a write, unless the write has already timed out."""
        count = self._in_flight.get(began_at, 0)
        if count == 0:
            return
        if count == 1:
            del self._in_flight[began_at]
        else:
            self._in_flight[began_at] = count - 1
        if not is_delivered:
            self.missed += 1

    def expire(self, now: int) -> None:
        """Count the writes whose confirmation has timed out as missed."""
        for began_at in list(self._in_flight):
            if now - began_at < REGION_CONFIRMATION.us:
                return
            self.missed += self._in_flight.pop(began_at)

    def in_flight_for(self, now: int) -> int:
        """Return the age of the oldest unconfirmed write in microseconds, or 0 if there is none."""
        return now - next(iter(self._in_flight), now)
