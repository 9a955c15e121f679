"""Measures the share of its time that a node spends on requests."""

from collections import deque
from typing import Final

from kvorum.features.load.sizing import FULL

WINDOW_US: Final = 30_000_000


class BusyMeter:
    """Turns periodic readings of the CPU time into a mean over the last ``WINDOW_US``."""

    def __init__(self, now: int) -> None:
        self._readings: deque[tuple[int, int]] = deque()
        self._disturbed_at = now

    def record(self, now: int, used_us: int) -> None:
        """Add a reading of the total CPU time that the node has used for requests."""
        readings = self._readings
        readings.append((now, used_us))
        while len(readings) > 1 and readings[1][0] <= now - WINDOW_US:
            readings.popleft()

    def disturb(self, now: int) -> None:
        """Note that the readings so far include a transfer of data, or other partitions."""
        self._disturbed_at = now

    @property
    def is_steady(self) -> bool:
        """Whether a whole window has been measured since the last disturbance."""
        readings = self._readings
        return bool(readings) and (
            self._disturbed_at <= readings[0][0] <= readings[-1][0] - WINDOW_US
        )

    @property
    def busy(self) -> int:
        """The busy share in thousandths. The time before the first reading counts as idle."""
        if not self._readings:
            return 0
        (began, used_before), (ended, used) = self._readings[0], self._readings[-1]
        return max(FULL * (used - used_before) // max(ended - began, WINDOW_US), 0)
