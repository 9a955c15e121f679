"""The two ways in which an asyncio event loop learns that a client's sockets are ready."""

import asyncio
import threading
from collections.abc import Callable
from typing import Protocol

from kvorum.client.net.sockets import Sockets


class Watcher(Protocol):
    """Calls a function in the event loop whenever a socket is ready."""

    def stop(self) -> None:
        """Stop watching, so that the sockets can be closed. Called in the event loop."""


def watch(
    loop: asyncio.AbstractEventLoop, sockets: Sockets, on_ready: Callable[[], None]
) -> Watcher:
    """Call ``on_ready`` in the loop whenever ``sockets.watch`` has something to report."""
    if sockets.fileno() >= 0:
        try:
            return _DescriptorWatcher(loop, sockets, on_ready)
        except NotImplementedError:
            pass  # This event loop cannot watch descriptors.
    return _ThreadWatcher(loop, sockets, on_ready)


class _DescriptorWatcher:
    """Lets the event loop watch the descriptor of the client's epoll or kqueue object."""

    def __init__(
        self, loop: asyncio.AbstractEventLoop, sockets: Sockets, on_ready: Callable[[], None]
    ) -> None:
        self._loop = loop
        self._descriptor = sockets.fileno()
        loop.add_reader(self._descriptor, on_ready)

    def stop(self) -> None:
        self._loop.remove_reader(self._descriptor)


class _ThreadWatcher:
    """Waits in a thread. Windows needs this, because its default event loop has no ``add_reader``.

    The thread only waits. All reading and writing happens in the event loop.
    """

    def __init__(
        self, loop: asyncio.AbstractEventLoop, sockets: Sockets, on_ready: Callable[[], None]
    ) -> None:
        self._loop = loop
        self._sockets = sockets
        self._on_ready = on_ready
        self._is_stopped = False
        self._handled = threading.Semaphore(0)
        self._thread = threading.Thread(target=self._run, name="kvorum-watch", daemon=True)
        self._thread.start()

    def stop(self) -> None:
        self._is_stopped = True
        self._sockets.wake()
        self._handled.release()
        self._thread.join()

    def _run(self) -> None:
        while not self._is_stopped:
            if not self._sockets.watch(None):
                continue
            try:
                self._loop.call_soon_threadsafe(self._handle)
            except RuntimeError:
                return  # The program has closed the event loop without closing the client.
            # Wait until the event loop has read the sockets. The sockets stay ready until then, so
            # watching them again now would be a busy loop.
            self._handled.acquire()

    def _handle(self) -> None:
        try:
            if not self._is_stopped:
                self._on_ready()
        finally:
            self._handled.release()
