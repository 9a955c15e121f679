"""Runs the parts of a move in threads, so that the first error stops all of them."""

from collections.abc import Callable, Iterable
from concurrent.futures import Executor, wait
from threading import Event, Thread
from typing import TypeVar

from kvorum.dynamodb.move.remote.errors import Stopped

T = TypeVar("T")


def run_all(threads: Executor, function: Callable[[T], object], arguments: Iterable[T]) -> None:
    """Call a function for each argument. An error is raised only when all calls have ended."""
    futures = [threads.submit(function, argument) for argument in arguments]
    wait(futures)
    errors = [error for future in futures if (error := future.exception())]
    if errors:
        raise next((error for error in errors if not isinstance(error, Stopped)), errors[0])


class Workers:
    """Long-running threads. An error in one of them sets ``stop``."""

    def __init__(self, stop: Event) -> None:
        self._stop = stop
        self._errors: list[Exception] = []

    def start(self, work: Callable[[], object]) -> Thread:
        def run() -> None:
            try:
                work()
            except Stopped:
                return
            except Exception as error:
                self._errors.append(error)
                self._stop.set()

        thread = Thread(target=run, daemon=True)  # A second Ctrl-C must not wait for it.
        thread.start()
        return thread

    def stop(self) -> None:
        self._stop.set()

    def raise_first_error(self) -> None:
        if self._errors:
            raise self._errors[0]
