"""Runs the background work of a lease: its renewals, and the cleanup after a cancellation.

This is the only part of a lease that differs between the blocking client, which uses a thread, and
the asyncio client, which uses a task.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Any, Final, TypeVar

from kvorum.client.runtime.turns import Signal
from kvorum.client.telemetry.untraced import untraced

if TYPE_CHECKING:
    from kvorum.client.runtime.base import AsyncPauses, Pauses

T = TypeVar("T")
# A cancelled task waits this long for its cleanup, because the task may close the client next.
CLEANUP_WAIT_SECONDS: Final = 1.0
_cleanups: Final[set[object]] = set()  # The event loop keeps only weak references to its tasks.


class Renewal:
    """A thread that calls ``renew``, which returns the pause before the next call, or None."""

    def __init__(self, runtime: Pauses) -> None:
        self.mutex = threading.Lock()  # Held during each write of the lease.
        self._runtime = runtime
        self._stopped = threading.Event()
        self._thread: threading.Thread | None = None

    def start(self, renew: Callable[[], int | None], first_pause_us: int) -> None:
        def run() -> None:
            pause: int | None = first_pause_us
            while pause is not None:
                self._runtime.idle_unless(self._stopped, pause)
                with untraced():
                    pause = None if self._stopped.is_set() else renew()

        self._thread = threading.Thread(target=run, name="kvorum lease renewal", daemon=True)
        self._thread.start()

    def stop(self) -> None:
        self._stopped.set()
        if self._thread is not None and self._thread is not threading.current_thread():
            self._thread.join()

    @staticmethod
    def caller() -> object:
        return threading.current_thread()

    def shielded(self, write: Callable[[], T]) -> T:
        """Call ``write`` directly, because a thread cannot be cancelled."""
        return write()

    def clean_up(self, action: Callable[[], None], wait_us: int | None = None) -> None:
        """Call ``action``. With ``wait_us``, it continues in a thread if it takes longer."""
        if wait_us is None:
            action()
            return
        runtime, ended = self._runtime, Signal()
        runtime.lease_cleanups[ended] = os.getpid()

        def run() -> None:
            try:
                with untraced():
                    action()
            finally:
                del runtime.lease_cleanups[ended]
                ended.set()

        # This is no daemon, so that a program that exits next does not leave its lock taken.
        threading.Thread(target=run, name="kvorum lease cleanup", daemon=False).start()
        if wait_us:
            runtime.wait_for(ended, wait_us)


class AsyncRenewal:
    """A task that calls ``renew``, which returns the pause before the next call, or None."""

    def __init__(self, runtime: AsyncPauses) -> None:
        import asyncio  # Imported here so that the blocking client does not load it.

        self.mutex = asyncio.Lock()  # Held during each write of the lease.
        self._runtime = runtime
        self._task: asyncio.Task[None] | None = None
        self._shielded: asyncio.Future[Any] | None = None

    def start(self, renew: Callable[[], Awaitable[int | None]], first_pause_us: int) -> None:
        import asyncio

        async def run() -> None:
            pause: int | None = first_pause_us
            while pause is not None:
                await self._runtime.idle(pause)
                with untraced():
                    pause = await renew()

        self._task = asyncio.create_task(run(), name="kvorum lease renewal")

    async def stop(self) -> None:
        import asyncio

        if self._task is not None and not self._task.done():
            self._task.cancel()
            await asyncio.wait([self._task])

    @staticmethod
    def caller() -> object:
        import asyncio

        try:
            return asyncio.current_task() or threading.current_thread()
        except RuntimeError:  # No event loop is running in this thread.
            return threading.current_thread()

    async def shielded(self, write: Callable[[], Awaitable[T]]) -> T:
        """Call ``write``, and let it finish even if the caller is cancelled."""
        import asyncio

        self._shielded = writing = asyncio.ensure_future(write())
        await asyncio.wait([writing])
        return writing.result()

    async def clean_up(
        self, action: Callable[[], Awaitable[None]], wait_us: int | None = None
    ) -> None:
        """Run ``action`` after the shielded write, in a task that can outlive the call."""
        import asyncio

        async def run() -> None:
            if self._shielded is not None:
                # The action is needed even if the write fails, because it may have been applied.
                await asyncio.gather(self._shielded, return_exceptions=True)
            await action()

        task = asyncio.create_task(run(), name="kvorum lease cleanup")
        _cleanups.add(task)
        task.add_done_callback(_cleanups.discard)
        if wait_us is None:
            await asyncio.wait([task], timeout=CLEANUP_WAIT_SECONDS)
            return
        cleanups, ended = self._runtime.lease_cleanups, Signal()
        cleanups[ended] = os.getpid()
        task.add_done_callback(lambda _: cleanups.pop(ended))
        task.add_done_callback(ended.set)
        if wait_us:
            await self._runtime.wait_for(ended, min(wait_us, round(CLEANUP_WAIT_SECONDS * 1e6)))
