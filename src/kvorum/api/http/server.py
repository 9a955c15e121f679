"""The state that all connections of one HTTP port share, and the interface for an API.

The server parses requests, keeps them in order and limits their resource usage. It runs directly on
the node's event loop, because an ASGI server costs several times as much per request.
"""

import asyncio
import contextlib
import socket
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from email.utils import formatdate
from typing import ClassVar, Final, TypeVar, cast

import structlog

from kvorum.api.http.connection import HttpConnection
from kvorum.api.http.errors import HttpProblem
from kvorum.api.http.exchange import HttpExchange, HttpResponse
from kvorum.api.http.headers import Headers
from kvorum.api.http.host_check import is_listed_host, is_network_host
from kvorum.base.config import NodeConfig
from kvorum.client.net.addresses import Address
from kvorum.protocol.tenancy.tenants import address_tenant, largest_tenants
from kvorum.server.http_ports import RunningNode
from kvorum.server.net.listen import serve, stop_listening
from kvorum.server.node_driver import NodeDriver

TIMEOUT_CHECK_SECONDS: Final = 1.0
CLIENT_CHECK_US: Final = 10_000_000  # How often the clients of running requests are noted.
# A connection counts as idle only after this long without activity. Before that, the client's next
# request could still be in transit.
IDLE_AFTER_US: Final = 1_000_000
T = TypeVar("T")


class HttpServer(ABC):
    """One HTTP port of a node. Each API is a subclass that creates an exchange for each request."""

    # API-specific headers that must not appear twice in a request.
    single_headers: tuple[bytes, ...] = ()
    event: ClassVar[str] = "listening_http"  # The event that is logged when the port opens.
    port_name: ClassVar[str] = "HTTP"
    # If true, the port keeps serving until the node has stopped, and does not delay the shutdown.
    outlasts_requests: ClassVar[bool] = False

    def __init__(self, driver: NodeDriver, config: NodeConfig, loopback: bool) -> None:
        self.driver = driver
        self.config = config
        self.access = driver.accepted.access  # None if no authentication is required.
        # Whether the port listens on a loopback address, where it accepts fewer Host headers.
        self.loopback = loopback
        # Whether the node is stopping, so that each response tells the client to reconnect.
        self.closing = False
        self.is_refusing = False  # Whether the shutdown has advanced too far for new requests.
        self._last_closed_at: int | None = None  # When a connection was last closed.
        self.connections_max = config.clients_max
        # Cache of the Host headers that have passed validation.
        self.hosts_known: dict[bytes, None] = {}
        self._open: dict[HttpConnection, None] = {}
        self._body_bytes = 0  # Total body size of all requests that are being received or executed.
        # Clients that know the idle timeout do not send a request just as the node closes the
        # connection.
        self.keep_alive_line = b"Keep-Alive: timeout=%d\r\n" % (config.http_idle_timeout_ms // 1000)
        self._date_second = -1
        self._date_line = b""
        self._timeout_timer: asyncio.TimerHandle | None = None
        self._clients_noted_at = 0
        self._threads: ThreadPoolExecutor | None = None
        # The factory for new connections: the method ``accept``, wrapped in TLS if the node uses
        # TLS.
        self._accept: Callable[[], object]
        self._listening: list[tuple[asyncio.Server, socket.socket]] = []
        # Tasks that accept the connections that were waiting in the listen backlog when the
        # shutdown began.
        self._backlog_tasks: list[asyncio.Task[None]] = []

    # Startup and shutdown.

    async def open(
        self, node: RunningNode, address: Address, listening: Sequence[socket.socket]
    ) -> None:
        """Start accepting connections on sockets that are already listening."""
        self._accept = node.guarded(self.accept)
        servers = await serve(self._accept, listening, node.files)
        self._listening = list(zip(servers, listening, strict=True))
        node.files.share(self)
        structlog.get_logger("kvorum").info(self.event, address=str(address))

    def refuse(self) -> None:
        """Stop accepting new work because the node is stopping, but finish running requests."""
        if not self.outlasts_requests:
            self.closing = self.is_refusing = True
            self.stop_listening()

    def has_had_clients(self, since: int) -> bool:
        """Return whether a connection is open, or was open at some time after ``since``."""
        closed_at = self._last_closed_at
        return bool(self._open) or (closed_at is not None and closed_at > since)

    def close_idle(self) -> None:
        """Close the connections on which no request is in progress or likely to be in transit."""
        since = self.driver.env.now - IDLE_AFTER_US
        for connection in list(self._open):
            if connection.idle and not connection.is_in_use(since):
                connection.end()

    def stop_listening(self) -> None:
        """Accept the connections that wait in the listen backlog, and no further ones."""
        for server, listening in self._listening:
            for connection in stop_listening(server, listening):
                task = asyncio.create_task(self._adopt(connection))
                task.add_done_callback(lambda _: self.driver.begin())  # The shutdown waits for it.
                self._backlog_tasks.append(task)
        self._listening = []
        for each in self._open:
            each.watch_unsent()

    async def _adopt(self, connection: socket.socket) -> None:
        # The cast is needed because kvorum's connections do not inherit from asyncio.Protocol.
        # asyncio does not check the type at run time.
        accept = cast(Callable[[], asyncio.Protocol], self._accept)
        with contextlib.suppress(OSError):  # The client may have disconnected.
            await asyncio.get_running_loop().connect_accepted_socket(accept, connection)

    @property
    def busy(self) -> bool:
        """Whether the node should delay its shutdown for this port.

        This is the case while a client is waiting for all or part of a response, or may be about to
        send a request. If a connection closed with a request in transit, the client could not know
        the request's outcome.
        """
        if self.outlasts_requests:
            return False
        since = self.driver.env.now - IDLE_AFTER_US
        return any(not task.done() for task in self._backlog_tasks) or any(
            connection.queue or connection.unsent or connection.is_in_use(since)
            for connection in self._open
        )

    def time_until_idle_us(self) -> int:
        """Return for how long an earlier request keeps some connection in use, or 0."""
        since = self.driver.env.now - IDLE_AFTER_US
        return max((one.active_at - since for one in self._open if one.is_in_use(since)), default=0)

    async def close(self) -> None:
        """Close all connections. Subclasses also release their own resources here."""
        self.stop_listening()
        await asyncio.gather(*self._backlog_tasks)
        self.end_all()

    def end_all(self) -> None:
        self.closing = self.is_refusing = True
        for connection in list(self._open):
            connection.end()
        if self._timeout_timer is not None:
            self._timeout_timer.cancel()
            self._timeout_timer = None
        if self._threads is not None:
            self._threads.shutdown()

    # Connections.

    def accept(self) -> HttpConnection:
        return HttpConnection(self)

    def on_open(self, connection: HttpConnection) -> None:
        if len(self._open) >= self.connections_max:
            self.make_room(f"{len(self._open)} HTTP connections are open, which is the limit")
        connection.tenant = address_tenant(connection.peer_name())  # Until a request names a user.
        self._open[connection] = None
        if self.closing:
            connection.watch_unsent()
        if self._timeout_timer is None:
            self._timeout_timer = self.driver.loop.call_later(
                TIMEOUT_CHECK_SECONDS, self._check_timeouts
            )

    @property
    def clients_open(self) -> int:
        return len(self._open)

    def make_room(self, reason: str) -> None:
        """Close one connection of the largest tenant to make room for a new one.

        The preferred victim is the connection that has been idle longest, then a stalled
        connection, then one whose client does not read its responses, and then a long poll or an
        event stream. Recently active connections are spared, because a request may be in transit.
        A connection that is waiting for another response is closed only as a last resort, because
        its client would not learn the outcome of its request.
        """
        self.driver.begin()
        since = self.driver.env.now - IDLE_AFTER_US
        held = Counter([connection.tenant for connection in self._open])
        largest = largest_tenants(held)
        theirs = [connection for connection in self._open if connection.tenant in largest]
        newest = next(one for one in reversed(theirs) if one.tenant == largest[0])
        resource = f"connections to the {self.port_name} port"
        self.driver.node.shared_limits.note(
            resource, len(self._open), newest.tenant, held[newest.tenant], newest.peer_name()
        )
        quiet = [
            connection
            for connection in theirs
            if not connection.queue and connection.active_at <= since
        ]
        idle = [connection for connection in quiet if connection.idle]
        unread = [connection for connection in theirs if connection.paused]
        waiting = [one for one in theirs if one.queue and one.queue[0].waits_for_changes()]
        candidates = idle or quiet or unread or waiting or theirs
        oldest = min(candidates, key=lambda connection: connection.active_at)
        self.driver.env.counters.overloads += 1
        oldest.cut_off(reason)

    def on_closed(self, connection: HttpConnection) -> None:
        self._open.pop(connection, None)
        self._last_closed_at = self.driver.env.now

    def _check_timeouts(self) -> None:
        self._timeout_timer = None
        if not self._open:
            return
        self.driver.begin()
        now = self.driver.env.now
        for connection in list(self._open):
            connection.check_timeouts(now)
        if self.access is not None and now - self._clients_noted_at >= CLIENT_CHECK_US:
            self._clients_noted_at = now
            for connection in self._open:
                if connection.queue:
                    connection.queue[0].note_client()
        self._timeout_timer = self.driver.loop.call_later(
            TIMEOUT_CHECK_SECONDS, self._check_timeouts
        )

    def knows_host(self, host: bytes) -> bool:
        """Return whether requests for this ``Host`` are meant for this node (``host_check.py``)."""
        if is_listed_host(host, self.config):
            return True
        if self.loopback:
            return False
        if self.access is not None and self.access.is_required:
            return True  # A web page has no credentials.
        return is_network_host(host, self.config, self.driver.node.ring.topology)

    def is_open(self, url: bytes) -> bool:
        """Return whether this URL may be requested with any ``Host`` header."""
        return False

    def cors_fields(self, origin: bytes) -> bytes:
        """Return the header lines to add to every response to a web page from this origin."""
        return b""

    def answer_rejection(
        self, problem: HttpProblem, method: bytes, url: bytes, headers: Headers
    ) -> HttpResponse:
        """Return the response to a request whose head is rejected."""
        return self.answer_problem(problem)

    # Memory accounting for request bodies.

    def reserve_body_bytes(self, tenant: str, size: int) -> bool:
        """Reserve memory for a request body, or return False if that would exceed the limit."""
        limit = self.config.http_body_bytes_max
        if self._body_bytes + size > limit:
            held = Counter[str]()
            for connection in self._open:
                held[connection.tenant] += connection.body_bytes
            limits = self.driver.node.shared_limits
            if not limits.allows_excess_body(self.port_name, limit, held, tenant, size):
                self.driver.env.counters.overloads += 1
                return False
        self._body_bytes += size
        return True

    def release_body_bytes(self, size: int) -> None:
        self._body_bytes -= size

    # Services for exchanges.

    def date_line(self) -> bytes:
        second = self.driver.env.wall // 1_000_000
        if second != self._date_second:
            self._date_second = second
            self._date_line = f"Date: {formatdate(second, usegmt=True)}\r\n".encode()
        return self._date_line

    def in_thread(self, work: Callable[[], T], then: Callable[[Future[T]], None]) -> None:
        """Run ``work`` in a thread, and then call ``then`` on the event loop with its future."""
        if self._threads is None:
            self._threads = ThreadPoolExecutor(1, thread_name_prefix="http")
        loop = self.driver.loop

        def on_done(future: Future[T]) -> None:
            self.driver.begin()
            then(future)

        # A future holds on to its callbacks, so the callback must not capture the future. Such a
        # reference cycle would keep the result in memory until the next garbage collection, and
        # nodes collect garbage rarely.
        self._threads.submit(work).add_done_callback(
            lambda future: loop.call_soon_threadsafe(on_done, future)
        )

    # Methods that an API implements.

    @abstractmethod
    def exchange(
        self, connection: HttpConnection, method: bytes, url: bytes, headers: Headers
    ) -> HttpExchange:
        """Create the exchange for a request head. Raises ``HttpProblem`` to reject the request."""

    @abstractmethod
    def answer_problem(self, problem: HttpProblem) -> HttpResponse:
        """Return the API's error response for ``problem``."""
