"""Calls the target of a trigger, and records the outcomes. ``scheduler.py`` chooses the calls.

After ``STREAK_MAX`` dead letters in a row the trigger fails, because the fault is then probably in
the target. The count is stored, so that automatic restarts do not drain the table either.
"""

from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

from kvorum.base.backoff import FIRST_PAUSE_US, Backoff
from kvorum.base.terminal_text import escaped_line
from kvorum.errors import Later, LockLost, TriggerFailed
from kvorum.triggers.dead_letters import DeadLetter
from kvorum.triggers.event import Event, RecordKey
from kvorum.triggers.log import logger
from kvorum.triggers.pacing import Pacing
from kvorum.triggers.sources.source import LEASE_TTL_US, Source
from kvorum.triggers.state.active_letters import ActiveLetters
from kvorum.triggers.targets.target import PartialFailure, Rejected, Target, text_of

QUICK_ATTEMPTS: Final = 5
STREAK_MAX: Final = 20
OVERRUNS_MAX: Final = 3  # How often the call for one change may outlast the lease.
# A target belongs to someone else and may be down for hours, so its retries become rare.
TARGET_PAUSE_MAX_US: Final = 30_000_000


def new_backoff() -> Backoff:
    return Backoff(FIRST_PAUSE_US, TARGET_PAUSE_MAX_US)


def _state_of(event: Event) -> tuple[RecordKey, int]:
    """Identify a change across deliveries. Its index would not, in a table that is not atomic."""
    return event.record_key, hash((event.values, event.stream_record))


@dataclass
class TriggerResult:
    """What a run of a trigger has done.

    - ``handled``: the number of changes that the handler has accepted.
    - ``dead_letters``: the number of changes that it has given up on, including failed retries.
    """

    handled: int = 0
    dead_letters: int = 0


class Delivery:
    """Passes events to the target, and stores the dead letters."""

    def __init__(
        self, source: Source, target: Target, letters: ActiveLetters, pacing: Pacing
    ) -> None:
        self.result = TriggerResult()
        self._source = source
        self._target = target
        self._letters = letters
        self._pacing = pacing
        # Whether a streak may be stored. This saves a request after each success.
        self._may_have_streak = True
        # The first changes of the latest calls that have outlasted the lease.
        self._overruns: deque[tuple[RecordKey, int]] = deque(maxlen=2 * OVERRUNS_MAX)

    def on_activated(self) -> None:
        """Forget what is known about the stored streak, which another process may have changed."""
        self._may_have_streak = True

    def retry(self, letter: DeadLetter) -> None:
        """Deliver a dead letter again. It is removed if that succeeds, and kept otherwise."""
        cluster = self._pacing.despite_outages
        event = cluster(partial(self._source.event_to_retry, letter.event))
        error = None if event is None else self._try_alone(event)
        if error is None:
            self.result.handled += event is not None
            cluster(partial(self._letters.remove, letter.id))
            return
        cluster(partial(self._letters.add, letter.event, text_of(error), letter.failed_at))
        cluster(partial(self._letters.dequeue, letter.id))
        self._report(letter.event, error, QUICK_ATTEMPTS)

    def attempt(self, events: Sequence[Event]) -> Exception | None:
        """Call the target, repeatedly while it raises ``Later``. Returns its error, if any."""
        backoff = new_backoff()
        while True:
            if requested := self._target.take_requested_pause_us():
                logger.info("the target has asked for a pause of %.0f seconds", requested / 1e6)
                self._pacing.pause(requested)
            self._pacing.raise_if_stopped()
            self._source.check()
            self._check_progress(events[0])
            try:
                self._deliver(events)
            except Later as later:
                reason = str(later) or "the handler raised the exception Later to request a retry"
                pause = backoff.next_pause_us(later.__cause__ or later)
            except Exception as error:
                if isinstance(error, PartialFailure):
                    self._note_delivered(events[: error.handled])
                return error
            else:
                self._note_delivered(events)
                if backoff.reset():
                    logger.info("the target is available again")
                return None
            if pause in (FIRST_PAUSE_US, TARGET_PAUSE_MAX_US):
                logger.warning("the target is unavailable, so the trigger retries: %s", reason)
            self._pacing.pause(pause)

    def _deliver(self, events: Sequence[Event]) -> None:
        """Call the target, and count the call if it has outlasted the lease."""
        now = self._pacing.now
        began_at = now()
        try:
            self._target.deliver(events)
        finally:
            if now() - began_at > LEASE_TTL_US // 2:
                try:
                    self._source.check()
                except LockLost:
                    self._overruns.append(_state_of(events[0]))

    def _check_progress(self, event: Event) -> None:
        """Raise ``TriggerFailed`` instead of repeating a call that keeps losing the lease."""
        if self._overruns.count(_state_of(event)) >= OVERRUNS_MAX:
            raise TriggerFailed(
                f"the trigger has lost its lease {OVERRUNS_MAX} times during the call that begins "
                f"with {event.describe()}, so it cannot record its progress. The lease cannot be "
                "renewed while the cluster is unavailable, or while native code in the handler "
                "keeps other threads from running. Move such code to a subprocess, and start the "
                "trigger again"
            )

    def _note_delivered(self, events: Sequence[Event]) -> None:
        self._pacing.despite_outages(partial(self._letters.note_delivered, events))

    def _try_alone(self, event: Event) -> Exception | None:
        backoff = new_backoff()
        for _ in range(QUICK_ATTEMPTS - 1):
            if self.attempt([event]) is None:
                return None
            self._pacing.pause(backoff.next_pause_us())
        return self.attempt([event])

    def on_handled(self, count: int) -> None:
        self.result.handled += count
        if self._may_have_streak:
            self._pacing.despite_outages(partial(self._letters.set_streak, 0))
            self._may_have_streak = False

    def give_up(self, event: Event, error: Exception, attempts: int) -> None:
        """Store a dead letter. Raises ``TriggerFailed`` instead if the streak is at its limit."""
        cluster = self._pacing.despite_outages
        self._check_streak(cluster(self._letters.streak), event, error)
        cluster(partial(self._letters.add, event, text_of(error)))
        self._report(event, error, attempts)

    def extend_streak(self, event: Event, error: Exception) -> None:
        """Count a dead letter that may be the target's fault. Raises ``TriggerFailed``."""
        streak = self._pacing.despite_outages(self._letters.streak) + 1
        self._may_have_streak = True
        self._pacing.despite_outages(partial(self._letters.set_streak, streak))
        self._check_streak(streak, event, error)

    def _check_streak(self, streak: int, event: Event, error: Exception) -> None:
        if streak >= STREAK_MAX:
            raise TriggerFailed(
                f"{STREAK_MAX} changes in a row have become dead letters (changes that could not "
                "be delivered), so the handler is probably broken. The last error, for "
                f"{event.describe()}, was: {escaped_line(text_of(error))}. Fix the handler, start "
                "the trigger again, and run `kvorum dead-letters retry --table "
                f"{self._source.table} --name {self._source.name}`. If the changes themselves are "
                "bad, discard the dead letters instead, so that the trigger can continue"
            ) from error

    def _report(self, event: Event, error: Exception, attempts: int) -> None:
        self.result.dead_letters += 1
        logger.error(
            "delivering the change of %s has failed %d times, so the change is stored as the "
            "dead letter %s: %s",
            event.describe(),
            attempts,
            event.id,
            text_of(error),
            exc_info=None if isinstance(error, Rejected | PartialFailure) else error,
        )
