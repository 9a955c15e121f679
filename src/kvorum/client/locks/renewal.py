"""Runs the renewals of a lease in the background.

This is the only part of a lease that differs between the blocking client, which uses a thread, and
the asyncio client, which uses a task.
"""

from __future__ import annotations

import threading
from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kvorum.client.ops.runtime import AsyncRuntime, Runtime


class Renewal:
    """A thread that calls ``renew``, which returns the pause before the next call, or None."""

    def __init__(self, client: Runtime) -> None:
        self.mutex = threading.Lock()  # Held during each write of the lease.
        self._client = client
        self._stopped = threading.Event()
        self._thread: threading.Thread | None = None

    def start(self, renew: Callable[[], int | None], first_pause_us: int) -> None:
        def run() -> None:
            pause: int | None = first_pause_us
            while pause is not None:
                self._client._idle_unless(self._stopped, pause)
                pause = None if self._stopped.is_set() else renew()

        self._thread = threading.Thread(target=run, name="kvorum lease renewal", daemon=True)
        self._thread.start()

    def stop(self) -> None:
        self._stopped.set()
        if self._thread is not None and self._thread is not threading.current_thread():
            self._thread.join()


class AsyncRenewal:
    """A task that calls ``renew``, which returns the pause before the next call, or None."""

    def __init__(self, client: AsyncRuntime) -> None:
        import asyncio  # Imported here so that the blocking client does not load it.

        self.mutex = asyncio.Lock()  # Held during each write of the lease.
        self._client = client
        self._task: asyncio.Task[None] | None = None

    def start(self, renew: Callable[[], Awaitable[int | None]], first_pause_us: int) -> None:
        import asyncio

        async def run() -> None:
            pause: int | None = first_pause_us
            while pause is not None:
                await self._client._idle(pause)
                pause = await renew()

        self._task = asyncio.create_task(run(), name="kvorum lease renewal")

    async def stop(self) -> None:
        import asyncio

        if self._task is not None and not self._task.done():
            self._task.cancel()
            await asyncio.wait([self._task])
