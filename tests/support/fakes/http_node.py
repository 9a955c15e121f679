"""The HTTP API on a single node, without sockets. Time advances only when the test advances it."""

from collections.abc import Callable
from functools import partial
from types import SimpleNamespace
from typing import Any, cast

from kvorum.api.http.connection import HttpConnection
from kvorum.api.rest.api import RestApi
from kvorum.base.config import NodeConfig
from kvorum.server.condition_waits import ConditionWaits
from kvorum.server.net.connection import Connection
from kvorum.server.node_driver import NodeDriver
from tests.support.fakes.recording import OneNode
from tests.support.processes.http import HttpResponse

# List-valued headers, which may be repeated with one item per line.
REPEATED = ("vary", "x-kvorum-trace")


class FakeTransport:
    """An asyncio transport that records writes.

    Set ``unread`` to imitate a client that stops reading.
    """

    def __init__(self) -> None:
        self.written = b""
        self.reading = True
        self.closed = False
        self.eof = False
        self.unread = 0

    def write(self, data: bytes) -> None:
        assert not self.eof, "data was written after EOF"
        self.written += data

    def write_eof(self) -> None:
        self.eof = True

    def close(self) -> None:
        self.closed = True

    abort = close

    def is_closing(self) -> bool:
        return self.closed

    def pause_reading(self) -> None:
        self.reading = False

    def resume_reading(self) -> None:
        self.reading = True

    def set_write_buffer_limits(self, high: int) -> None:
        """Do nothing, because tests call ``pause_writing`` themselves."""

    def get_write_buffer_size(self) -> int:
        return self.unread

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return ("127.0.0.1", 1) if name == "peername" else default


class FakeTimer:
    def __init__(self, seconds: float, call: Callable[[], None]) -> None:
        self.seconds = seconds
        self.call = call
        self.cancelled = False

    def cancel(self) -> None:
        self.cancelled = True


class FakeLoop:
    """An event loop that only records timers and callbacks. The test decides when they run."""

    def __init__(self) -> None:
        self.timers: list[FakeTimer] = []
        self.handed_over: list[Callable[[], None]] = []

    def call_later(self, seconds: float, call: Callable[..., None], *args: Any) -> FakeTimer:
        timer = FakeTimer(seconds, partial(call, *args))
        self.timers.append(timer)
        return timer

    def call_soon(self, call: Callable[[], None]) -> None:
        self.handed_over.append(call)

    def call_soon_threadsafe(self, call: Callable[..., None], *args: Any) -> None:
        self.handed_over.append(partial(call, *args))

    def ring(self, seconds: float) -> None:
        """Fire the timers that were set to ``seconds`` and have not been cancelled."""
        due = [timer for timer in self.timers if timer.seconds == seconds and not timer.cancelled]
        self.timers = [timer for timer in self.timers if timer not in due]
        for timer in due:
            timer.call()


class FakeTurns:
    def __init__(self, one: OneNode) -> None:
        self.env = one.env
        self.node = one.node
        self.loop = FakeLoop()
        self.accepted = SimpleNamespace(access=None)  # Authentication is off.
        self.under_way = False
        self.waits = ConditionWaits()
        self.resumed_at = self.stall_us = 0
        self.arrived: list[tuple[Connection, bytes]] = []
        self.deferred: list[Connection] = []
        self.dirty: list[Connection] = []

    def begin(self) -> None:
        self.under_way = True

    def end(self) -> None:
        arrived, self.arrived = self.arrived, []
        for connection, data in arrived:
            if not connection.closed:
                connection.process_input(data)
        while self.deferred:
            deferred, self.deferred = self.deferred, []
            for connection in deferred:
                connection.run_deferred()
        while self.dirty:
            dirty, self.dirty = self.dirty, []
            for connection in dirty:
                connection.flush()
        self.under_way = False
        self.waits.check()


class Client:
    """One connection to the API."""

    def __init__(self, http: "HttpNode") -> None:
        self.http = http
        self.transport = FakeTransport()
        self.connection: HttpConnection = http.api.accept()
        self.connection.connection_made(cast(Any, self.transport))

    def send(self, *chunks: bytes) -> "Client":
        for chunk in chunks:
            self.connection.data_received(chunk)
            self.http.driver.end()
        return self

    def end(self) -> "Client":
        assert self.connection.eof_received()
        self.http.driver.end()
        return self

    def take(self) -> list[HttpResponse]:
        """Return and clear the responses received so far."""
        replies, rest = parse_replies(self.transport.written)
        assert not rest, rest
        self.transport.written = b""
        return replies

    def ask(
        self, method: str, path: str, body: bytes | None = None, **headers: str
    ) -> HttpResponse:
        self.send(request(method, path, body, **headers))
        (reply,) = self.take_for(method)
        return reply

    def take_for(self, method: str) -> list[HttpResponse]:
        replies, rest = parse_replies(self.transport.written, method == "HEAD")
        assert not rest, rest
        self.transport.written = b""
        return replies

    def take_now(self) -> list[HttpResponse]:
        """Finish the event loop iteration, then return and clear the responses."""
        self.http.driver.end()
        return self.take()

    @property
    def ended(self) -> bool:
        """Whether the node has closed its side of the connection."""
        return self.transport.eof or self.transport.closed


class HttpNode:
    """A node with an HTTP port. By default it is a single in-memory node."""

    def __init__(
        self, one: OneNode | None = None, loopback: bool = True, config: NodeConfig | None = None
    ) -> None:
        self.one = one or OneNode(count=1, n=1, durable=False, config=config)
        self.driver = FakeTurns(self.one)
        self.api = RestApi(cast(NodeDriver, self.driver), self.one.config, loopback)

    def client(self) -> Client:
        return Client(self)

    def pass_time(self, microseconds: int) -> None:
        self.one.env.now += microseconds
        self.one.env.wall += microseconds
        self.driver.loop.ring(1.0)
        self.driver.end()


def request(method: str, path: str, body: bytes | None = None, **headers: str) -> bytes:
    """Encode an HTTP request. Underscores in header names become dashes."""
    lines = [f"{method} {path} HTTP/1.1", "Host: localhost"]
    lines += [f"{name.replace('_', '-')}: {value}" for name, value in headers.items()]
    if body is not None:
        lines.append(f"Content-Length: {len(body)}")
    return "\r\n".join([*lines, "", ""]).encode("latin-1") + (body or b"")


def parse_replies(data: bytes, head_only: bool = False) -> tuple[list[HttpResponse], bytes]:
    """Return the complete responses in ``data``, and the remaining bytes."""
    replies: list[HttpResponse] = []
    while b"\r\n\r\n" in data:
        head, _, rest = data.partition(b"\r\n\r\n")
        first, *lines = head.decode("latin-1").split("\r\n")
        version, status, _ = first.split(" ", 2)
        assert version == "HTTP/1.1"
        headers: dict[str, str] = {}
        for line in lines:
            name, separator, value = line.partition(": ")
            assert separator, line
            key = name.lower()
            assert key not in headers or key in REPEATED, f"duplicate header {name}"
            headers[key] = f"{headers[key]}, {value}" if key in headers else value
        if int(status) in (100, 204, 304) or head_only:
            body = b""
        elif headers.get("transfer-encoding") == "chunked":
            body, rest = _unchunked(rest)
        else:
            length = int(headers["content-length"])
            body, rest = rest[:length], rest[length:]
            assert len(body) == length
        replies.append(HttpResponse(int(status), headers, body))
        data = rest
    return replies, data


def _unchunked(data: bytes) -> tuple[bytes, bytes]:
    body = b""
    while True:
        size, _, data = data.partition(b"\r\n")
        length = int(size, 16)
        chunk, end, data = data[:length], data[length : length + 2], data[length + 2 :]
        assert end == b"\r\n"
        if not length:
            return body, data
        body += chunk


def problem(reply: HttpResponse) -> dict[str, Any]:
    """Check that an error response has a complete problem document, and return the document."""
    assert reply.headers["content-type"] == "application/problem+json"
    document: dict[str, Any] = reply.json()
    assert document["status"] == reply.status
    assert document["type"] == f"urn:kvorum:problem:{document['code']}"
    assert document["detail"]
    assert document["action"]
    return document


def code_of(reply: HttpResponse) -> str:
    """Return the ``code`` field of an error response."""
    return str(problem(reply)["code"])


def refused(client: Client, data: bytes, code: str, ends: bool = True) -> None:
    """Send ``data`` and assert that it fails with ``code``.

    ``ends`` says whether the node must also close the connection.
    """
    client.send(data)
    (reply,) = client.take()
    assert code_of(reply) == code
    assert client.ended == ends
    assert (reply.headers.get("connection") == "close") == ends
