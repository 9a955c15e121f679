"""Calls as their callers saw them, and the periods in which faults were injected."""

from collections import Counter
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import NamedTuple

NEVER = 1 << 62
SECOND = 1_000_000
# A cluster must have recovered this long after the end of a fault, or the start of a move.
RECOVERY_US = 15 * SECOND
# With r + w <= n, "the get can miss the put for a short time, usually milliseconds".
REPLICATION_US = SECOND
# The command line shows times only in milliseconds.
PRECISION_US = 1_000


class Excuse(Enum):
    """The labels of the entries of ``kvorum.simulator.exemptions`` that the model uses."""

    STALE_READ = "stale_read"
    DUPLICATE_SIBLING = "duplicate_sibling"
    CONCURRENT_DROP = "concurrent_drop"


class Mismatch(AssertionError):
    """A result that the manual does not allow. The text begins with a checker and a colon."""


class LockMismatch(Mismatch):
    """A wrong result of a lock, which does not depend on the table of its step."""


class Outcome(Enum):
    OK = auto()
    REFUSED = auto()
    # This includes a call that has not returned yet.
    UNKNOWN = auto()


class FaultPeriods:
    """The periods from the start of each fault until the cluster must have recovered from it."""

    def __init__(self, faults=()):
        """``faults`` are pairs of a start and an end."""
        self._periods = sorted((start, end + RECOVERY_US) for start, end in faults)
        # By label: how often only a fault could explain a result.
        self.exemptions = Counter()

    def is_healthy(self, since, until):
        return not any(start <= until and since < end for start, end in self._periods)

    def longest_disturbance(self, since, until):
        """Return for how long at a stretch the cluster may have been unhealthy in a period."""
        starts = [max(start, since) for start, _ in self._periods if start <= until]
        return max((min(self.healthy_at(start), until) - start for start in starts), default=0)

    def healthy_at(self, time):
        """Return the first time, not before ``time``, at which the cluster must be healthy."""
        for start, end in self._periods:
            if start <= time < end:
                time = end
        return time


@dataclass(eq=False)
class Call:
    """One call, or one item of a bulk call."""

    began: int
    ended: int = NEVER
    outcome: Outcome = Outcome.UNKNOWN
    # Whether the cluster was healthy throughout the call.
    is_healthy: bool = False
    # Whether the call must see every write that was visible when it began.
    is_reliable: bool = False
    # The time after which the call's write cannot begin to take effect.
    over_at: int = NEVER
    # The time from which reliable calls see the write, if it was applied at all.
    visible_at: int = NEVER
    # In an atomic table: the response's ``index``, which increases with each write of the key.
    index: int = 0
    # The writes that the same client has sent just before this one, without waiting for them.
    follows: list["Call"] = field(default_factory=list)
    # The writes whose context was passed as ``after=``.
    after: list["Call"] = field(default_factory=list)
    # Where to count the exemptions that the call's result needs. It is set when the call ends.
    exemptions: Counter[str] | None = field(default=None, repr=False)

    def end(self, now, outcome, faults, has_quorum=True):
        """Record the result. ``has_quorum`` says whether the table has r + w > n."""
        self.ended, self.outcome, self.exemptions = now, outcome, faults.exemptions
        self.is_healthy = self.is_reliable = faults.is_healthy(self.began, now)
        self.over_at = faults.healthy_at(now) if outcome is Outcome.UNKNOWN else now
        self.visible_at = faults.healthy_at(now) + (0 if has_quorum else REPLICATION_US)

    @property
    def is_ok(self):
        return self.outcome is Outcome.OK

    def use(self, excuse):
        if self.exemptions is not None:
            self.exemptions[excuse.value] += 1

    def keeps_order_after(self, other):
        """Return whether the calls were sent together, and must be applied in that order.

        The order can change if one of them has an unknown outcome.
        """
        return other in self.follows and self.outcome is other.outcome is Outcome.OK

    def sees(self, other):
        """Return whether this call must see the write of another call, if that was applied."""
        if other in self.after or self.keeps_order_after(other):
            return True
        return self.is_reliable and other.visible_at <= self.began

    def may_see(self, other):
        is_possible = other.outcome is not Outcome.REFUSED and other.began <= self.over_at
        return is_possible and not other.keeps_order_after(self)


class Expiry(NamedTuple):
    """The bounds of an expiry time. ``NEVER`` stands for no expiry."""

    earliest: int
    latest: int

    @classmethod
    def after(cls, call, lifetimes):
        """Return the expiry that a call sets with one of these lifetimes. 0 means none."""
        lifetimes = [lifetime or NEVER for lifetime in lifetimes]
        return cls(
            min(call.began + min(lifetimes), NEVER), min(call.over_at + max(lifetimes), NEVER)
        )

    def either(self, other):
        return Expiry(min(self.earliest, other.earliest), max(self.latest, other.latest))

    def later(self, other):
        return Expiry(max(self.earliest, other.earliest), max(self.latest, other.latest))

    def allows(self, time):
        return self.earliest - PRECISION_US <= time <= self.latest


PERMANENT = Expiry(NEVER, NEVER)
