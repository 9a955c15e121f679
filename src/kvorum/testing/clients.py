"""The blocking client for a simulated cluster. Virtual time advances while a call waits."""

from collections.abc import Iterable
from threading import Event
from typing import TYPE_CHECKING, Any, Final, TypeVar

from kvorum.base.overrides import override
from kvorum.base.terminal_text import escaped_line
from kvorum.client.core.session import ClientSession
from kvorum.client.net.addresses import Address
from kvorum.client.net.credentials import is_connection_url
from kvorum.client.ops import requests
from kvorum.client.ops.requests import Call, Request
from kvorum.client.runtime.blocking import BlockingRuntime
from kvorum.client.runtime.interface import Runtime
from kvorum.client.runtime.options import ClientOptions
from kvorum.client.runtime.turns import Signal
from kvorum.client.sync_client import Client
from kvorum.errors import BadRequest, Refused
from kvorum.simulator.plans.plan import FIRST_CLIENT
from kvorum.simulator.runtime.client_io import SimulatedIoAdapter
from kvorum.testing.leftover_threads import CLUSTER_ENDED

if TYPE_CHECKING:
    from kvorum.testing.cluster import Cluster

T = TypeVar("T")
C = TypeVar("C", bound=Call)

# While only long polls are waiting, virtual time normally runs no faster than real time. Right
# after a poll is sent, this much virtual time can pass without that limit, so that a response which
# is already available arrives at once.
POLL_ALLOWANCE_US: Final = 10_000
# After a write to a table that a client is polling, this much virtual time can pass without waiting
# for real time. This lets the nodes report the change to that client at once.
DELIVERY_ALLOWANCE_US: Final = 120_000


def refuse_tls(addresses: str | list[str], secure: str) -> None:
    if secure or any(
        map(is_connection_url, [addresses] if isinstance(addresses, str) else addresses)
    ):
        raise BadRequest(
            "a simulated cluster has no TLS and no credentials: connect without them, or test "
            "with real nodes started by `kvorum up --secure`"
        )


class SimulatedClient(Client):
    """A client whose requests go to a simulated cluster."""

    def __init__(
        self, cluster: "Cluster", addresses: str | list[str], *, secure: str = "", **options: Any
    ) -> None:
        refuse_tls(addresses, secure)
        self.cluster = cluster
        self.runtime = SimulatedRuntime(cluster, ClientOptions(addresses, **options))
        self.runtime.client = self


class SimulatedRuntime(BlockingRuntime):
    """Replaces the sockets and the clock with those of a simulated cluster."""

    new_call = Call

    def __init__(self, cluster: "Cluster", options: ClientOptions) -> None:
        self.cluster = cluster
        super().__init__(options)

    @override
    def connect_to(self, addresses: list[Address]) -> None:
        options = self.options
        self._io = self.cluster.join(
            addresses, options.only_given, self.timeout_us, options.software
        )
        self._session = self._io.session
        try:
            self.run(self._session.updates.make_request())
        except BaseException:
            self.close()
            raise

    @override
    def close(self) -> None:
        if not self.cluster.is_over:
            self.save_positions()
            with self.cluster.scheduler:
                self._io.call_session(lambda session: session.close())

    @override
    def session(self) -> ClientSession:
        return self._session

    @override
    def run(self, request: Request[T]) -> T:
        return Runtime.run(self, request)

    @override
    def draw_id(self) -> bytes:
        return self.cluster.draw(8)

    @override
    def now(self) -> int:
        return self.cluster.now

    @override
    def has_outlived_cluster(self) -> bool:
        return self.cluster.is_over

    @override
    def lease_now(self) -> int:
        return self.now()

    @override
    def sleep(self, duration: int) -> None:
        self._pause(duration, is_idle=False)

    @override
    def idle(self, duration: int) -> None:
        self._pause(duration, is_idle=True)

    @override
    def idle_unless(self, stopped: Event, duration: int) -> None:
        call = Call()
        start_timer(self.cluster, self._io, duration, call)
        self.cluster.scheduler.wait_until(lambda: not call.open or stopped.is_set(), is_idle=True)

    @override
    def wait_for(self, signal: Signal, duration: int | None) -> None:
        if signal.is_set:
            return
        call = start_timeout(self.cluster, self._io, duration, Call())
        self.cluster.scheduler.wait_until(lambda: not call.open or signal.is_set, is_idle=True)

    def _pause(self, duration: int, is_idle: bool) -> None:
        call = Call()
        start_timer(self.cluster, self._io, duration, call)
        self.cluster.scheduler.wait_until(lambda: not call.open, is_idle)

    @override
    def submit(self, batch: list[Any], call: Call) -> None:
        submit(self.cluster, self._io, batch, call)

    @override
    def wait(self, call: Call, batch: list[Any]) -> None:
        try:
            self.cluster.scheduler.wait_until(
                lambda: call.open <= call.enough, are_long_polls(batch)
            )
        except BaseException:
            abandon(self._session, batch)
            raise
        trace_outcomes(self.cluster, self._io, batch)

    @override
    def release(self, puts: Iterable[requests.Put[Any]]) -> None:
        with self.cluster.scheduler:
            for put in puts:
                self._session.release(put)


def _refuse_if_over(cluster: "Cluster") -> None:
    if cluster.is_over:
        cluster.scheduler.stop_if_left_over()
        raise Refused(CLUSTER_ENDED)


def submit(cluster: "Cluster", io: SimulatedIoAdapter, batch: list[Any], call: Call) -> None:
    """Send requests, and count them as pending in ``call``."""

    def send(session: ClientSession) -> None:
        for request in batch:
            request.on_done = call.settled
            call.open += 1
            session.submit(request)

    _refuse_if_over(cluster)
    with cluster.scheduler:
        io.call_session(send)
        if are_long_polls(batch):
            cluster.polled_tables.update(request.table for request in batch)
            cluster.scheduler.allow_idle(POLL_ALLOWANCE_US)


def are_long_polls(batch: list[Any]) -> bool:
    """Return whether all requests wait for a change, as those of ``changes`` and ``wait`` do."""
    return bool(batch) and all(request.is_long_poll for request in batch)


def start_timer(cluster: "Cluster", io: SimulatedIoAdapter, duration: int, call: Call) -> None:
    """Keep a call pending for ``duration`` microseconds of virtual time."""
    _refuse_if_over(cluster)
    call.open += 1
    with cluster.scheduler:
        io.world.schedule.after(duration, call.settled)


def start_timeout(cluster: "Cluster", io: SimulatedIoAdapter, duration: int | None, call: C) -> C:
    """Keep a call pending until a timeout, or forever if ``duration`` is None."""
    if duration is None:
        call.open += 1
    else:
        start_timer(cluster, io, max(0, duration), call)
    return call


def trace_outcomes(cluster: "Cluster", io: SimulatedIoAdapter, batch: list[Any]) -> None:
    """Add the outcomes of finished key requests to the trace."""
    for request in batch:
        # A poll of ``follow()`` names no table, so it may be waiting for any of them.
        is_polled = request.table in cluster.polled_tables or "" in cluster.polled_tables
        if isinstance(request, requests.Put) and is_polled:
            cluster.scheduler.allow_idle(DELIVERY_ALLOWANCE_US)
        if request.done and request.partition_key:
            kind = type(request).__name__.lower()
            key = escaped_line(request.partition_key.decode("utf-8", "backslashreplace"))
            error = request.error
            outcome = "ok" if error is None else f"{type(error).__name__}: {error}"
            cluster.record_step(
                f"client {io.host - FIRST_CLIENT + 1}: {kind} {request.table}/{key}: {outcome}"
            )


def abandon(session: ClientSession, batch: list[Any]) -> None:
    for request in batch:
        session.abandon(request)
