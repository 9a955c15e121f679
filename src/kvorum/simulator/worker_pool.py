"""A pool of forked worker processes, so that simulations can use more than one core.

``multiprocessing.Pool`` is not used because it can hang: it waits forever for the result of a
worker that the kernel killed for lack of memory, and for the exit of a worker that received SIGTERM
while it was being forked. These workers share no lock, so they can be killed at any time, and the
death of a worker raises an error.
"""

import multiprocessing
import signal
import traceback
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import suppress
from itertools import islice
from multiprocessing.connection import Connection, wait
from typing import Generic, TypeVar

from kvorum.errors import CommandFailed

Outcome = TypeVar("Outcome")


def run_in_workers(
    work: Callable[[int], Outcome],
    tasks: Iterable[int],
    processes: int,
    what: str,
    fresh: bool = False,
) -> Generator[Outcome, None, None]:
    """Yield ``work(task)`` for each task as it completes. Closing the generator ends the workers.

    ``what`` is a format string that names a task in error messages, such as ``"seed {}"``. The
    workers are forked before this function returns, because forking after threads have started may
    copy a lock that is never released. With ``fresh``, each later task gets a new process too, so
    the caller must not start threads.
    """
    left = iter(tasks)
    busy = [_Worker(work, task, what) for task in islice(left, processes)]
    return _outcomes(busy, left, fresh)


class _Worker(Generic[Outcome]):
    """A worker process and its current task."""

    def __init__(self, work: Callable[[int], Outcome], task: int, what: str) -> None:
        self._work = work
        self._what = what
        self._start()
        self.begin(task)

    def _start(self) -> None:
        self.pipe, far_end = multiprocessing.Pipe()
        context = multiprocessing.get_context("fork")
        self._process = context.Process(target=self._serve, args=(far_end,), daemon=True)
        # Block SIGINT in the worker, because otherwise every worker would print a traceback on
        # Ctrl-C.
        before = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
        try:
            self._process.start()
        finally:
            far_end.close()
            signal.pthread_sigmask(signal.SIG_SETMASK, before)

    def _serve(self, pipe: Connection) -> None:
        self.pipe.close()
        # These errors mean that the parent process has exited.
        with suppress(EOFError, ConnectionError):
            while True:
                pipe.send(self._try(pipe.recv()))

    def _try(self, task: int) -> Outcome | Exception:
        try:
            return self._work(task)
        except Exception as error:
            # Send the exception to the parent process, where the method ``outcome`` raises it
            # again.
            error.add_note(f"{self._what.format(task)}: {traceback.format_exc()}")
            return error

    def begin(self, task: int, fresh: bool = False) -> None:
        if fresh:
            self.end()
            self._start()
        self._task = task
        # The worker has died. The method ``outcome`` reports that, so the error is ignored here.
        with suppress(ConnectionError):
            self.pipe.send(task)

    def outcome(self) -> Outcome:
        try:
            result: Outcome | Exception = self.pipe.recv()
        except (EOFError, OSError):
            raise self._death() from None
        if isinstance(result, Exception):
            raise result
        return result

    def _death(self) -> CommandFailed:
        self._process.join()
        code = self._process.exitcode or 0
        how = f"was ended by signal {-code}" if code < 0 else f"exited with code {code}"
        error = CommandFailed(f"the process for {self._what.format(self._task)} {how}")
        if code == -signal.SIGKILL:
            error.add_note(
                "The kernel kills processes when it runs out of memory. Free some memory, or "
                "run fewer processes or a smaller simulation."
            )
        return error

    def end(self) -> None:
        self._process.kill()
        self._process.join()
        self.pipe.close()


def _outcomes(
    busy: list[_Worker[Outcome]], left: Iterator[int], fresh: bool
) -> Generator[Outcome, None, None]:
    try:
        while busy:
            ready = wait([worker.pipe for worker in busy])
            for worker in [candidate for candidate in busy if candidate.pipe in ready]:
                outcome = worker.outcome()
                task = next(left, None)
                if task is None:
                    worker.end()
                    busy.remove(worker)
                else:
                    worker.begin(task, fresh)
                yield outcome
    finally:
        for worker in busy:
            worker.end()
