"""One HTTP request and its response.

An exchange is created while the request is parsed, and starts when it reaches the head of its
connection's queue. It sends native requests to the node, using request numbers that the connection
allocates, and is done when the complete response is in ``output``. It lives until the response is
written or the connection closes.
"""

from abc import ABC, abstractmethod
from asyncio import TimerHandle
from collections.abc import Callable
from concurrent.futures import Future
from typing import TYPE_CHECKING, Final, NamedTuple

from isal import igzip
from mypy_extensions import mypyc_attr

from kvorum.base.overrides import override
from kvorum.protocol.requests.call_limit import CallLimit
from kvorum.wire.messages import Message

if TYPE_CHECKING:
    from kvorum.api.http.connection import HttpConnection

GZIP_BYTES_MIN: Final = 1024
COMPRESSED_TYPES: Final = (b"image/", b"video/", b"audio/", b"application/zip", b"application/gzip")
_COMPRESSED_TYPE_HEADERS: Final = tuple(b"Content-Type: " + kind for kind in COMPRESSED_TYPES)
STATUS_LINES: Final[dict[int, bytes]] = {
    code: b"HTTP/1.1 %d %b\r\n" % (code, reason)
    for code, reason in {
        200: b"OK", 201: b"Created", 204: b"No Content", 300: b"Multiple Choices",
        304: b"Not Modified", 400: b"Bad Request", 401: b"Unauthorized", 403: b"Forbidden",
        404: b"Not Found",
        405: b"Method Not Allowed", 408: b"Request Timeout", 409: b"Conflict",
        410: b"Gone", 411: b"Length Required", 412: b"Precondition Failed",
        413: b"Content Too Large", 414: b"URI Too Long", 415: b"Unsupported Media Type",
        417: b"Expectation Failed", 421: b"Misdirected Request",
        429: b"Too Many Requests", 431: b"Request Header Fields Too Large",
        500: b"Internal Server Error", 501: b"Not Implemented",
        503: b"Service Unavailable", 504: b"Gateway Timeout", 505: b"HTTP Version Not Supported",
    }.items()
}  # fmt: skip
# Larger bodies are compressed in a thread, so that they do not block the event loop.
GZIP_INLINE_BYTES_MAX: Final = 262_144
GZIP_LEVEL: Final = 1


class HttpResponse(NamedTuple):
    """The status, headers and body of a response, without connection-specific headers."""

    status: int
    fields: bytes  # Complete header lines, including their line endings.
    body: bytes = b""
    compressible: bool = False


def worth_compressing(fields: bytes, size: int) -> bool:
    """Return whether to compress a body, given its size and headers (Content-Type comes first)."""
    return size >= GZIP_BYTES_MIN and not fields.startswith(_COMPRESSED_TYPE_HEADERS)


@mypyc_attr(allow_interpreted_subclasses=True)
class HttpExchange(ABC):
    """One request and its response. An API defines a subclass for each of its operations."""

    __slots__ = (
        "_timer", "body", "body_bytes", "body_bytes_max", "call_limit", "close", "connection",
        "cors_fields", "done", "gzip", "head_only", "output", "pay", "recheck", "version_1_0",
    )  # fmt: skip

    def __init__(self, connection: "HttpConnection") -> None:
        self.connection = connection
        self.head_only = False
        self.version_1_0 = False
        self.gzip = False  # Whether the client accepts gzip.
        self.close = False  # Whether to close the connection after the response.
        self.body = b""
        self.body_bytes = 0
        self.body_bytes_max = 0
        self.done = False
        self.output = b""
        # Charges transferred bytes to the caller's rate limit, if the caller has one.
        self.pay: Callable[[int], None] | None = None
        self.call_limit: CallLimit | None = None  # Counts this request until its response.
        self.cors_fields = b""  # The header lines that let a web page read the response.
        # Raises ``HttpProblem`` if the caller has lost its right since the request's head arrived.
        self.recheck: Callable[[], None] | None = None
        self._timer: TimerHandle | None = None

    @abstractmethod
    def begin(self) -> None:
        """Start executing the request. Raises ``HttpProblem`` to reject it."""

    # A subclass overrides the callbacks for the responses that it expects. An unexpected response
    # raises an exception, which closes the connection.

    def on_answer(self, number: int, frame: bytes) -> None:
        """Handle the node's response to the get or put with request number ``number``."""
        raise RuntimeError(f"{type(self).__name__} received an unexpected response to a get or put")

    def on_message(self, message: Message) -> None:
        """Handle the node's response to a control message or a traced request."""
        raise RuntimeError(f"{type(self).__name__} received an unexpected {type(message).__name__}")

    def on_writable(self) -> None:
        """Called when the connection can accept more of a streamed response."""

    def on_eof(self) -> None:
        """Called when the client has half-closed the connection or disconnected."""

    def waits_for_changes(self) -> bool:
        """Return whether this is a long poll or a stream, which its client can safely repeat."""
        return False

    def note_client(self) -> None:
        """Called at intervals while the request runs (``client_watch.py``)."""

    def cancel(self) -> None:
        """Called when the connection closes before the response is complete."""
        self.leave_call_limit()
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def leave_call_limit(self) -> None:
        if self.call_limit is not None:
            self.call_limit.forget(self)

    def limit_time(self, timeout_ms: int, on_timeout: Callable[[], None]) -> None:
        """Call ``on_timeout`` after ``timeout_ms`` milliseconds. A value of 0 sets no timer.

        The node's own request timeout applies in either case.
        """
        if timeout_ms:
            loop = self.connection.driver.loop
            self._timer = loop.call_later(timeout_ms / 1000, self._on_timer, on_timeout)

    def _on_timer(self, on_timeout: Callable[[], None]) -> None:
        self._timer = None
        if not self.done:
            self.connection.driver.begin()
            try:
                on_timeout()
            except Exception as error:
                self.connection.on_fault(error)

    def finish(self, answer: HttpResponse) -> None:
        if self.call_limit is not None:
            self.call_limit.finish(self)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        status, fields, body, compressible = answer
        if compressible and worth_compressing(fields, len(body)):
            if self.gzip:
                self._compress(answer)
                return
            # Tell caches that the response depends on Accept-Encoding, because other clients can
            # get it compressed.
            fields += b"Vary: Accept-Encoding\r\n"
        self._finish(status, fields, body)

    def _compress(self, answer: HttpResponse) -> None:
        fields = answer.fields + b"Content-Encoding: gzip\r\nVary: Accept-Encoding\r\n"
        body = answer.body
        if len(body) <= GZIP_INLINE_BYTES_MAX:
            self._finish(answer.status, fields, igzip.compress(body, GZIP_LEVEL, mtime=0))
            return

        def finish(packing: Future[bytes]) -> None:
            try:
                packed = packing.result()
            except Exception as error:
                self.connection.on_fault(error)
            else:
                self._finish(answer.status, fields, packed)

        self.connection.server.in_thread(lambda: igzip.compress(body, GZIP_LEVEL, mtime=0), finish)

    def _finish(self, status: int, fields: bytes, body: bytes) -> None:
        connection = self.connection
        server = connection.server
        if self.cors_fields:
            fields += self.cors_fields
        if self.close or server.closing:
            self.close = True
            ending = b"Connection: close\r\n\r\n"
        elif self.version_1_0:
            ending = b"Connection: keep-alive\r\n" + server.keep_alive_line + b"\r\n"
        else:
            ending = server.keep_alive_line + b"\r\n"
        if status == 204 or status == 304:
            self.output = STATUS_LINES[status] + server.date_line() + fields + ending
        else:
            self.output = b"%b%b%bContent-Length: %d\r\n%b%b" % (
                STATUS_LINES[status],
                server.date_line(),
                fields,
                len(body),
                ending,
                b"" if self.head_only else body,
            )
        self.body = b""
        self.done = True
        if not connection.advancing:
            connection.advance()


class FixedExchange(HttpExchange):
    """A request whose response is known in advance."""

    __slots__ = ("_answer",)

    def __init__(self, connection: "HttpConnection", answer: HttpResponse) -> None:
        super().__init__(connection)
        self._answer = answer

    @override
    def begin(self) -> None:
        self.finish(self._answer)
