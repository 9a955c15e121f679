"""Chooses what a trigger sends next: a batch, a failing change, or a probe.

A failed batch is halved until the failing change is alone. That change becomes a suspect, and holds
back only the later changes of its own key, unless the retry policy is blocking. ``suspects.py``
explains the terms and the evidence.
"""

from collections.abc import Sequence
from typing import Final

from kvorum.triggers.delivery import QUICK_ATTEMPTS, Delivery, new_backoff
from kvorum.triggers.log import logger
from kvorum.triggers.pacing import Pacing
from kvorum.triggers.suspects import CONCLUSIVE_STRIKES, GRACE_US, RetryPolicy, Suspect, Suspects
from kvorum.triggers.targets.target import PartialFailure, Unavailable, text_of
from kvorum.triggers.window import Entry, Window

POLL_INTERVAL_US: Final = 1_000_000  # How often to look for new changes between two retries.
SUSPECTS_PER_PROBE: Final = 8
SUCCESSES_BEFORE_DOUBLING: Final = 10
FAILED_PROBES_IN_OUTAGE: Final = 2  # This many failed probes in a row suggest an outage.


class BatchLimit:
    """The size of the next batch. It grows slowly, because a failure may cost a whole timeout."""

    def __init__(self, largest: int) -> None:
        self.largest = self.current = largest
        self._successes = 0

    def set(self, size: int) -> None:
        self.current, self._successes = min(size, self.largest), 0

    def on_success(self) -> None:
        self._successes += 1
        if self._successes == SUCCESSES_BEFORE_DOUBLING:
            self.set(2 * self.current)


class Scheduler:
    """Finishes the events of a window, for as long as this process holds the trigger's lease."""

    def __init__(
        self,
        window: Window,
        delivery: Delivery,
        pacing: Pacing,
        policy: RetryPolicy,
        batch_size: int,
    ) -> None:
        self._window = window
        self._delivery = delivery
        self._pacing = pacing
        self._policy = policy
        self._limit = BatchLimit(batch_size)
        self._suspects = Suspects(policy)
        self._failing_since: int | None = None  # None if the latest call has succeeded.
        # Probes have their own pauses, so that new changes do not wait for a suspect's next retry.
        self._probe_backoff, self._retry_backoff = new_backoff(), new_backoff()
        self._probe_at = self._retry_at = 0
        self._failed_probes = 0

    def step(self) -> bool:
        """Make a few calls or pause briefly. Returns False if no change is left."""
        if not self._window.fill(self._limit.largest):
            return False
        if self._policy.is_quick:
            for suspect in self._suspects.by_key.values():
                if not isinstance(suspect.error, Unavailable):
                    self._decide_quickly(suspect)
                    return True
        if overdue := self._suspects.overdue(self._pacing.now()):
            self._confirm(overdue)
            return True
        batch = self._next_batch()
        if batch and not self._suspects.lacking_evidence():
            self._send_batch(batch)
        elif batch:
            if self._wait_until(self._probe_at):
                self._probe(batch[0])
        elif self._suspects.by_key and self._wait_until(self._retry_at):
            self._retry()
        return True

    def _next_batch(self) -> list[Entry]:
        batch = self._sendable()
        if batch or not self._suspects.by_key:
            return batch
        self._window.extend()
        for suspect in list(self._suspects.by_key.values()):
            if suspect.entry not in self._window:  # A newer state has replaced the change.
                self._suspects.remove(suspect)
        return self._sendable()

    def _sendable(self) -> list[Entry]:
        if self._policy.is_blocking and self._suspects.by_key:
            return []
        return self._window.batch(self._limit.current, self._suspects.by_key)

    def _wait_until(self, moment: int) -> bool:
        """Pause for at most one polling interval, and return whether the moment has come."""
        left = moment - self._pacing.now()
        if left > 0:
            self._pacing.pause(min(left, POLL_INTERVAL_US))
        return left <= POLL_INTERVAL_US

    def _send(self, entries: Sequence[Entry]) -> Exception | None:
        """Call the target, and finish the entries that it has handled."""
        error = self._delivery.attempt([entry.event for entry in entries])
        handled = len(entries) if error is None else 0
        if isinstance(error, PartialFailure):
            handled = error.handled
        if handled:
            self._window.finish(entries[:handled])
            self._delivery.on_handled(handled)
            self._failing_since = None
            self._reset_pauses()
        if error is not None and self._failing_since is None:
            self._failing_since = self._pacing.now()
        return error

    def _reset_pauses(self) -> None:
        self._probe_backoff.reset()
        self._retry_backoff.reset()
        self._probe_at = self._retry_at = self._failed_probes = 0

    def _send_batch(self, batch: list[Entry]) -> None:
        if len(batch) == 1:
            if self._send_alone(batch[0]):
                self._limit.on_success()
            else:
                self._limit.set(self._limit.largest)  # The size was not the problem.
        elif (error := self._send(batch)) is None:
            self._limit.on_success()
        elif isinstance(error, PartialFailure):
            self._send_alone(batch[error.handled])
        else:
            logger.info("a batch of %d has failed, so it is halved: %s", len(batch), text_of(error))
            self._limit.set(len(batch) // 2)

    def _send_alone(self, entry: Entry, *, follows_success: bool = False) -> bool:
        """Send one change, update the evidence, and return whether the change has succeeded."""
        error = self._send([entry])
        suspect = self._suspects.by_key.get(entry.event.record_key)
        if error is not None:
            self._suspects.on_failure(entry, error, self._pacing.now(), follows_success)
            if suspect is None:
                self._postpone_retry()
                logger.warning(
                    "the change of %s has failed, so the trigger retries it: %s",
                    entry.event.describe(),
                    text_of(error),
                )
        elif suspect is not None:
            self._suspects.on_recovered(suspect, self._pacing.now())
            logger.info("the change of %s has now succeeded", entry.event.describe())
        return error is None

    def _retry(self) -> None:
        """Retry the suspects in turn, because no other change is available as a probe."""
        suspect = min(self._suspects.by_key.values(), key=lambda each: each.last_failed_at)
        if not self._send_alone(suspect.entry):
            self._postpone_retry()
            if self._policy.is_blocking and suspect.attempts >= QUICK_ATTEMPTS:
                logger.warning(
                    "the change of %s has failed %d times, and all later changes wait for it: %s",
                    suspect.entry.event.describe(),
                    suspect.attempts,
                    text_of(suspect.error),
                )

    def _postpone_retry(self) -> None:
        self._retry_at = self._pacing.now() + self._retry_backoff.next_pause_us()

    def _probe(self, probe: Entry) -> None:
        """Send a change of another key. If that succeeds, send the suspects directly after it."""
        suspects = self._suspects.lacking_evidence()[:SUSPECTS_PER_PROBE]
        if self._failed_probes >= FAILED_PROBES_IN_OUTAGE:
            # Spare a target that seems to be down. A series of bad changes looks the same, so take
            # the probe from anywhere in the window.
            suspects = suspects[:1]
            candidates = self._window.first_of_each_key(self._suspects.by_key)
            probe = candidates[self._pacing.random_below(len(candidates))]
        while (choice := self._pacing.random_below(len(suspects) + 1)) < len(suspects):
            if self._send_alone(suspects[choice].entry):
                return
        if self._send_alone(probe):
            for suspect in suspects:
                if self._send_alone(suspect.entry, follows_success=True):
                    return
        else:
            self._suspects.on_probe_failed()
            self._failed_probes += 1
            self._probe_at = self._pacing.now() + self._probe_backoff.next_pause_us()

    def _confirm(self, suspect: Suspect) -> None:
        """Give up on an overdue suspect, unless its last attempts succeed."""
        if self._suspects.is_bad(suspect) and suspect.strikes < CONCLUSIVE_STRIKES:
            # The target may flap in step with the probes, so make some attempts without them.
            backoff = new_backoff()
            for _ in range(QUICK_ATTEMPTS - 1):
                if self._send_alone(suspect.entry):
                    return
                self._pacing.pause(backoff.next_pause_us())
        self._make_last_attempt(suspect)

    def _decide_quickly(self, suspect: Suspect) -> None:
        """Make the remaining quick attempts. The last one waits if an outage seems likely."""
        backoff = new_backoff()
        while suspect.attempts < QUICK_ATTEMPTS - 1:
            self._pacing.pause(backoff.next_pause_us())
            if self._send_alone(suspect.entry) or isinstance(suspect.error, Unavailable):
                return
        self._pacing.pause(backoff.next_pause_us())
        if self._grace_left_us():
            probes = self._next_batch()[:1]
            if suspect.entry not in self._window:
                return
            if probes:
                self._send(probes)
            if len(self._window) > 1:
                self._pacing.pause(self._grace_left_us())
        self._make_last_attempt(suspect)

    def _grace_left_us(self) -> int:
        if self._failing_since is None:
            return 0
        return max(0, self._failing_since + GRACE_US - self._pacing.now())

    def _make_last_attempt(self, suspect: Suspect) -> None:
        if self._send_alone(suspect.entry):
            return
        self._delivery.give_up(suspect.entry.event, suspect.error, suspect.attempts)
        self._window.finish([suspect.entry])
        self._suspects.on_given_up(suspect, self._pacing.now())
        self._reset_pauses()
        if not suspect.strikes:
            self._delivery.extend_streak(suspect.entry.event, suspect.error)
