"""Measures how fast a node that is catching up receives records, for estimates in its status."""

from collections import deque
from typing import Final

# The rate is the mean over this time, which is long enough to span the pauses for flushes.
WINDOW_US: Final = 20_000_000


class TransferRate:
    """Turns periodic readings of the number of received records into a recent rate."""

    def __init__(self) -> None:
        self._readings: deque[tuple[int, int]] = deque()

    def record(self, now: int, received: int, is_catching_up: bool) -> None:
        """Add a reading. The time before the current catch-up does not count."""
        readings = self._readings
        if not is_catching_up:
            readings.clear()
            return
        readings.append((now, received))
        while readings[0][0] < now - WINDOW_US:
            readings.popleft()

    @property
    def per_second(self) -> int:
        """The records per second, rounded up, or -1 if there are too few readings."""
        if len(self._readings) < 3:
            return -1
        (began, before), (ended, received) = self._readings[0], self._readings[-1]
        return -((before - received) * 1_000_000 // (ended - began))
