"""Retries, and timeouts that limit the time without progress.

A limit on the total time would fail on a busy machine, where work is slow but still progresses.
"""

import time
from collections.abc import Callable
from typing import Final, Protocol, TypeVar

from kvorum.base.backoff import Backoff
from kvorum.base.operating_system import busy_seconds
from kvorum.errors import TRANSIENT_ERRORS, KvorumError

# By default, a tool fails after this long without progress.
PROGRESS_TIMEOUT_SECONDS: Final = 60.0
T = TypeVar("T")
# A process counts as making progress each time it has used this much CPU time, including time spent
# waiting for a core. An idle node takes a long time to use this much.
WORK_STEP_SECONDS: Final = 0.5


class ProgressTimeout:
    """A timeout that restarts whenever there is progress."""

    def __init__(self, seconds: float, now_us: Callable[[], int] | None = None) -> None:
        """``now_us`` replaces the system's clock, for example with that of a simulated client."""
        self._now = time.monotonic if now_us is None else lambda: now_us() / 1_000_000
        self.seconds = seconds
        self._state: object = None
        self._since = self._now()

    def is_over(self, state: object = None) -> bool:
        """Return whether ``state`` has not changed for longer than the timeout.

        ``state`` is any value that changes when there is progress.
        """
        now = self._now()
        if state != self._state:
            self._state = state
            self._since = now
        return now - self._since > self.seconds


class Clock(Protocol):
    """Tells the time and sleeps, in microseconds. ``client.runtime`` is a clock."""

    def now(self) -> int: ...

    def sleep(self, duration: int) -> None: ...


class Retry:
    """Pauses between the attempts of one job, for as long as the job makes progress."""

    def __init__(self, clock: Clock | None, seconds: float = PROGRESS_TIMEOUT_SECONDS) -> None:
        """Pass ``client.runtime``, so that the job can be simulated, or None for real time."""
        self._clock = clock
        self._backoff = Backoff()
        self._remaining = 0
        self._stalled_at = 0.0
        self.seconds = seconds
        # The time between the first and the latest failure since the last progress.
        self.stalled_seconds = 0.0

    def pause(self, *errors: BaseException, remaining: int = 0) -> bool:
        """Sleep after a failed attempt and return True, or return False if it is time to give up.

        ``errors`` are the errors of the attempt, which may ask for a longer pause. ``remaining``
        counts the work that is left. When it changes, the timeout and the backoff start again.
        """
        now = time.monotonic() if self._clock is None else self._clock.now() / 1_000_000
        if remaining != self._remaining or not self._backoff.is_retrying:
            self._remaining, self._stalled_at = remaining, now
            self._backoff.reset()
        self.stalled_seconds = now - self._stalled_at
        if self.stalled_seconds >= self.seconds:
            return False
        if self._clock is None:
            time.sleep(self._backoff.next_pause_seconds(*errors))
        else:
            self._clock.sleep(self._backoff.next_pause_us(*errors))
        return True


def retry_transient(
    call: Callable[[], T],
    on_first_error: Callable[[KvorumError], object] | None = None,
    retried: tuple[type[KvorumError], ...] = TRANSIENT_ERRORS,
) -> T:
    """Repeat ``call`` until it returns. At the timeout of ``Retry``, its last error is raised."""
    retry = Retry(None)
    while True:
        try:
            return call()
        except retried as error:
            if on_first_error is not None:
                on_first_error(error)
                on_first_error = None
            if not retry.pause(error):
                raise


def work_done(pid: int) -> int:
    """Return a number that grows while a process is busy, as the state for a ``ProgressTimeout``.

    Time spent waiting for a core counts too, because on a busy machine a healthy process may wait
    nearly all the time. Returns 0 if the process does not exist or the system does not report the
    time.
    """
    return int(busy_seconds(pid) / WORK_STEP_SECONDS)
