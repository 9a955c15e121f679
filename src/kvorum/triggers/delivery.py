"""Delivers events to a target, and decides what happens when the target fails.

- If the target is unavailable, the same events are retried indefinitely.
- After any other failure, the batch is split until the failing event is alone. That event is tried
  ``ATTEMPTS`` times, and then becomes a dead letter.
- After ``STREAK_MAX`` dead letters in a row the trigger fails, because the fault is then probably
  in the target. The count is stored, so that automatic restarts do not drain the table either.

Events are always finished in order, so the source's position is a simple count.
"""

import logging
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final

from kvorum.errors import Later, TriggerFailed
from kvorum.triggers.dead_letters import DeadLetter, DeadLetters
from kvorum.triggers.event import Event
from kvorum.triggers.pacing import Pacing
from kvorum.triggers.sources.source import Source
from kvorum.triggers.targets.target import PartialFailure, Rejected, Target

ATTEMPTS: Final = 5
STREAK_MAX: Final = 20
FIRST_PAUSE_US: Final = 100_000
LONGEST_PAUSE_US: Final = 60_000_000

logger: Final = logging.getLogger("kvorum.triggers")


@dataclass
class TriggerResult:
    """What a run of a trigger has done.

    - ``handled``: the number of changes that the handler has accepted.
    - ``dead_letters``: the number of changes that it has given up on, including failed retries.
    """

    handled: int = 0
    dead_letters: int = 0


class Delivery:
    """Finishes each event, by having the target handle it or by storing a dead letter."""

    def __init__(
        self, source: Source, target: Target, letters: DeadLetters, pacing: Pacing
    ) -> None:
        self.result = TriggerResult()
        self._source = source
        self._target = target
        self._letters = letters
        self._pacing = pacing
        # Whether a streak may be stored. This saves a request after each success.
        self._may_have_streak = True

    def on_activated(self) -> None:
        """Forget what is known about the stored streak, which another process may have changed."""
        self._may_have_streak = True

    def deliver(self, events: Sequence[Event]) -> None:
        """Finish and acknowledge all events."""
        parts = [events]  # A stack, with the earliest events on top.
        while parts:
            part = parts.pop()
            if not part:
                continue
            error = self._try_alone(part[0]) if len(part) == 1 else self._try(part)
            if error is None:
                self._succeed(len(part))
            elif len(part) == 1:
                self._give_up(part[0], error)
            elif isinstance(error, PartialFailure):
                failed = error.handled
                self._succeed(failed)
                parts += [part[failed + 1 :], part[failed : failed + 1]]
            else:
                middle = len(part) // 2
                parts += [part[middle:], part[:middle]]

    def retry(self, letter: DeadLetter) -> None:
        """Deliver a dead letter again. It is removed if that succeeds, and kept otherwise."""
        cluster = self._pacing.despite_outages
        event = cluster(partial(self._source.event_to_retry, letter.event))
        error = None if event is None else self._try_alone(event)
        if error is None:
            self.result.handled += event is not None
            cluster(partial(self._letters.remove, letter.id))
            return
        cluster(partial(self._letters.add, letter.event, _text_of(error), letter.failed_at))
        cluster(partial(self._letters.dequeue, letter.id))
        self._report(letter.event, error)

    def _try(self, events: Sequence[Event]) -> Exception | None:
        """Call the target, waiting for as long as it is unavailable. Returns its error, if any."""
        pause, outage = FIRST_PAUSE_US, ""
        while True:
            self._pacing.raise_if_stopped()
            self._source.check()
            try:
                self._target.deliver(events)
            except Later as later:
                reason = str(later) or ("the handler raised the exception Later to request a retry")
                if not outage or pause == LONGEST_PAUSE_US:
                    logger.warning("the target is unavailable, so the trigger retries: %s", reason)
                outage = reason
            except Exception as error:
                return error
            else:
                if outage:
                    logger.info("the target is available again")
                return None
            self._pacing.pause(pause)
            pause = min(2 * pause, LONGEST_PAUSE_US)

    def _try_alone(self, event: Event) -> Exception | None:
        for attempt in range(ATTEMPTS - 1):
            if self._try([event]) is None:
                return None
            self._pacing.pause(FIRST_PAUSE_US << attempt)
        return self._try([event])

    def _succeed(self, count: int) -> None:
        self._source.acknowledge(count)
        self.result.handled += count
        if count and self._may_have_streak:
            self._pacing.despite_outages(partial(self._letters.set_streak, 0))
            self._may_have_streak = False

    def _give_up(self, event: Event, error: Exception) -> None:
        cluster = self._pacing.despite_outages
        streak = cluster(self._letters.streak)
        if streak < STREAK_MAX:
            cluster(partial(self._letters.add, event, _text_of(error)))
            self._source.acknowledge(1)
            self._report(event, error)
            streak += 1
            self._may_have_streak = True
            cluster(partial(self._letters.set_streak, streak))
        if streak >= STREAK_MAX:
            raise TriggerFailed(
                f"{STREAK_MAX} changes in a row have become dead letters (changes that could not "
                "be delivered), so the handler is probably broken. The last error, for "
                f"{event.describe()}, was: {_text_of(error)}. Fix the handler, start the trigger "
                f"again, and run `kvorum dead-letters retry --table {self._source.table} --name "
                f"{self._source.name}`. If the changes themselves are bad, discard the dead "
                "letters instead, so that the trigger can continue"
            ) from error

    def _report(self, event: Event, error: Exception) -> None:
        self.result.dead_letters += 1
        logger.error(
            "delivering the change of %s has failed %d times, so the change is stored as the "
            "dead letter %s: %s",
            event.describe(),
            ATTEMPTS,
            event.id,
            _text_of(error),
            exc_info=None if isinstance(error, Rejected | PartialFailure) else error,
        )


def _text_of(error: Exception) -> str:
    if isinstance(error, Rejected | PartialFailure):
        return str(error)
    return f"{type(error).__name__}: {error}"
