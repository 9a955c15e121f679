"""The hybrid logical clock: timestamps that follow the wall clock but never go backward.

A timestamp is a single integer, in microseconds since the Unix epoch, computed as
``max(wall, last + 1)``. Timestamps order the writes of last-write-wins tables and the versions of
table settings. They are never used to determine causality. (Kulkarni et al., "Logical physical
clocks", 2014, with the physical and logical parts folded into one number.)

**The lease.** A node issues timestamps only below a *lease*, an upper bound that is synced to disk
before it is used. If the wall clock is far behind after a crash, the clock begins above that lease.
Otherwise it follows the wall clock again (``floor_after_crash``).

A clock that is ahead of the wall clock advances by only one per tick, so a short lease is enough.
If every lease had the full span, a node that crashed several times in a row would get further
ahead each time.

If the wall clock was temporarily hours ahead, the lease is that far ahead too. The lease is then
lowered again, provided that no such timestamp was issued. Otherwise the node would use those future
timestamps after its next crash.

This module reads no clock. Callers pass in the wall clock time.
"""

from collections.abc import Sequence
from typing import Final

# The lease is an upper bound on timestamps that is saved on disk. It extends this far beyond the
# wall clock, which is much longer than a disk sync takes.
LEASE_SPAN_US: Final = 10_000_000
# If the hybrid clock is far ahead of the wall clock, the lease (the saved upper bound on
# timestamps) is extended in small steps. Each step is the normal lease span divided by this number.
STEPS: Final = 100


class HybridClock:
    """The hybrid clock of one node, for the lifetime of its process.

    Invariant: every ``tick`` returns a higher timestamp than all earlier ones.
    """

    __slots__ = ("last", "lease", "lease_span", "max_clock_skew")

    def __init__(self, floor: int, max_clock_skew: int, lease_span: int = LEASE_SPAN_US) -> None:
        """Create a clock whose timestamps are all higher than ``floor``.

        After a clean shutdown, ``floor`` is the last timestamp that was issued. After a crash, it
        is the result of ``floor_after_crash``.
        """
        self.last = floor
        # The upper bound on timestamps. It starts at ``floor``, so the clock cannot issue a
        # timestamp until a higher bound has been saved on disk.
        self.lease = floor
        self.lease_span = lease_span
        self.max_clock_skew = max_clock_skew

    def tick(self, wall: int) -> int:
        """Return a new timestamp for an event that happens now."""
        clock = self.last + 1
        if wall > clock:
            clock = wall
        self.last = clock
        return clock

    def tick_above(self, wall: int, floor: int) -> int:
        """Return a new timestamp that is higher than ``floor``.

        ``floor`` is the timestamp of a client's context or of the local record.
        """
        if floor > self.last:
            self.last = floor
        return self.tick(wall)

    def is_ahead(self, clock: int, wall: int) -> bool:
        """Return whether a received timestamp is too far in the future to be accepted."""
        return clock > wall + self.max_clock_skew

    def needs_lease(self, wall: int) -> int:
        """Return a new upper bound on timestamps (lease) to save, or 0 if no change is needed.

        A lease is renewed when half of it is used up, and lowered when it is needlessly far ahead.
        """
        span = self.lease_span
        step = span // STEPS
        unused = self.lease > wall + 2 * span and self.last <= wall + span
        if self.lease - wall > span // 2 and self.lease - self.last > step // 2 and not unused:
            return 0
        return max(wall + span, self.last + step)

    def lower_lease(self, lease: int) -> None:
        """Lower the upper bound on timestamps to ``lease``. Call this before saving
        the new bound.
        """
        if lease < self.lease:
            self.lease = lease

    def extend_lease(self, lease: int) -> None:
        """Allow timestamps up to ``lease``. Call this after the new bound has been
        synced to disk.
        """
        if lease > self.lease:
            self.lease = lease


def floor_after_crash(lease: int, wall: int, max_clock_skew: int) -> int:
    """Return the timestamp above which a clock starts, given the lease that it had saved.

    The lease is up to a span ahead of the true time. Starting there would let this node's writes
    win against later writes of other nodes, so the clock starts at the time of the lease's renewal.
    A write still gets a higher timestamp than the record and the context that it replaces.

    That fails if the wall clock is so far behind that the node would refuse the timestamps of its
    own records. The clock then starts above all of them.
    """
    renewed_at = max(lease - LEASE_SPAN_US, 0)
    return lease if renewed_at > wall + max_clock_skew else renewed_at


def median_offset(offsets: Sequence[int]) -> int:
    """Return how far the median of the peers' clocks is ahead of this node's clock.

    With an even number of peers the median is an interval, and the point in it that is nearest to
    this node's clock is used. Without peers the result is 0.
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
    """Return whether this node's clock is too skewed to order writes or to decide on expiry."""
    return abs(median_offset(offsets)) > max_clock_skew
