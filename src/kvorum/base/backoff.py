"""The pauses between retries, for nodes, the client and the tools.

This module neither sleeps nor reads a clock, so it serves blocking, asyncio and simulated callers.
"""

from collections.abc import Callable
from typing import Final

from kvorum.errors import Throttled

# The default pauses of the client and the tools. The longest is short, because a user is waiting.
FIRST_PAUSE_US: Final = 100_000
LONGEST_PAUSE_US: Final = 1_000_000


def doubled_pause_us(first_us: int, longest_us: int, doublings: int) -> int:
    """Return a pause of an exponential backoff, for a caller that counts its failures anyway."""
    return min(first_us << min(doublings, longest_us.bit_length()), longest_us)


class Backoff:
    """Pauses that double after each failure, and that honor the wait of a ``Throttled`` error."""

    def __init__(
        self,
        first_us: int = FIRST_PAUSE_US,
        longest_us: int = LONGEST_PAUSE_US,
        random_below: Callable[[int], int] | None = None,
    ) -> None:
        """With ``random_below``, each pause is shortened by up to half at random, so that clients
        that have failed together do not retry together.
        """
        self._first_us = first_us
        self._longest_us = longest_us
        self._random_below = random_below
        self._pause_us = 0

    @property
    def is_retrying(self) -> bool:
        """Whether a pause was requested since the last reset. This helps to log an outage once."""
        return self._pause_us > 0

    @property
    def is_at_limit(self) -> bool:
        """Whether the next pause will be the longest one."""
        return (2 * self._pause_us or self._first_us) >= self._longest_us

    def next_pause_us(self, *errors: BaseException, at_most_us: int | None = None) -> int:
        """Count a failed attempt, and return the pause before the next one.

        ``errors`` are the errors of the attempt. A rate limit among them can extend the pause
        beyond ``longest_us``, but not beyond ``at_most_us``, the time until the caller's deadline.
        """
        pause = self._pause_us = min(2 * self._pause_us or self._first_us, self._longest_us)
        if self._random_below is not None:
            pause = pause // 2 + self._random_below(pause // 2)
        for error in errors:
            if isinstance(error, Throttled):
                pause = max(pause, error.wait_ms * 1000)
        return pause if at_most_us is None else max(0, min(pause, at_most_us))

    def next_pause_seconds(self, *errors: BaseException) -> float:
        """Like ``next_pause_us``, in the unit of ``time.sleep``."""
        return self.next_pause_us(*errors) / 1_000_000

    def reset(self) -> bool:
        """Count a success, and return whether it has ended a series of failures."""
        was_retrying, self._pause_us = self.is_retrying, 0
        return was_retrying
