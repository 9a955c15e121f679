"""Spaces out requests, so that they consume only a share of a table's capacity."""

import time
from collections.abc import Callable
from threading import Lock
from typing import Any, Final, Literal

# The warm throughput of a new on-demand table in AWS, in units per second.
ON_DEMAND_UNITS: Final = {"Read": 12_000, "Write": 4000}
SLOWEST: Final = 1 / 64  # Throttling never reduces the rate below this fraction.
# The rate doubles again after each period of this length without throttling.
RECOVERY_SECONDS: Final = 10.0
# Requests that are throttled within this time of each other were sent at the same rate.
THROTTLING_SECONDS: Final = 1.0


def capacity_of(description: dict[str, Any], kind: Literal["Read", "Write"]) -> float:
    """Return the units per second that a table can serve without throttling."""
    if provisioned := description.get("ProvisionedThroughput", {}).get(f"{kind}CapacityUnits"):
        return float(provisioned)
    warm = description.get("WarmThroughput", {}).get(f"{kind}UnitsPerSecond")
    units = warm or ON_DEMAND_UNITS[kind]
    maximum = description.get("OnDemandThroughput", {}).get(f"Max{kind}RequestUnits", -1)
    return float(min(units, maximum) if maximum > 0 else units)


class Pacer:
    """Limits the capacity units per second of all threads together.

    The cost of a request is known only from its response. A request therefore pays an estimate in
    advance, and the difference afterwards. Unused time is not saved up, so the table's burst
    capacity stays with the application.
    """

    def __init__(
        self,
        units_per_second: float,
        pause: Callable[[float], None],
        now: Callable[[], float] = time.monotonic,
    ) -> None:
        self.ceiling = units_per_second
        self._pause = pause
        self._now = now
        self._turn = Lock()  # Held while waiting, so that threads proceed one at a time.
        self._mutex = Lock()
        self._next_at = now()
        self._fraction = 1.0  # Of the ceiling, as of the last throttling.
        self._throttled_at = now() - THROTTLING_SECONDS

    @property
    def rate(self) -> float:
        """The units per second that may be consumed now."""
        doublings = min((self._now() - self._throttled_at) // RECOVERY_SECONDS, 1 / SLOWEST)
        return self.ceiling * min(1.0, self._fraction * 2**doublings)

    def wait(self, units: float) -> None:
        """Wait until earlier requests are paid for, and charge the estimate for the next one."""
        with self._turn:
            while (seconds := self._next_at - self._now()) > 0:
                self._pause(min(seconds, 1.0))  # A refund may shorten the wait.
            with self._mutex:
                self._next_at = max(self._next_at, self._now()) + units / self.rate

    def charge(self, units: float) -> None:
        """Correct an estimate by this many units, which may be negative."""
        with self._mutex:
            start = max(self._next_at, self._now()) if units > 0 else self._next_at
            self._next_at = start + units / self.rate

    def slow_down(self) -> bool:
        """Halve the rate after throttling. Return whether it was at its ceiling before."""
        with self._mutex:
            if self._now() - self._throttled_at < THROTTLING_SECONDS:
                return False
            fraction = self.rate / self.ceiling
            self._fraction, self._throttled_at = max(fraction / 2, SLOWEST), self._now()
            return fraction == 1
