"""Estimates how long a peer takes to answer: mean, 95th percentile, and adaptive timeout.

All times are microseconds. Mean and mean deviation are estimated as for TCP's retransmission timer
(Jacobson, SIGCOMM 1988; RFC 6298), from the first answer on. The 95th percentile rises by 19 steps
for a slower answer and falls by one for a faster one, so it settles where one answer in twenty is
slower. One sample is one batch; for the percentile it counts as often as it has requests.
"""

from typing import Final

FIRST_GUESS: Final = 20_000
TIMEOUT_MIN: Final = 50_000
TIMEOUT_MAX: Final = 1_000_000
HEDGE_MIN: Final = 2_000
WEIGHT_MAX: Final = 64  # of one batch
HELD_UP_MIN: Final = TIMEOUT_MIN // 2  # an answer so much later than usual may have been held up


class Latency:
    """The latency of one peer."""

    __slots__ = ("deviation", "is_guess", "mean", "p95")

    def __init__(self) -> None:
        self.is_guess = True  # no answer has come yet
        self.mean = FIRST_GUESS
        self.deviation = FIRST_GUESS // 2
        self.p95 = FIRST_GUESS * 2

    def observe(self, elapsed: int, requests: int = 1) -> bool:
        """Add the latency of one batch; return whether it has exceeded the timeout.

        What was held up by a cut or a pause says nothing about the next batch. So one answer at
        most doubles the timeout, and a peer that stays slow is still believed after a few.
        """
        error = elapsed - self.mean
        if self.is_guess:
            self.is_guess = False
            if error < 0:
                self.mean = elapsed
                self.deviation = elapsed >> 1
                return False
        late = False
        if error > HELD_UP_MIN:
            timeout = self.timeout
            late = elapsed > timeout
            error = min(error, timeout >> 1)
        self.mean += error >> 3
        self.deviation += ((error if error >= 0 else -error) - self.deviation) >> 2
        step = (self.p95 >> 8) + 1
        weight = requests if requests < WEIGHT_MAX else WEIGHT_MAX
        if elapsed > self.p95:
            step *= 19
            self.p95 += max(step, min(step * weight, elapsed - self.p95))
        else:
            self.p95 -= max(step, min(step * weight, self.p95 - elapsed))
        return late

    @property
    def timeout(self) -> int:
        """The adaptive timeout: a peer that takes longer counts as silent."""
        wanted = self.mean + 8 * self.deviation
        return min(max(wanted, TIMEOUT_MIN), TIMEOUT_MAX)

    @property
    def hedge_after(self) -> int:
        """For how long a get waits before it asks one more replica."""
        return min(max(self.p95, HEDGE_MIN), self.timeout)
