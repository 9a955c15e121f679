"""The asyncio client.

All tasks share the client's connections, which work like those of the blocking client.
``client/net/watchers.py`` attaches them to the event loop. The requests that tasks make within one
iteration of the loop are sent in one write per connection, and one timer covers all deadlines.

A client belongs to the event loop that connected it. In a forked process it moves to the event loop
that uses it first, with new connections and new put ids.
"""

import asyncio
import os
import warnings
from collections.abc import Generator, Iterable
from functools import partial
from os import getpid
from time import monotonic_ns
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self, overload

from kvorum.client import arguments
from kvorum.client.api.async_admin_methods import AsyncStoreCalls
from kvorum.client.api.async_table_methods import AsyncTableCalls
from kvorum.client.arguments import BYTES, Codec, V
from kvorum.client.core.session import ClientSession
from kvorum.client.net import watchers
from kvorum.client.net.addresses import Address, address_groups
from kvorum.client.net.credentials import read_connection_config
from kvorum.client.net.forks import release_after_fork
from kvorum.client.net.sockets import Sockets
from kvorum.client.ops import requests
from kvorum.client.ops.requests import Call
from kvorum.client.results import refer_to_tables
from kvorum.client.telemetry.log import SessionLog
from kvorum.errors import NoNodeReachable, Refused
from kvorum.overrides import override

OTHER_LOOP = (
    "this client belongs to the event loop that connected it, and cannot be used in another "
    "one; connect a separate client in this loop"
)
NO_LOOP = (
    "kvorum.aconnect() needs a running asyncio event loop, and none is running. Call it within "
    "asyncio.run(). Under trio or another async library, use kvorum.connect() in a worker thread"
)


def _running_loop() -> asyncio.AbstractEventLoop:
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        raise Refused(NO_LOOP) from None


class _Call(Call):
    """A task that waits for responses."""

    __slots__ = ("future",)

    def __init__(self) -> None:
        super().__init__()
        self.future: asyncio.Future[None] | None = None

    @override
    def wake(self) -> None:
        if self.future is not None and not self.future.done():
            self.future.set_result(None)


class AsyncTable(AsyncTableCalls[V]):
    """A table of the asyncio client, as returned by ``client.table(name)``.

    It has the methods of ``Table``, as coroutines. ``await table[key]`` returns a key's value.
    Assignment, ``del`` and ``in`` cannot be awaited, so use ``set``, ``delete`` and ``get``
    instead.

    Keys and sort keys are ``bytes`` or ``str``. Any request can raise ``UnknownTable``,
    ``NotAllowed``, ``Throttled``, ``Overloaded``, ``QuorumNotMet`` or ``NoNodeReachable``, and any
    write can raise ``OutcomeUnknown``.
    """

    __slots__ = ()

    # Hidden from type checkers, so that they report these operations as errors.
    if not TYPE_CHECKING:

        def __setitem__(self, key, value):
            raise TypeError(
                "an assignment cannot be awaited, so `table[key] = value` does not work with "
                "the async client: write `await table.set(key, value)`"
            )

        def __delitem__(self, key):
            raise TypeError(
                "`del` cannot be awaited, so `del table[key]` does not work with the async "
                "client: write `await table.delete(key)`"
            )

        def __contains__(self, key):
            raise TypeError(
                "`in` cannot be awaited, so `key in table` does not work with the async client: "
                "write `if await table.get(key)`"
            )


class AsyncClient(AsyncStoreCalls):
    """An asyncio client of a cluster. Create one with ``kvorum.aconnect``.

    ``async with`` connects and closes it, and ``await`` only connects it. Use ``table`` to read and
    write keys. All tasks of one event loop can share a client.
    """

    _call = _Call

    def __init__(
        self,
        addresses: str | list[str],
        *,
        timeout_seconds: float = 10.0,
        only_given: bool = False,
        software: str = "",
        secure: str = "",
        zone: str = "",
        region: str = "",
    ) -> None:
        """Create an unconnected client. See ``kvorum.connect`` for the arguments.

        ``software`` is the name that the client reports to nodes in the handshake.
        """
        super().__init__()
        self._zone = zone
        self._region = region
        config = self._config = read_connection_config(addresses, secure)
        self._trust = config.trust()
        self._only_given = only_given
        self._timeout = arguments.timeout_microseconds(timeout_seconds)
        self._software = software
        self._session: ClientSession | None = None
        self._loop: asyncio.AbstractEventLoop
        self._sockets: Sockets
        self._watcher: watchers.Watcher
        self._pid = 0  # The process that owns the sockets, or 0 if there are none.
        self._has_connected = False
        self._is_closed = False
        self._is_flushing = False  # Whether a flush is scheduled in the event loop.
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = 0

    async def connect(self) -> Self:
        """Connect to the cluster and return this client. ``async with`` and ``await`` call this.

        Raises ``NoNodeReachable`` if no node responds, ``NotAllowed`` if TLS or the credentials are
        rejected, and ``Refused`` if the client has been connected before.
        """
        if self._session is not None:
            raise Refused("a client can connect only once; create a new client")
        _running_loop()
        attempts = address_groups(self._config.addresses)
        while True:
            try:
                await self._connect(attempts.pop(0))
                self._has_connected = True
                return self
            except NoNodeReachable:
                if not attempts:
                    raise

    async def _connect(self, addresses: list[Address]) -> None:
        self._addresses = addresses
        self._is_closed = False
        session = self._open_session()
        session.user, session.key = self._config.user, self._config.key
        session.trust = self._trust
        session.routes.only_given = self._only_given
        session.routes.zone = self._zone
        session.routes.wanted_region = self._region
        try:
            session.start()
            await self._run(session.updates.make_request())
            for problem in (session.routes.region_problem(), session.routes.zone_problem()):
                if problem:
                    # This stack level makes the warning point to the code that called ``connect``.
                    warnings.warn(problem, stacklevel=4)
        except BaseException:
            await self.close()
            raise

    def _open_session(self) -> ClientSession:
        """Create the resources that belong to one process and its running event loop."""
        loop = _running_loop()
        sockets = Sockets()
        session = ClientSession(
            sockets, self._addresses, os.urandom(8), self._software, self._timeout
        )
        session.observer = SessionLog()
        self._watcher = watchers.watch(loop, sockets, partial(self._on_events, session))
        self._loop, self._sockets, self._session = loop, sockets, session
        self._pid = getpid()
        self._is_flushing = False
        self._timer = None
        release_after_fork(self._leave_to_parent)
        return session

    def _leave_to_parent(self) -> None:
        """Release the descriptors that a forked process has inherited.

        The parent's event loop is not touched, because both processes share its selector. If that
        loop is still open, the descriptor that it watches must stay open too.
        """
        if self._pid not in (0, getpid()):
            self._pid = 0
            self._sockets.leave(keep_selector=not self._loop.is_closed())

    def _move_to_this_process(self, inherited: ClientSession) -> ClientSession:
        self._leave_to_parent()
        if self._is_closed:
            raise Refused("the client is closed")
        session = self._open_session()
        session.inherit_from(inherited)
        return session

    async def close(self) -> None:
        """Save the positions of change feeds, and close all connections.

        Pending requests of other tasks fail: writes that were already sent raise
        ``OutcomeUnknown``. In a forked process, this does not affect the parent's connections.
        """
        try:
            await self._save_positions()
        finally:
            self._disconnect()

    def _disconnect(self) -> None:
        if self._session is None or self._is_closed:
            return
        if self._pid != getpid():
            self._leave_to_parent()
        else:
            self._check_loop()
            self._session.close()
            self._watcher.stop()
            self._sockets.shut()
            if self._timer is not None:
                self._timer.cancel()
                self._timer = None
        self._is_closed = True

    def __await__(self) -> Generator[Any, None, Self]:
        """Connect, unless the client is connected: ``client = await kvorum.aconnect()``."""
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Self:
        if self._has_connected and not self._is_closed:
            return self
        return await self.connect()

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self.close()

    # Tables.

    @overload
    def table(self, name: str) -> AsyncTable: ...
    @overload
    def table(self, name: str, *, values: Codec[V] | type[V]) -> AsyncTable[V]: ...
    def table(self, name: str, *, values: Codec[Any] | type[Any] = BYTES) -> AsyncTable[Any]:
        """Return the table with this name. The table ``default`` always exists.

        ``values`` is the codec for the table's values: ``kvorum.TEXT``, ``kvorum.JSON`` or your own
        ``kvorum.Codec``. It can also be a dataclass, a ``msgspec.Struct`` or a pydantic model,
        whose instances are then stored as JSON. Without it, values are ``bytes``.

        This call sends no request. If the table does not exist, its first use raises
        ``UnknownTable``.
        """
        return AsyncTable(self, arguments.table_name(name), arguments.codec_of(values))

    # Running requests.

    @override
    def _draw_id(self) -> bytes:
        return os.urandom(8)

    @override
    def _entered(self) -> ClientSession:
        if self._session is None:
            raise Refused("the client is not connected: use it within 'async with', or await it")
        return self._session

    @override
    def _submit(self, batch: list[Any], call: _Call) -> None:
        session = self._entered()
        if self._pid != getpid():
            session = self._move_to_this_process(session)
        self._check_loop()
        self._sockets.now = monotonic_ns() // 1000
        for request in batch:
            request.on_done = call.settled
            call.open += 1
            session.submit(request)
        if not self._is_flushing:
            self._is_flushing = True
            self._loop.call_soon(self._flush, session)
        self._set_timer(session)

    @override
    async def _wait(self, call: _Call, batch: list[Any]) -> None:
        if call.open <= call.enough:
            return
        session = self._entered()
        call.future = self._loop.create_future()
        try:
            await call.future
        except BaseException:
            for request in batch:
                session.abandon(request)
            raise

    @override
    def _release(self, puts: Iterable[requests.Put[Any]]) -> None:
        if self._session is not None:
            for put in puts:
                # Skip puts that were made before a fork, because they belong to the parent
                # process's session.
                if put.client_id == self._session.client_id:
                    self._session.release(put)

    def _check_loop(self) -> None:
        """Reject a call from another event loop, whose requests would never be processed."""
        if _running_loop() is not self._loop:
            raise Refused(OTHER_LOOP)

    def _is_inherited(self, session: ClientSession) -> bool:
        """Return whether a callback was scheduled by the parent of this forked process."""
        return session is not self._session or self._pid != getpid()

    def _flush(self, session: ClientSession) -> None:
        if self._is_inherited(session):
            return
        self._is_flushing = False
        self._sockets.flush()

    def _on_events(self, session: ClientSession) -> None:
        """Called by the event loop when a socket is readable or writable."""
        if self._is_inherited(session):
            return
        self._sockets.now = monotonic_ns() // 1000
        self._sockets.deliver_events(self._sockets.watch(0), session)
        self._sockets.flush()
        self._set_timer(session)

    def _on_timer(self, session: ClientSession) -> None:
        if self._is_inherited(session):
            return
        self._timer = None
        self._sockets.now = monotonic_ns() // 1000
        session.advance()
        self._sockets.flush()
        self._set_timer(session)

    def _set_timer(self, session: ClientSession) -> None:
        """Set the timer to the session's next deadline, unless the timer is already set earlier."""
        deadline = session.next_deadline()
        if deadline < 0 or (self._timer is not None and self._timer_at <= deadline):
            return
        if self._timer is not None:
            self._timer.cancel()
        self._timer_at = deadline
        delay_seconds = max(0, deadline - self._sockets.now) / 1_000_000
        self._timer = self._loop.call_later(delay_seconds, self._on_timer, session)


refer_to_tables(AsyncClient, AsyncTable)
