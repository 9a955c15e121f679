"""How long to wait for what other processes do: a limit on time without progress.

A limit on the whole time fails on a busy machine although all goes well, only slowly.
"""

import time
from collections.abc import Callable
from typing import Final, TypeVar

from kvorum.errors import PASSING, KvorumError
from kvorum.operating_system import busy_seconds

AGAIN_SECONDS: Final = 0.2  # between two attempts
T = TypeVar("T")
WORK_SECONDS: Final = 0.5  # on a processor, or waiting for one; an idle node takes longer


class Patience:
    """Time that may pass without progress; each sign of progress starts the clock anew."""

    def __init__(self, seconds: float) -> None:
        self.seconds = seconds
        self._state: object = None
        self._since = time.monotonic()

    def is_over(self, state: object = None) -> bool:
        """Return whether ``state``, which changes with every progress, has stood still too long."""
        now = time.monotonic()
        if state != self._state:
            self._state = state
            self._since = now
        return now - self._since > self.seconds


def insist(
    call: Callable[[], T], seconds: float, tell: Callable[[KvorumError], object] | None = None
) -> T:
    """Return what ``call`` does, tried again as long as it fails by what may pass.

    ``tell`` is given the first error. After so many ``seconds`` the last one is raised.
    """
    patience = Patience(seconds)
    while True:
        try:
            return call()
        except PASSING as error:
            if patience.is_over():
                raise
            if tell is not None:
                tell(error)
                tell = None
            time.sleep(AGAIN_SECONDS)


def work_done(pid: int) -> int:
    """Return how long a process has computed, or waited for a processor: a ``Patience``'s state.

    On a busy machine a process that goes on well may wait nearly all the time. Returns 0 where the
    system does not tell, and for a process that is gone.
    """
    return int(busy_seconds(pid) / WORK_SECONDS)
