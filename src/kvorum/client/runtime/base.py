"""The parts of a runtime that send no requests: the routes, the clock, pauses and randomness.

The runtimes of a simulated cluster use virtual time and seeded randomness.
Times and durations are in microseconds.
"""

from __future__ import annotations

import os
import threading
import time
from abc import ABC, abstractmethod
from contextlib import contextmanager, suppress
from typing import TYPE_CHECKING, Any, Final, NoReturn
from weakref import WeakValueDictionary

from kvorum.base.operating_system import elapsed_us
from kvorum.base.overrides import override
from kvorum.client.locks.observed_versions import ObservedVersions
from kvorum.client.ops.bulk_window import BulkWindow
from kvorum.client.results import NOT_PICKLABLE
from kvorum.client.runtime.turns import Signal, Turn, Turns
from kvorum.errors import Overloaded
from kvorum.model.cluster.regions import view_of

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from threading import Event

    from kvorum.client.core.routing import Routes
    from kvorum.client.core.session import ClientSession
    from kvorum.client.earlier_states import EarlierStates
    from kvorum.client.ops.requests import Put
    from kvorum.model.cluster.topology import Topology
    from kvorum.wire.messages import Message

FEED_STARTS_TOO_SLOWLY: Final = (
    "the request was not sent, because it must follow the start of a change feed of this client, "
    "which took the whole timeout. Try again, or raise timeout_seconds"
)


class BaseRuntime(ABC):
    """The part that is the same for the blocking client and the asyncio client."""

    def __init__(self, timeout_us: int) -> None:
        # The client stays alive while a table uses its runtime. A type would be an import cycle.
        self.client: Any = None
        self.bulk_window = BulkWindow()
        self.timeout_us = timeout_us  # The timeout of one request.
        # Readers of named change feeds, whose positions are saved when the client is closed.
        self.readers: dict[Any, None] = {}
        # The tasks that are starting change feeds. New requests wait until these tasks have
        # finished. Always empty in the blocking client.
        self.starting_feeds: dict[Any, None] = {}
        self.observed_leases = ObservedVersions()
        # The latest lease of each lock, by table and name. Its renewal keeps a held lease alive.
        self.lock_leases: WeakValueDictionary[tuple[str, str], Any] = WeakValueDictionary()
        # The ends of the cleanups that calls have left to the background, with their process ids.
        self.lease_cleanups: dict[Signal, int] = {}
        # The calls that are acquiring a lock, by process id, table and name. Only the first of them
        # sends requests.
        self.lock_contenders: WeakValueDictionary[tuple[int, str, str], Turns] = (
            WeakValueDictionary()
        )
        # For each set, the asyncio calls that have not sent their change yet, in order.
        self.unsent_set_changes: WeakValueDictionary[tuple[str, bytes, bytes], Turns] = (
            WeakValueDictionary()
        )
        # The ranges and listings that are being iterated (``earlier_states.py``).
        self.iterators: dict[EarlierStates, None] = {}
        # For each table, the asyncio calls whose writes wait for the reads of earlier states.
        self.waiting_writes: dict[str, Turns] = {}

    @contextmanager
    def iterating(self, iterator: EarlierStates) -> Iterator[None]:
        """Keep an iterator from meeting the writes that this client makes within the block."""
        self.iterators[iterator] = None
        try:
            yield
        finally:
            del self.iterators[iterator]

    @abstractmethod
    def session(self) -> ClientSession:
        """Return the session of a client that is connected."""

    def has_outlived_cluster(self) -> bool:
        """Hook: return whether the client belongs to a simulated cluster that has ended."""
        return False

    @property
    def routes(self) -> Routes:
        """The topology, the client's region and its connections to nodes."""
        return self.session().routes

    @property
    def local_topology(self) -> Topology:
        """The topology, restricted to the client's region."""
        routes = self.routes
        assert routes.topology is not None
        return view_of(routes.topology, routes.region or "")

    def all_nodes_handle(self, kind: type[Message]) -> bool:
        """Return whether all nodes to which the client is connected handle a type of request."""
        connections = list(self.routes.connections)  # Another thread may change the list.
        return all(connection.handles(kind) for connection in connections if connection.ready)

    @abstractmethod
    def release(self, puts: Iterable[Put[Any]]) -> None:
        """Declare that these puts will not be resent, so that nodes can forget their ids."""

    @abstractmethod
    def draw_id(self) -> bytes:
        """Return eight random bytes."""

    def random_below(self, limit: int) -> int:
        return int.from_bytes(self.draw_id()) % limit

    def now(self) -> int:
        return time.monotonic_ns() // 1000

    def lease_now(self) -> int:
        """Return the time by which a holder measures its lease. It is not comparable with ``now``.

        Unlike a timeout, a lease also runs out while its holder's machine is suspended.
        """
        return elapsed_us()

    def running_lease_cleanups(self) -> list[Signal]:
        """Return the ends of this process's cleanups. A fork does not copy their threads."""
        cleanups = list(self.lease_cleanups.items())
        return [ended for ended, process in cleanups if process == os.getpid()]

    @override
    def __reduce__(self) -> NoReturn:
        raise TypeError(NOT_PICKLABLE)


class Pauses(BaseRuntime):
    """Waits by blocking the thread."""

    def sleep(self, duration: int) -> None:
        time.sleep(duration / 1_000_000)

    def idle(self, duration: int) -> None:
        """Sleep during background work. Unlike ``sleep``, this does not advance simulated time."""
        self.sleep(duration)

    def idle_unless(self, stopped: Event, duration: int) -> None:
        """Pause like ``idle``, but return as soon as ``stopped`` is set."""
        stopped.wait(duration / 1_000_000)

    def wait_for(self, signal: Signal, duration: int | None) -> None:
        """Wait until another thread sets the signal, but for at most ``duration``."""
        # Unlike an Event, a plain lock can be used by a signal handler that interrupts this wait.
        gate = threading.Lock()
        gate.acquire()

        def wake() -> None:
            with suppress(RuntimeError):  # The gate is open already.
                gate.release()

        signal.wake = wake
        if not signal.is_set:
            seconds = -1 if duration is None else max(0, duration) / 1_000_000
            gate.acquire(timeout=min(seconds, threading.TIMEOUT_MAX))

    def _wait_for_feeds(self, timeout_us: int) -> int:
        """Do not wait, because ``changes()`` returns only when the feed has started."""
        return timeout_us

    def _turn_to_write(self, table: str) -> Turn:
        """Return a turn that has come, because the writes of different threads have no order."""
        return Turns().join()


class AsyncPauses(BaseRuntime):
    """Waits in the event loop.

    The methods import asyncio locally, so that the blocking client does not have to load it.
    """

    async def sleep(self, duration: int) -> None:
        import asyncio

        await asyncio.sleep(duration / 1_000_000)

    async def idle(self, duration: int) -> None:
        """Sleep during background work. Unlike ``sleep``, this does not advance simulated time."""
        await self.sleep(duration)

    async def wait_for(self, signal: Signal, duration: int | None) -> None:
        """Wait until another task sets the signal, but for at most ``duration``."""
        import asyncio

        if signal.is_set:
            return
        loop = asyncio.get_running_loop()
        woken: asyncio.Future[None] = loop.create_future()

        def wake() -> None:
            if not woken.done():
                woken.set_result(None)

        signal.wake = wake
        timer = None if duration is None else loop.call_later(duration / 1_000_000, wake)
        try:
            await woken
        finally:
            if timer is not None:
                timer.cancel()

    @contextmanager
    def _turn_to_write(self, table: str) -> Iterator[Turn]:
        """Queue a call, so that its writes do not overtake those of a task that reads first."""
        turns = self.waiting_writes.setdefault(table, Turns(are_instant=True))
        try:
            with turns.join() as turn:
                yield turn
        finally:
            if not turns.queue:
                del self.waiting_writes[table]

    async def _wait_for_feeds(self, timeout_us: int) -> int:
        """Wait for the change feeds that are starting, and return what is left of a timeout."""
        deadline = self.now() + timeout_us
        for task in list(self.starting_feeds):
            started = Signal()
            task.add_done_callback(started.set)
            await self.wait_for(started, deadline - self.now())
            if not started.is_set or self.now() >= deadline:
                raise Overloaded(FEED_STARTS_TOO_SLOWLY)
        return max(1, deadline - self.now())
