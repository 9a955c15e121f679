"""An allowance that is used up and refills with time."""


class TokenBucket:
    """A token bucket that starts full, and that can go into debt."""

    def __init__(self) -> None:
        self._used = 0.0
        self._updated_at = 0

    def available(self, now: int, per_second: float, capacity: float) -> float:
        """Return the number of tokens at the time ``now``, in microseconds."""
        refilled = (now - self._updated_at) * per_second / 1_000_000
        self._used, self._updated_at = max(0.0, self._used - refilled), now
        return capacity - self._used

    def take(self, tokens: float) -> None:
        self._used += tokens
