"""The hybrid clock: times that follow the wall clock where they can and never go backwards.

One integer, microseconds since the Unix epoch: ``max(wall, last + 1)``. It orders the writes
of last-write-wins tables and the versions of table settings; causality is never judged by it.
(Kulkarni et al., "Logical physical clocks", 2014, with both parts folded into one number.)

**The lease.** A write after a crash must not get an earlier time than one that was acknowledged
before it. So a node issues only times below a *lease*, an upper bound that is on disk before it is
used, and starts above the last lease that it finds there.

After such a start the clock is ahead of the wall clock and advances by one per tick, so a short
lease is enough. If every lease were a full span, a node that crashes several times in a row would
soon be so far ahead that others refuse its writes.

If the wall clock was hours ahead for a while, the lease is, too. It is taken back if no time up
there was issued; otherwise this node would write at those times after its next crash.

This module reads no clock: callers pass the wall clock in.
"""

from collections.abc import Sequence
from typing import Final

LEASE_SPAN: Final = 10_000_000  # how far ahead a lease reaches; far more than a sync takes
STEPS: Final = 100  # in a span; a lease ahead of the wall clock reaches one further


class HybridClock:
    """One node's hybrid clock, from start to stop.

    Invariant: every ``tick`` is higher than each earlier one.
    """

    __slots__ = ("last", "lease", "lease_span", "max_clock_skew")

    def __init__(self, floor: int, max_clock_skew: int, lease_span: int = LEASE_SPAN) -> None:
        """Start above ``floor``: the lease on disk, or the last time before a clean stop."""
        self.last = floor
        self.lease = floor  # nothing may be issued until a new lease is on disk
        self.lease_span = lease_span
        self.max_clock_skew = max_clock_skew

    def tick(self, wall: int) -> int:
        """Return a new clock for an event that happens now."""
        clock = self.last + 1
        if wall > clock:
            clock = wall
        self.last = clock
        return clock

    def tick_above(self, wall: int, floor: int) -> int:
        """Return a new clock that is also above ``floor``: a context's, or the own record's."""
        if floor > self.last:
            self.last = floor
        return self.tick(wall)

    def is_ahead(self, clock: int, wall: int) -> bool:
        """Return whether a clock from outside is too far in the future to be accepted."""
        return clock > wall + self.max_clock_skew

    def needs_lease(self, wall: int) -> int:
        """Return the next lease to write; 0 while more than half of the present one is left."""
        span = self.lease_span
        step = span // STEPS
        unused = self.lease > wall + 2 * span and self.last <= wall + span
        if self.lease - wall > span // 2 and self.lease - self.last > step // 2 and not unused:
            return 0
        return max(wall + span, self.last + step)

    def take_back(self, lease: int) -> None:
        """Lower the lease to ``lease``, which is about to replace a higher one on disk."""
        if lease < self.lease:
            self.lease = lease

    def extend_lease(self, lease: int) -> None:
        """Note that ``lease`` is on disk now."""
        if lease > self.lease:
            self.lease = lease


def median_offset(offsets: Sequence[int]) -> int:
    """Return how far the median of the peers' clocks is ahead of this node's clock.

    With an even number of peers the median is an interval; its point nearest to this node's clock
    counts. Without peers the result is 0.
    """
    if not offsets:
        return 0
    ordered = sorted(offsets)
    low = ordered[(len(ordered) - 1) // 2]
    high = ordered[len(ordered) // 2]
    if low > 0:
        return low
    if high < 0:
        return high
    return 0


def is_skewed(offsets: Sequence[int], max_clock_skew: int) -> bool:
    """Return whether this node's clock is too far off to resolve writes or to judge expiry."""
    return abs(median_offset(offsets)) > max_clock_skew
