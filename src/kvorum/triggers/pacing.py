"""The pauses of a trigger, and how it waits for the cluster during an outage."""

import logging
from collections.abc import Callable
from threading import Event
from typing import Final, TypeVar

from kvorum.client.sync_client import Client
from kvorum.errors import TRANSIENT_ERRORS

OUTAGE_PAUSE_US: Final = 500_000

T = TypeVar("T")
logger: Final = logging.getLogger("kvorum.triggers")


class Stopped(BaseException):
    """The trigger was asked to stop. This is not an ``Exception``, so that nothing retries it."""


class Pacing:
    """Pauses on the client's clock, which is virtual in a simulated cluster."""

    def __init__(self, client: Client, stop: Event) -> None:
        self._client = client
        self._stop = stop
        self._is_in_outage = False

    def raise_if_stopped(self) -> None:
        if self._stop.is_set():
            raise Stopped

    def pause(self, duration_us: int) -> None:
        self._client._idle_unless(self._stop, duration_us)
        self.raise_if_stopped()

    def despite_outages(self, call: Callable[[], T]) -> T:
        """Repeat a call to the cluster until it succeeds. Each outage is logged once."""
        while True:
            try:
                result = call()
            except TRANSIENT_ERRORS as error:
                if not self._is_in_outage:
                    logger.warning("the cluster is unavailable, so the trigger waits: %s", error)
                self._is_in_outage = True
                self.pause(OUTAGE_PAUSE_US)
            else:
                if self._is_in_outage:
                    logger.info("the cluster is available again")
                self._is_in_outage = False
                return result
