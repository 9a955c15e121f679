"""The pauses of a trigger, and how it waits for the cluster during an outage."""

from collections.abc import Callable
from threading import Event
from typing import Final, TypeVar

from kvorum.base.backoff import Backoff
from kvorum.client.sync_client import Client
from kvorum.client.telemetry.untraced import untraced
from kvorum.errors import TRANSIENT_ERRORS
from kvorum.triggers.log import logger

# A trigger that runs only until it is idle gives up when an outage has lasted this many request
# timeouts. That outlasts an election or the restart of a node.
OUTAGE_TIMEOUTS_MAX: Final = 3
T = TypeVar("T")


class Stopped(BaseException):
    """The trigger was asked to stop. This is not an ``Exception``, so that nothing retries it."""


class Pacing:
    """Pauses on the client's clock, which is virtual in a simulated cluster."""

    def __init__(self, client: Client, stop: Event, until_idle: bool = False) -> None:
        self._until_idle = until_idle
        self._client = client
        self._stop = stop
        self._backoff = Backoff()

    def now(self) -> int:
        return self._client.runtime.now()

    def random_below(self, limit: int) -> int:
        return self._client.runtime.random_below(limit)

    def raise_if_stopped(self) -> None:
        if self._stop.is_set():
            raise Stopped

    def pause(self, duration_us: int) -> None:
        self._client.runtime.idle_unless(self._stop, duration_us)
        self.raise_if_stopped()

    def despite_outages(self, call: Callable[[], T]) -> T:
        """Repeat a call to the cluster until it succeeds. Each outage is logged once.

        With ``until_idle``, a lasting outage raises the call's error, so that a job does not hang.
        """
        give_up_at = self.now() + OUTAGE_TIMEOUTS_MAX * self._client.runtime.timeout_us
        while True:
            try:
                with untraced():
                    result = call()
            except TRANSIENT_ERRORS as error:
                if self._until_idle and self.now() >= give_up_at:
                    raise
                if not self._backoff.is_retrying:
                    logger.warning("the cluster is unavailable, so the trigger waits: %s", error)
                self.pause(self._backoff.next_pause_us(error))
            else:
                if self._backoff.reset():
                    logger.info("the cluster is available again")
                return result
