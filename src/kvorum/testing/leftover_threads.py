"""Stops the threads that still use a simulated cluster after its test has ended.

Such a thread is stopped with an exception that ``except Exception`` does not catch. With an
ordinary error, a consumer would retry forever, and a lock would report that it was lost.

pytest turns an exception that ends a thread into a warning in whichever test runs at that time.
This module therefore keeps the exception from Python's exception hooks, and collects the names of
the threads for pytest's summary instead.
"""

import asyncio
import sys
import threading
from collections.abc import Callable, Iterator
from typing import Any, Final
from weakref import WeakSet

CLUSTER_ENDED: Final = (
    "this client belongs to the simulated cluster of a test that has ended: connect in each "
    "test. If a module connects at import time, reload that module in each test"
)
# The names of the client's own threads and tasks, such as a lock's renewal, begin with this.
OWN_PREFIX: Final = "kvorum "
_stopped_threads: Final[WeakSet[threading.Thread]] = WeakSet()
_unreported: Final[list[str]] = []  # The descriptions of stopped threads.


class ClusterEnded(asyncio.CancelledError):
    """Raised in a thread that has outlived its test, when it uses that test's cluster.

    It is a cancellation, because ``asyncio.to_thread`` passes it on to the waiting task. A
    ``SystemExit`` would stop that task's event loop, which later tests may still need.
    """


class _FilteredHook:
    """An exception hook that passes everything on, except for the exception of a stopped thread."""

    def __init__(self, hook: Callable[[Any], object]) -> None:
        self._hook = hook

    def __call__(self, report: Any) -> None:
        is_stop = issubclass(report.exc_type, asyncio.CancelledError)
        if not is_stop or threading.current_thread() not in _stopped_threads:
            self._hook(report)


def end_quietly() -> None:
    """Let the current thread end with ``ClusterEnded`` or a cancellation, without any report."""
    _stopped_threads.add(threading.current_thread())
    # The hooks are checked each time, because some releases of pytest replace them for each test.
    if not isinstance(threading.excepthook, _FilteredHook):
        threading.excepthook = _FilteredHook(threading.excepthook)
    # The finalizer of a change feed makes a request, and its exception goes to this hook.
    if not isinstance(sys.unraisablehook, _FilteredHook):
        sys.unraisablehook = _FilteredHook(sys.unraisablehook)


def note_stopped_thread(test: str) -> None:
    """Name the current thread in pytest's summary. ``test`` is the one whose cluster has ended."""
    name = threading.current_thread().name
    if not name.startswith(OWN_PREFIX):
        _unreported.append(f"{name}, after {test}" if test else name)


def take_stopped_threads() -> list[str]:
    """Return the descriptions of the threads that were stopped since the previous call."""
    return [_unreported.pop() for _ in range(len(_unreported))]


def pool_threads_of(thread: threading.Thread) -> Iterator[threading.Thread]:
    """Yield the threads in which ``asyncio.to_thread`` runs the calls of a thread's event loop.

    asyncio has no public way to find either the loop of another thread or the loop's pool.
    """
    frame = sys._current_frames().get(thread.ident or 0)  # noqa: SLF001
    while frame is not None:
        if frame.f_code is asyncio.BaseEventLoop.run_forever.__code__:
            pool = getattr(frame.f_locals["self"], "_default_executor", None)
            yield from list(getattr(pool, "_threads", ()))
        frame = frame.f_back


def stopping_error() -> BaseException:
    """Return the exception that stops the current asyncio task, or else the current thread.

    A task is only cancelled, because later tests may still need its event loop.
    """
    end_quietly()
    try:
        is_task = asyncio.current_task() is not None
    except RuntimeError:  # No event loop is running in this thread.
        is_task = False
    return asyncio.CancelledError(CLUSTER_ENDED) if is_task else ClusterEnded(CLUSTER_ENDED)
