"""The blocking client's runtime: no event loop, no thread of its own, shareable between threads.

A ``Driver`` (``net/driver.py``) owns the connections, the locks and the series of put ids. A client
normally has one. At each call it checks whether that driver can be used, and creates another one:

- in a forked process, which must share neither sockets nor put ids with its parent;
- after gevent or eventlet has patched the standard library, because the existing locks and sockets
  would block all greenlets;
- for a nested call, from a signal handler or a finalizer that has interrupted a call of the same
  thread. The interrupted call may hold the driver's lock, or have left its session half updated.
"""

import os
import socket
import threading
from collections.abc import Iterable
from os import getpid
from typing import Any, Final, NamedTuple, TypeVar

from kvorum.base.overrides import override
from kvorum.client.core.session import ClientSession
from kvorum.client.net.addresses import Address, address_groups, refuse_simulated
from kvorum.client.net.driver import FORKED, BlockingCall, Driver, interrupted
from kvorum.client.net.sockets import Sockets, uses_greenlets
from kvorum.client.ops import requests
from kvorum.client.ops.requests import Call, Request
from kvorum.client.runtime.interface import Runtime
from kvorum.client.runtime.options import ClientOptions, warn_about_location
from kvorum.errors import NoNodeReachable, Refused

# The maximum depth of nested calls, such as those from signal handlers. Each level opens its own
# connections, so a handler that keeps interrupting itself would otherwise use up the process's file
# descriptors.
NESTING_MAX: Final = 16
NESTED_TOO_DEEPLY: Final = (
    f"calls of this client are nested too deeply: {NESTING_MAX} calls are in progress in this "
    "thread, each interrupting the one before. If a signal handler uses the client, make the "
    "handler run less often. If you use gevent or eventlet, monkey-patch the threading module "
    "too"
)
SHARED_THREAD: Final = (
    "another greenlet is using this client in the same thread: let gevent or eventlet "
    "monkey-patch the threading module too"
)

T = TypeVar("T")


class _Context(NamedTuple):
    """The circumstances in which a driver can be used."""

    pid: int
    uses_greenlets: bool
    # The number of calls in this thread that a signal handler or finalizer has interrupted.
    nesting: int


class BlockingRuntime(Runtime):
    """Runs requests over sockets, in the threads that wait for them. The constructor connects."""

    new_call: type[Call] = BlockingCall

    def __init__(self, options: ClientOptions) -> None:
        super().__init__(options.timeout_us)
        self.options = options
        attempts = address_groups(options.config.addresses)
        while True:
            try:
                self.connect_to(attempts.pop(0))
                return
            except NoNodeReachable:
                if not attempts:
                    raise

    def connect_to(self, addresses: list[Address]) -> None:
        """Connect through one group of addresses. A simulated runtime overrides this."""
        refuse_simulated(addresses)
        self._addresses = addresses
        self._is_closed = False
        # The driver for ordinary calls. A call that interrupts another call, for example from a
        # signal handler, uses a separate driver.
        self._driver = self._new_driver()
        self._drivers = {_Context(getpid(), uses_greenlets(), 0): self._driver}
        session = self._driver.session
        self.options.configure(session)
        try:
            session.start()
            self.run(session.updates.make_request())
            warn_about_location(session.routes)
        except BaseException:
            self.close()
            raise

    # Choosing a driver.

    def _new_driver(self) -> Driver:
        sockets = Sockets(is_direct=self.options.trust is None)
        session = self.options.new_session(sockets, self._addresses)
        return Driver(sockets, session)

    def _driver_for(self, caller: int) -> Driver:
        """Return a driver that the calling thread can use now."""
        driver = self._driver
        if (
            driver.pid == getpid()
            and driver.socket_class is socket.socket
            and caller not in driver.callers
        ):
            return driver
        self._drop_inherited()
        for nesting in range(NESTING_MAX):
            context = _Context(getpid(), uses_greenlets(), nesting)
            driver = self._drivers.get(context) or self._add_driver(context, caller)
            if nesting == 0:
                driver.socket_class = socket.socket
                self._driver = driver
            if caller not in driver.callers:
                return driver
        raise Refused(NESTED_TOO_DEEPLY)

    def _add_driver(self, context: _Context, caller: int) -> Driver:
        """Create a driver with the cluster's topology. It connects at its first request.

        No lock can protect this method, because a forked process might inherit the lock in a locked
        state. If several threads run the method at once, the atomic ``setdefault`` decides whose
        driver is kept.
        """
        if not self._is_closed:
            created = self._new_driver()
            created.session.inherit_from(self._driver.session)
            driver = self._drivers.setdefault(context, created)
            if driver is not created or self._is_closed:
                created.close(caller)
            return driver
        raise Refused("the client is closed")

    def _drop_inherited(self) -> None:
        """Release the drivers that belong to a parent process."""
        for context, driver in self._drivers.copy().items():
            if driver.pid != getpid():
                driver.leave_to_parent()
                if self._drivers.get(context) is driver:
                    self._drivers.pop(context, None)

    def _driver_of(self, put: requests.Put[Any]) -> Driver | None:
        """Return the driver that assigned a put's id, if that driver belongs to this process."""
        for driver in self._drivers.copy().values():
            if driver.session.client_id == put.client_id and driver.pid == getpid():
                return driver
        return None

    @override
    def draw_id(self) -> bytes:
        return os.urandom(8)

    @override
    def session(self) -> ClientSession:
        if self._is_closed:
            return self._driver.session
        return self._driver_for(threading.get_ident()).session

    @override
    def close(self) -> None:
        try:
            self.save_positions()
        finally:
            self._is_closed = True
            self._drop_inherited()
            for driver in self._drivers.copy().values():
                driver.close(threading.get_ident())

    # Running requests.

    # ``threading.get_ident`` is looked up at each call, because gevent and eventlet replace it with
    # a function that identifies the greenlet.

    @override
    def run(self, request: Request[T]) -> T:
        if self.iterators:
            self._read_earlier_states([request])
        caller = threading.get_ident()
        driver = self._driver
        # The first check of ``_driver_for`` is repeated here to save a call on the hot path.
        if (
            driver.pid != getpid()
            or driver.socket_class is not socket.socket
            or caller in driver.callers
        ):
            driver = self._driver_for(caller)
        if not driver.run_alone(request, caller):
            call = BlockingCall()
            driver.submit([request], call, caller)
            driver.wait(call, [request], caller)
        return request.outcome()

    @override
    def submit(self, batch: list[Any], call: BlockingCall) -> None:
        caller = threading.get_ident()
        if call.driver is None:
            call.driver = self._driver_for(caller)
            if batch and isinstance(batch[0], requests.Put) and batch[0].counter:
                # ``update`` is resending a put. It must use the original driver, because the put's
                # id is valid only in the session that issued it.
                call.driver = self._driver_of(batch[0])
        self._continued(call, batch, caller).submit(batch, call, caller)

    @override
    def wait(self, call: BlockingCall, batch: list[Any]) -> None:
        if batch:
            caller = threading.get_ident()
            self._continued(call, batch, caller).wait(call, batch, caller)

    def _continued(self, call: BlockingCall, batch: list[Any], caller: int) -> Driver:
        """Return the driver on which a call continues, after checking that it is still usable.

        Application code, such as a merge function, may have forked or switched greenlets since the
        call's last step.
        """
        driver = call.driver
        if driver is None or driver.pid != getpid():
            raise interrupted(batch, FORKED)
        if caller in driver.callers:
            raise interrupted(batch, SHARED_THREAD)
        return driver

    @override
    def release(self, puts: Iterable[requests.Put[Any]]) -> None:
        caller = threading.get_ident()
        for put in puts:
            driver = self._driver_of(put)
            if driver is not None and caller not in driver.callers:
                driver.release([put], caller)
