"""Decides whether a failing change is bad, or whether its target is down. This module does no I/O.

A *suspect* is a change that has failed when it was delivered alone. A *probe* is a change of
another key, delivered alone to see whether the target works. A suspect gets a *strike* if it fails
directly after a successful probe. One outage causes no strike, whenever it begins or ends, because
a strike needs a success between two failures.

A flapping target can cause strikes. The scheduler therefore draws lots for whether the suspect or
the probe is sent next. A moment in which the target works is then as likely to clear a good suspect
as to go to the probe, so the chance of n strikes is at most 2 ** -n for any pattern of outages.
"""

import math
from dataclasses import dataclass
from typing import Final, Literal, NamedTuple, Self

from kvorum.triggers.event import RecordKey
from kvorum.triggers.targets.target import Unavailable
from kvorum.triggers.window import Entry

RETRY_FOR_SECONDS: Final = 900
CONCLUSIVE_STRIKES: Final = 20
# A quiet table has few changes to use as probes. Fewer strikes are therefore sufficient if no probe
# has failed between them, the suspect was tried often, and the target is not known to flap.
SUFFICIENT_STRIKES: Final = 3
SUFFICIENT_ATTEMPTS: Final = 10
FLAPPING_MEMORY_US: Final = 900_000_000
# The time that a change gets to recover from a brief problem, such as a locked row or a restart.
GRACE_US: Final = 10_000_000

OnFailure = Literal["dead-letter", "wait"]


class RetryPolicy(NamedTuple):
    """How long a failing change is retried without evidence that it is bad."""

    retry_for_us: float  # May be infinite.
    is_quick: bool = False  # Whether to give up after a few attempts, because somebody is waiting.
    # Whether a failing change holds back all others. Without probes it gets no strikes, so together
    # with an infinite ``retry_for_us`` it never becomes a dead letter.
    is_blocking: bool = False

    @classmethod
    def of(
        cls,
        retry_for_seconds: float | None,
        until_idle: bool,
        on_failure: OnFailure = "dead-letter",
    ) -> Self:
        if on_failure == "wait":
            return cls(math.inf, is_blocking=True)
        if retry_for_seconds is None:
            return cls(RETRY_FOR_SECONDS * 1_000_000, is_quick=until_idle)
        return cls(retry_for_seconds * 1_000_000)


@dataclass
class Suspect:
    """A failing change, and the evidence against it."""

    entry: Entry
    error: Exception
    first_failed_at: int
    last_failed_at: int
    attempts: int = 0
    attempts_since_failed_probe: int = 0
    strikes: int = 0
    strikes_in_a_row: int = 0


class Suspects:
    """The failing changes of a trigger. Each is the oldest unfinished change of its key."""

    def __init__(self, policy: RetryPolicy) -> None:
        self.by_key: dict[RecordKey, Suspect] = {}
        self._policy = policy
        self._sufficient_strikes = 1 if policy.is_quick else SUFFICIENT_STRIKES
        self._flapping_until = 0
        self._last_expired_at = 0

    def on_failure(self, entry: Entry, error: Exception, now: int, is_strike: bool) -> None:
        suspect = self.by_key.setdefault(entry.event.record_key, Suspect(entry, error, now, now))
        suspect.error, suspect.last_failed_at = error, now
        suspect.attempts += 1
        suspect.attempts_since_failed_probe += 1
        suspect.strikes += is_strike
        suspect.strikes_in_a_row += is_strike

    def on_probe_failed(self) -> None:
        for suspect in self.by_key.values():
            suspect.attempts_since_failed_probe = 0
            if suspect.strikes_in_a_row < self._sufficient_strikes:
                suspect.strikes_in_a_row = 0

    def on_recovered(self, suspect: Suspect, now: int) -> None:
        """Clear a suspect that has succeeded, and those that the same outage explains."""
        self.remove(suspect)
        if suspect.strikes:
            self._flapping_until = now + FLAPPING_MEMORY_US
        self.by_key = {key: other for key, other in self.by_key.items() if other.strikes}

    def on_given_up(self, suspect: Suspect, now: int) -> None:
        self.remove(suspect)
        if not self.is_bad(suspect):
            self._last_expired_at = now

    def remove(self, suspect: Suspect) -> None:
        del self.by_key[suspect.entry.event.record_key]

    def lacking_evidence(self) -> list[Suspect]:
        return [each for each in self.by_key.values() if each.strikes < CONCLUSIVE_STRIKES]

    def is_bad(self, suspect: Suspect) -> bool:
        return suspect.strikes >= CONCLUSIVE_STRIKES or (
            suspect.strikes_in_a_row >= self._sufficient_strikes
            and suspect.attempts_since_failed_probe >= SUFFICIENT_ATTEMPTS
            and suspect.first_failed_at >= self._flapping_until
        )

    def overdue(self, now: int) -> Suspect | None:
        """Return a suspect that becomes a dead letter if it still fails."""
        return next((each for each in self.by_key.values() if self._is_overdue(each, now)), None)

    def _is_overdue(self, suspect: Suspect, now: int) -> bool:
        since = suspect.first_failed_at
        if self.is_bad(suspect) and now - since >= GRACE_US:
            return True
        if not suspect.strikes:
            if isinstance(suspect.error, Unavailable) and len(self.by_key) > 1:
                return False  # Both the error and the other keys indicate an outage.
            # A long outage must not turn all of its probes into dead letters at once.
            since = max(since, self._last_expired_at)
        return now - since >= self._policy.retry_for_us
