"""What all connections of one HTTP port share, and what an API on it has to bring.

The engine parses requests, keeps their order and bounds what they take. It runs on the node's own
loop, for an ASGI server on the data path costs several times as much.
"""

import asyncio
import contextlib
import socket
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from email.utils import formatdate
from typing import ClassVar, Final, TypeVar, cast

import structlog

from kvorum.client.net.addresses import Address
from kvorum.config import NodeConfig
from kvorum.http.connection import HttpConnection
from kvorum.http.errors import HttpProblem
from kvorum.http.exchange import Answer, Exchange
from kvorum.http.headers import Headers, is_local_host
from kvorum.server.net.listen import serve, stop_listening
from kvorum.server.node_driver import Turns
from kvorum.server.process import RunningNode

LOOK_SECONDS: Final = 1.0
IDLE_AFTER: Final = 1_000_000  # until then a request may well be on its way
T = TypeVar("T")


class HttpServer(ABC):
    """One HTTP port of a node. An API is a subclass, which makes exchanges of requests."""

    single_headers: tuple[bytes, ...] = ()  # of the API: no request may have two of one
    event: ClassVar[str] = "listening_http"  # what the log says when the port is open
    # Whether the port answers until the node has stopped, and the node does not stay for it.
    outlasts_requests: ClassVar[bool] = False

    def __init__(self, turns: Turns, config: NodeConfig, loopback: bool) -> None:
        self.turns = turns
        self.config = config
        self.access = turns.accepted.access  # None: nobody has to log in
        self.loopback = loopback  # nobody but this machine can have meant to come here
        self.closing = False
        self.connections_max = config.clients_max
        self.hosts_known: dict[bytes, None] = {}  # Host headers that have been judged
        self._open: dict[HttpConnection, None] = {}
        self._body_bytes = 0  # of all requests that are arriving or under way
        self._date_second = -1
        self._date_line = b""
        self._looking: asyncio.TimerHandle | None = None
        self._threads: ThreadPoolExecutor | None = None
        self._accept: Callable[[], object]  # ``accept``, with TLS if the node has it
        self._listening: list[tuple[asyncio.Server, socket.socket]] = []
        self._last: list[asyncio.Task[None]] = []  # who had come when the node was told to stop

    # From the node's start to its stop.

    async def open(
        self, node: RunningNode, address: Address, listening: Sequence[socket.socket]
    ) -> None:
        """Serve on sockets that listen already; nothing was accepted from them."""
        self._accept = node.guarded(self.accept)
        servers = await serve(self._accept, listening, node.files)
        self._listening = list(zip(servers, listening, strict=True))
        node.files.share(self)
        structlog.get_logger("kvorum").info(self.event, address=str(address))

    def refuse(self) -> None:
        """Take nothing new, as the node is stopping, but go on with what is under way."""
        if not self.outlasts_requests:
            self.closing = True
            self._stop_listening()

    def _stop_listening(self) -> None:
        for server, listening in self._listening:
            for one in stop_listening(server, listening):
                self._last.append(asyncio.create_task(self._take(one)))
        self._listening = []

    async def _take(self, connection: socket.socket) -> None:
        # Not checked at run time: kvorum's connections do not inherit from asyncio.Protocol.
        accept = cast(Callable[[], asyncio.Protocol], self._accept)
        with contextlib.suppress(OSError):  # It may have gone.
            await asyncio.get_running_loop().connect_accepted_socket(accept, connection)

    @property
    def busy(self) -> bool:
        """Whether the node is to stay for this port.

        Somebody may wait for an answer, or for the rest of one, or be about to ask: whose
        connection ends while a request is on its way cannot know what has become of that.
        """
        if self.outlasts_requests:
            return False
        since = self.turns.env.now - IDLE_AFTER
        return any(not each.done() for each in self._last) or any(
            each.queue or each.unsent or each.is_in_use(since) for each in self._open
        )

    async def close(self) -> None:
        """End all connections, soon, and what the API has of its own."""
        self._stop_listening()
        await asyncio.gather(*self._last)
        self.end_all()

    def end_all(self) -> None:
        self.closing = True
        for connection in list(self._open):
            connection.end()
        if self._looking is not None:
            self._looking.cancel()
            self._looking = None
        if self._threads is not None:
            self._threads.shutdown()

    # Connections.

    def accept(self) -> HttpConnection:
        return HttpConnection(self)

    def on_open(self, connection: HttpConnection) -> None:
        if len(self._open) >= self.connections_max:
            self.make_room(f"{len(self._open)} HTTP connections are open, which is the limit")
        self._open[connection] = None
        if self._looking is None:
            self._looking = self.turns.loop.call_later(LOOK_SECONDS, self._look)

    @property
    def clients_open(self) -> int:
        return len(self._open)

    def make_room(self, reason: str) -> None:
        """End the connection that has been idle longest, or else one that dawdles.

        Not one that has only just come: its request is on its way. One that waits for its answer
        is the last to go, since it may not know then what became of what it has asked; those go
        before it that do not read what they are answered.
        """
        self.turns.begin()
        since = self.turns.env.now - IDLE_AFTER
        quiet = [each for each in self._open if not each.queue and each.active_at <= since]
        idle = [each for each in quiet if each.idle]
        unread = [each for each in self._open if each.paused]
        candidates = idle or quiet or unread or list(self._open)
        oldest = min(candidates, key=lambda connection: connection.active_at)
        self.turns.env.counters.overloads += 1
        oldest.cut_off(reason)

    def on_closed(self, connection: HttpConnection) -> None:
        self._open.pop(connection, None)

    def _look(self) -> None:
        self._looking = None
        if not self._open:
            return
        self.turns.begin()
        now = self.turns.env.now
        for connection in list(self._open):
            connection.look(now)
        self._looking = self.turns.loop.call_later(LOOK_SECONDS, self._look)

    def knows_host(self, host: bytes) -> bool:
        """Return whether requests for this ``Host`` are meant for this node."""
        return not self.loopback or is_local_host(host)

    def is_open(self, url: bytes) -> bool:
        """Return whether anybody may ask for this URL, by whatever name he has for this node."""
        return False

    # What bodies take.

    def keep_body(self, size: int) -> bool:
        """Count ``size`` more bytes of bodies; False if that is too much."""
        if self._body_bytes + size > self.config.http_body_bytes_max:
            self.turns.env.counters.overloads += 1
            return False
        self._body_bytes += size
        return True

    def forget_body(self, size: int) -> None:
        self._body_bytes -= size

    # What exchanges ask.

    def date_line(self) -> bytes:
        second = self.turns.env.wall // 1_000_000
        if second != self._date_second:
            self._date_second = second
            self._date_line = f"Date: {formatdate(second, usegmt=True)}\r\n".encode()
        return self._date_line

    def in_thread(self, work: Callable[[], T], then: Callable[[Future[T]], None]) -> None:
        """Do ``work`` off the loop, and go on with what it returns or raises."""
        if self._threads is None:
            self._threads = ThreadPoolExecutor(1, thread_name_prefix="http")
        loop = self.turns.loop

        def on_done(future: Future[T]) -> None:
            self.turns.begin()
            then(future)

        # A future keeps its callbacks. If they knew it, its result would stay until Python looks
        # for garbage, which nodes do rarely.
        self._threads.submit(work).add_done_callback(
            lambda future: loop.call_soon_threadsafe(on_done, future)
        )

    # What an API brings.

    @abstractmethod
    def exchange(
        self, connection: HttpConnection, method: bytes, url: bytes, headers: Headers
    ) -> Exchange:
        """Return the request whose head this is. Raises ``HttpProblem`` for one that is refused."""

    @abstractmethod
    def answer_problem(self, problem: HttpProblem) -> Answer:
        """Return the answer that tells the caller of ``problem``."""
