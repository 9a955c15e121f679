"""The asyncio client: the same store as coroutines, on whatever event loop runs.

Requests of many tasks share the connections, which are those of the blocking client. The event loop
watches the selector behind them as if it were a socket. What tasks ask for within one round of the
loop leaves in one write per connection, and one alarm stands for all deadlines.
"""

import asyncio
import os
import warnings
from collections.abc import Iterable
from time import monotonic_ns
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self, overload

from kvorum.client import arguments, requests
from kvorum.client.addresses import Address, in_turn
from kvorum.client.arguments import BYTES, Codec, V
from kvorum.client.async_calls import AsyncTableCalls
from kvorum.client.async_cluster_calls import AsyncStoreCalls
from kvorum.client.logins import read_login
from kvorum.client.requests import Call
from kvorum.client.session import Session
from kvorum.client.sockets import Sockets
from kvorum.client.store import refer_to_tables
from kvorum.errors import NoNodeReachable, Refused

OTHER_LOOP = "this client belongs to the event loop that connected it: connect in this one too"


class _Call(Call):
    """A task that waits."""

    __slots__ = ("future",)

    def __init__(self) -> None:
        super().__init__()
        self.future: asyncio.Future[None] | None = None

    def wake(self) -> None:
        if self.future is not None and not self.future.done():
            self.future.set_result(None)


class AsyncTable(AsyncTableCalls[V]):
    """One table: ``await table[key]`` reads the one value, ``await table.set(...)`` replaces it.

    Its methods are those of ``Table``, as coroutines. There is no assignment, ``del`` or ``in``:
    Python cannot wait within them.
    """

    __slots__ = ()

    if not TYPE_CHECKING:  # Type checkers say by themselves that there is no such thing.

        def __setitem__(self, key, value):
            raise TypeError("an assignment cannot be awaited: write await table.set(key, value)")

        def __delitem__(self, key):
            raise TypeError("del cannot be awaited: write await table.delete(key)")

        def __contains__(self, key):
            raise TypeError("in cannot be awaited: write if await table.get(key)")


class AsyncClient(AsyncStoreCalls):
    """An asyncio client of a cluster; made by ``kvorum.aconnect``, entered by ``async with``."""

    _call = _Call

    def __init__(
        self, addresses: str | list[str], *, timeout_seconds: float = 10.0,
        only_given: bool = False, software: str = "", secure: str = "", zone: str = "",
    ) -> None:  # fmt: skip
        """``secure`` is a file with the cluster's CA, unless ``addresses`` has it."""
        self._zone = zone
        login = self._login = read_login(addresses, secure)
        self._trust = login.trust()
        self._only_given = only_given
        self._timeout = arguments.timeout_microseconds(timeout_seconds)
        self._software = software
        self._session: Session | None = None
        self._loop: asyncio.AbstractEventLoop
        self._sockets: Sockets
        self._is_flushing = False  # at the end of this round of the loop
        self._alarm: asyncio.TimerHandle | None = None
        self._alarm_at = 0

    async def connect(self) -> Self:
        """Connect; ``async with`` does it by itself."""
        if self._session is not None:
            raise Refused("a client connects once; make another one")
        attempts = in_turn(self._login.addresses)
        while True:
            try:
                await self._connect(attempts.pop(0))
                return self
            except NoNodeReachable:
                if not attempts:
                    raise

    async def _connect(self, addresses: list[Address]) -> None:
        self._loop = asyncio.get_running_loop()
        self._sockets = Sockets()
        self._session = Session(
            self._sockets, addresses, os.urandom(8), self._software, self._timeout
        )
        self._session.user, self._session.key = self._login.user, self._login.key
        self._session.trust = self._trust
        self._session.routes.only_given = self._only_given
        self._session.routes.zone = self._zone
        self._loop.add_reader(self._sockets.fileno(), self._on_events, self._session)
        try:
            self._session.start()
            await self._run(self._session.updates.make_question())
            if problem := self._session.routes.zone_problem():
                warnings.warn(problem, stacklevel=4)  # the line that connects
        except BaseException:
            await self.close()
            raise

    async def close(self) -> None:
        """End all connections. Requests of other tasks end with an error."""
        if self._session is not None and not self._session.closed:
            self._check_loop()
            self._session.close()
            self._loop.remove_reader(self._sockets.fileno())
            self._sockets.shut()
            if self._alarm is not None:
                self._alarm.cancel()
                self._alarm = None

    async def __aenter__(self) -> Self:
        return await self.connect()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:  # fmt: skip
        await self.close()

    # The store.

    @overload
    def table(self, name: str) -> AsyncTable: ...
    @overload
    def table(self, name: str, *, values: Codec[V]) -> AsyncTable[V]: ...
    def table(self, name: str, *, values: Codec[Any] = BYTES) -> AsyncTable[Any]:
        """Return a table by name; nothing is asked until its first use.

        The table ``default`` is always there. ``values`` says what the values are: ``kvorum.TEXT``,
        ``kvorum.JSON`` or a codec of one's own; bytes if it is left out.
        """
        return AsyncTable(self, arguments.table_name(name), arguments.codec_of(values))

    # Running requests.

    def _draw_id(self) -> bytes:
        return os.urandom(8)

    def _entered(self) -> Session:
        if self._session is None:
            raise Refused("the client is not connected: use it within 'async with'")
        return self._session

    def _submit(self, made: list[Any], call: _Call) -> None:
        session = self._entered()
        self._check_loop()
        self._sockets.now = monotonic_ns() // 1000
        for request in made:
            request.on_done = call.settled
            call.open += 1
            session.submit(request)
        if not self._is_flushing:
            self._is_flushing = True
            self._loop.call_soon(self._flush)
        self._set_alarm(session)

    async def _wait(self, call: _Call, made: list[Any]) -> None:
        if call.open <= call.enough:
            return
        call.future = self._loop.create_future()
        try:
            await call.future
        except BaseException:
            for request in made:
                self._entered().abandon(request)
            raise

    def _release(self, puts: Iterable[requests.Put[Any]]) -> None:
        if self._session is not None:
            for put in puts:
                self._session.release(put)

    def _check_loop(self) -> None:
        """Refuse a caller in another event loop: what it hands over here would never be run."""
        if asyncio.get_running_loop() is not self._loop:
            raise Refused(OTHER_LOOP)

    def _flush(self) -> None:
        self._is_flushing = False
        self._sockets.flush()

    def _on_events(self, session: Session) -> None:
        """Called by the loop when something has arrived or can be sent."""
        self._sockets.now = monotonic_ns() // 1000
        self._sockets.deliver_events(self._sockets.watch(0), session)
        self._sockets.flush()
        self._set_alarm(session)

    def _on_alarm(self, session: Session) -> None:
        self._alarm = None
        self._sockets.now = monotonic_ns() // 1000
        session.advance()
        self._sockets.flush()
        self._set_alarm(session)

    def _set_alarm(self, session: Session) -> None:
        """Set the alarm for what falls due next, unless it rings before that anyway."""
        deadline = session.next_deadline()
        if deadline < 0 or (self._alarm is not None and self._alarm_at <= deadline):
            return
        if self._alarm is not None:
            self._alarm.cancel()
        self._alarm_at = deadline
        delay_seconds = max(0, deadline - self._sockets.now) / 1_000_000
        self._alarm = self._loop.call_later(delay_seconds, self._on_alarm, session)


refer_to_tables(AsyncClient, AsyncTable)
