"""The main loop of a trigger: stand by, become the active process, and deliver changes."""

from contextlib import closing, suppress
from functools import partial
from typing import Final

from kvorum.errors import LockLost
from kvorum.model.tables import DEAD_LETTERS
from kvorum.triggers.dead_letters import DeadLetters
from kvorum.triggers.delivery import Delivery, TriggerResult
from kvorum.triggers.log import logger
from kvorum.triggers.pacing import Pacing, Stopped
from kvorum.triggers.scheduler import Scheduler
from kvorum.triggers.sources.source import Source
from kvorum.triggers.state.active_letters import ActiveLetters
from kvorum.triggers.state_tables import prepare_table
from kvorum.triggers.suspects import RetryPolicy
from kvorum.triggers.targets.target import Target
from kvorum.triggers.window import Window

RETRY_CHECK_INTERVAL_US: Final = 2_000_000  # How often to look for dead letters to retry.
BATCH_SIZE: Final = 100
TIMEOUT_SECONDS: Final = 60.0


class Runner:
    """Runs one trigger in the calling thread."""

    def __init__(
        self, source: Source, target: Target, pacing: Pacing, batch_size: int, description: str = ""
    ) -> None:
        """``description`` names this process in the messages of its standbys."""
        self._source = source
        self._target = target
        self._pacing = pacing
        self._batch_size = batch_size
        self._description = description
        self._letters = ActiveLetters(source)
        self._delivery = Delivery(source, target, self._letters, pacing)

    def prepare(self) -> None:
        """Check the preconditions, and create the tables for the trigger's state.

        This waits during an outage, and raises ``Stopped`` if the trigger is stopped first.
        """
        self._pacing.despite_outages(self._prepare)

    def _prepare(self) -> None:
        self._source.prepare()
        prepare_table(self._source.client, DEAD_LETTERS, "its dead letters")
        DeadLetters(self._source.client, self._source.table, self._source.name).register()

    def run(self, until_idle: bool, policy: RetryPolicy) -> TriggerResult:
        """Deliver changes until the trigger is stopped or, with ``until_idle``, none is left."""
        self._source.is_endless = not until_idle
        with closing(self._target), suppress(Stopped):
            while True:
                try:
                    self._stand_by()
                    self._work(until_idle, policy)
                    break
                except LockLost:
                    logger.warning(
                        "this process has lost its lease, so it stops delivering changes "
                        "until it regains the lease"
                    )
                finally:
                    self._source.release()
        return self._delivery.result

    def _stand_by(self) -> None:
        has_logged = False
        while not self._pacing.despite_outages(partial(self._source.acquire, self._description)):
            self._pacing.raise_if_stopped()
            if not has_logged:
                other = self._source.active_process or "another process"
                logger.info("standing by, because %s is running this trigger", other)
                has_logged = True
        self._pacing.despite_outages(self._letters.load)
        logger.info("active: this process delivers the changes")
        self._delivery.on_activated()

    def _work(self, until_idle: bool, policy: RetryPolicy) -> None:
        window = Window(self._source, self._pacing, self._target.wants)
        scheduler = Scheduler(window, self._delivery, self._pacing, policy, self._batch_size)
        client = self._source.client
        retries_due_at = 0
        while True:
            self._pacing.raise_if_stopped()
            if client.runtime.now() >= retries_due_at:
                for letter in self._pacing.despite_outages(self._letters.queued):
                    if self._pacing.despite_outages(partial(self._letters.confirm_retry, letter)):
                        self._delivery.retry(letter)
                retries_due_at = client.runtime.now() + RETRY_CHECK_INTERVAL_US
            self._source.check()
            if not scheduler.step() and until_idle:
                return
