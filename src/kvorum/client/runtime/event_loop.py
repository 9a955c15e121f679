"""The asyncio client's runtime.

All tasks share the client's connections, which work like those of the blocking client.
``client/net/watchers.py`` attaches them to the event loop. The requests that tasks make within one
iteration of the loop are sent in one write per connection, and one timer covers all deadlines.

A client belongs to the event loop that connected it. In a forked process it moves to the event loop
that uses it first, with new connections and new put ids.
"""

import asyncio
import os
from collections.abc import Iterable
from functools import partial
from os import getpid
from time import monotonic_ns
from typing import Any

from kvorum.base.overrides import override
from kvorum.client.core.session import ClientSession
from kvorum.client.net import watchers
from kvorum.client.net.addresses import Address, address_groups, refuse_simulated
from kvorum.client.net.forks import release_after_fork
from kvorum.client.net.sockets import Sockets
from kvorum.client.ops import requests
from kvorum.client.ops.requests import Call
from kvorum.client.runtime.async_interface import AsyncRuntime
from kvorum.client.runtime.options import ClientOptions, warn_about_location
from kvorum.errors import NoNodeReachable, Refused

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


class EventLoopRuntime(AsyncRuntime):
    """Runs requests over sockets that an event loop watches."""

    new_call: type[Call] = _Call

    def __init__(self, options: ClientOptions) -> None:
        super().__init__(options.timeout_us)
        self.options = options
        self.current_session: ClientSession | None = None
        self._loop: asyncio.AbstractEventLoop
        self._sockets: Sockets
        self._watcher: watchers.Watcher
        self._pid = 0  # The process that owns the sockets, or 0 if there are none.
        self._has_connected = False
        self._is_closed = False
        self._is_flushing = False  # Whether a flush is scheduled in the event loop.
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = 0

    @property
    def is_open(self) -> bool:
        return self._has_connected and not self._is_closed

    async def connect(self) -> None:
        if self.current_session is not None:
            raise Refused("a client can connect only once; create a new client")
        _running_loop()
        attempts = address_groups(self.options.config.addresses)
        while True:
            try:
                await self.connect_to(attempts.pop(0))
                self._has_connected = True
                return
            except NoNodeReachable:
                if not attempts:
                    raise

    async def connect_to(self, addresses: list[Address]) -> None:
        """Connect through one group of addresses. A simulated runtime overrides this."""
        refuse_simulated(addresses)
        self._addresses = addresses
        self._is_closed = False
        session = self._open_session()
        self.options.configure(session)
        try:
            session.start()
            await self.run(session.updates.make_request())
            warn_about_location(session.routes)
        except BaseException:
            await self.close()
            raise

    def _open_session(self) -> ClientSession:
        """Create the resources that belong to one process and its running event loop."""
        loop = _running_loop()
        sockets = Sockets()
        session = self.options.new_session(sockets, self._addresses)
        self._watcher = watchers.watch(loop, sockets, partial(self._on_events, session))
        self._loop, self._sockets, self.current_session = loop, sockets, session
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

    @override
    async def close(self) -> None:
        try:
            await self.save_positions()
        finally:
            self._disconnect()

    def _disconnect(self) -> None:
        if self.current_session is None or self._is_closed:
            return
        if self._pid != getpid():
            self._leave_to_parent()
        else:
            self.check_loop()
            self.current_session.close()
            self._watcher.stop()
            self._sockets.shut()
            if self._timer is not None:
                self._timer.cancel()
                self._timer = None
        self._is_closed = True

    # Running requests.

    @override
    def draw_id(self) -> bytes:
        return os.urandom(8)

    @override
    def session(self) -> ClientSession:
        if self.current_session is None:
            raise Refused("the client is not connected: use it within 'async with', or await it")
        return self.current_session

    @override
    def submit(self, batch: list[Any], call: _Call) -> None:
        session = self.session()
        if self._pid != getpid():
            session = self._move_to_this_process(session)
        self.check_loop()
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
    async def wait(self, call: _Call, batch: list[Any]) -> None:
        if call.open <= call.enough:
            return
        session = self.session()
        call.future = self._loop.create_future()
        try:
            await call.future
        except BaseException:
            for request in batch:
                session.abandon(request)
            raise

    @override
    def release(self, puts: Iterable[requests.Put[Any]]) -> None:
        if self.current_session is not None:
            for put in puts:
                # Skip puts that were made before a fork, because they belong to the parent
                # process's session.
                if put.client_id == self.current_session.client_id:
                    self.current_session.release(put)

    def check_loop(self) -> None:
        """Reject a call from another event loop, whose requests would never be processed."""
        if _running_loop() is not self._loop:
            raise Refused(OTHER_LOOP)

    def _is_inherited(self, session: ClientSession) -> bool:
        """Return whether a callback was scheduled by the parent of this forked process."""
        return session is not self.current_session or self._pid != getpid()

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
