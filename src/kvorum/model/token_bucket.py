"""The token bucket that limits a rate, for users' rate limits and for budgets of internal work."""

from typing import Final

# Tokens are counted in millionths, so that a rate per second adds a whole number each microsecond.
SCALE: Final = 1_000_000


class TokenBucket:
    """A bucket that starts full, and that goes into debt if more is taken than it holds.

    The bucket earns ``per_second`` tokens each second, and holds at most ``burst`` tokens. Both are
    arguments of each check, because limits can change while a node runs. Times are in microseconds.
    """

    __slots__ = ("_balance", "_refilled_at", "burst")

    def __init__(self) -> None:
        # The burst of the latest check, or -1 before the first check.
        self.burst = -1
        self._balance = 0
        self._refilled_at = 0

    def available(self, now: int, per_second: int, burst: int) -> int:
        """Return the number of whole tokens in the bucket. It is negative during a debt."""
        earned = burst * SCALE if self.burst < 0 else (now - self._refilled_at) * per_second
        self._balance = min(self._balance + earned, burst * SCALE)
        self._refilled_at, self.burst = now, burst
        return self._balance // SCALE

    def wait_us(self, now: int, per_second: int, burst: int, tokens: int = 0) -> int:
        """Return the time until the bucket holds ``tokens``, or by default any part of a token."""
        self.available(now, per_second, burst)
        missing = max(tokens * SCALE, 1) - self._balance
        return 0 if missing <= 0 else missing // per_second + 1

    def take(self, tokens: int, divisor: int = 1) -> None:
        """Take ``tokens / divisor`` tokens, whether or not they are available."""
        self._balance -= tokens * SCALE // divisor
