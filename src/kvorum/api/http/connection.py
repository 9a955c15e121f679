"""One HTTP connection, which processes pipelined requests and responds to them in order.

Requests are queued as the input is parsed (``http/request_parser.py``), and are executed one at a
time. No request starts while the client is not reading its responses. The queue is bounded, because
reading pauses when too many requests are waiting.

In each event loop iteration, all connections first parse their input, then all start their
requests, and then all turn the node's responses into HTTP responses. Running each step for all
connections in a row keeps the CPU's caches and branch predictor warm, which roughly halves the
cost.

Timeouts apply to slowly arriving requests, unread responses and idle connections. If a request
fails before it has been fully received, the connection is closed once the client has had time to
read the error response.

After the node has stalled, no request starts until its client is known to be still waiting
(``http/liveness_check.py``).
"""

from collections import deque
from typing import TYPE_CHECKING, Final

from mypy_extensions import mypyc_attr

from kvorum.api.http.errors import HttpProblem
from kvorum.api.http.exchange import HttpExchange
from kvorum.api.http.liveness_check import LivenessCheck
from kvorum.api.http.request_parser import RequestReader
from kvorum.base.durations import FREEZE_BACKLOG
from kvorum.base.overrides import override
from kvorum.server.net.connection import LARGE_FRAME, Connection
from kvorum.wire.client_frames import REQUEST_NUMBER_OFFSET, unpack_request_number
from kvorum.wire.codec import decode_control
from kvorum.wire.framing import CONTROL, LENGTH_BYTES

if TYPE_CHECKING:
    from kvorum.api.http.server import HttpServer

QUEUED_REQUESTS_MAX: Final = 64  # Reading pauses when more than this many requests are queued.
# After a read larger than this many bytes, other connections are served first.
LARGE_READ_BYTES: Final = 65_536
LINGER_MICROSECONDS: Final = 2_000_000
# Once a connection accepts no more requests, up to this much further input is read and discarded
# before the connection is closed. The limit is generous, because most clients send their whole body
# before they read the error response.
DROPPED_BYTES_MAX: Final = 64 << 20
CONTINUE: Final = b"HTTP/1.1 100 Continue\r\n\r\n"
RESPONSE_START: Final = b"HTTP/1.1 "
_NUMBERS: Final = 0xFFFFFFFF
_FRAME_NUMBER_OFFSET: Final = LENGTH_BYTES + REQUEST_NUMBER_OFFSET


@mypyc_attr(allow_interpreted_subclasses=True)
class HttpConnection(Connection):
    """One HTTP connection, which the node treats as a client (``ClientChannel``)."""

    __slots__ = (
        "_checked_stall",
        "_dropped",
        "_first_started",
        "_frames",
        "_frames_bytes",
        "_is_checking",
        "_lingering",
        "_number",
        "_reading",
        "_requests",
        "_sent_early",
        "_unread_since",
        "active_at",
        "advancing",
        "calls",
        "has_eof",
        "queue",
        "server",
    )  # fmt: skip

    def __init__(self, server: "HttpServer") -> None:
        super().__init__(server.driver, server.config.client_output_bytes_max)
        self.server = server
        # Requests, in the order in which they must be answered.
        self.queue: deque[HttpExchange] = deque()
        # Maps the number of a native request to the HTTP request that sent it.
        self.calls: dict[int, HttpExchange] = {}
        self.active_at = 0  # Time of the last input or output.
        self.advancing = False
        self._frames: list[bytes] = []  # Responses from the node that have not been processed yet.
        self._frames_bytes = 0  # Total size of the large frames in ``_frames``.
        self._requests = RequestReader(self)
        self._number = 0
        self._first_started = False  # Whether the first request in the queue has been started.
        # Bytes of input that were discarded because the connection accepts no more requests.
        self._dropped = 0
        # Whether the last response was written, and we are waiting for the client to read it.
        self._lingering = False
        self._reading = True
        self._unread_since = -1  # When the client last made progress in reading our responses.
        self.has_eof = False  # Whether the client has closed or half-closed the connection.
        self._checked_stall = 0  # The end of the last stall for which a liveness check has begun.
        self._is_checking = False
        self._sent_early = 0  # How many bytes of the next response a liveness check has sent.

    # Input.

    @override
    def on_open(self) -> None:
        self.active_at = self.opened_at
        self.server.on_open(self)

    @override
    def data_received(self, data: bytes) -> None:
        super().data_received(data)
        if len(data) > LARGE_READ_BYTES and self._reading and self.transport is not None:
            # Pause after a large read. Otherwise the event loop would read up to 8 MB from this
            # connection before it serves another one.
            self._reading = False
            self.transport.pause_reading()  # ``advance`` resumes reading.

    @override
    def process_input(self, data: bytes) -> None:
        self.active_at = self.driver.env.now
        try:
            if not data:
                self._on_eof()
            elif not self._requests.ended:
                self._requests.feed(data)
            else:
                self._dropped += len(data)
                if self._dropped > DROPPED_BYTES_MAX:
                    self.abort()
        except AssertionError:
            raise  # A broken invariant must stop the whole node.
        except Exception as error:
            self.on_fault(error)
        else:
            self.schedule_held_frames()

    @override
    def run_deferred(self) -> None:
        self.is_deferred = False
        if self.closed:
            return
        try:
            if self._frames:
                self._process_responses()
            self.advance()
        except AssertionError:
            raise
        except Exception as error:
            self.on_fault(error)

    @override
    def eof_received(self) -> bool:
        """Keep the connection open, because the client may still be waiting for responses."""
        self.has_eof = True
        self.data_received(b"")
        return True

    def _on_eof(self) -> None:
        """Handle a half-close by the client: answer the queued requests, and then close."""
        if self._lingering:
            if not self.dirty and not self.unsent:
                self.abort()
        elif self.queue:
            self._requests.close()
            self.queue[-1].close = True
            for exchange in list(self.queue):
                exchange.on_eof()
        elif self.unsent:
            self._half_close()
        else:
            self.end()

    # Requests and responses.

    def number_request(self, exchange: HttpExchange) -> int:
        """Allocate a native request number, and route the node's response to ``exchange``."""
        self._number = number = (self._number + 1) & _NUMBERS or 1
        self.calls[number] = exchange
        return number

    @override
    def send(self, frame: bytes) -> None:
        """Queue a response from the node, to be processed after the node's current step."""
        if self.closed:
            return
        self._frames.append(frame)
        if len(frame) > LARGE_FRAME:
            if self._frames_bytes > self.output_bytes_max:
                self.cut_off("the client requested more data than can be buffered for it")
                return
            # Add the frame's size only after the buffer limit has been checked, so that a single
            # frame of any size is accepted.
            self._frames_bytes += len(frame)
        self.schedule_held_frames()

    def _process_responses(self) -> None:
        frames = self._frames
        self._frames = []
        self._frames_bytes = 0
        # Suppress calls of ``advance`` for now. The caller runs it once, after all frames have been
        # processed.
        self.advancing = True
        calls = self.calls
        for frame in frames:
            if frame[LENGTH_BYTES] == CONTROL:
                message = decode_control(frame[LENGTH_BYTES:])
                exchange = calls.pop(getattr(message, "request", 0), None)
                if exchange is not None:
                    exchange.on_message(message)
                continue
            number = int(unpack_request_number(frame, _FRAME_NUMBER_OFFSET)[0])
            exchange = calls.pop(number, None)
            if exchange is not None:  # ``exchange`` is None if the HTTP request was canceled.
                exchange.on_answer(number, frame)

    def write(self, data: bytes) -> None:
        """Queue output, to be sent at the end of this event loop iteration.

        Only the request at the head of the queue may write.
        """
        if self.queue and (pay := self.queue[0].pay) is not None:
            pay(len(data))
        Connection.send(self, data)

    def advance(self) -> None:
        """Send finished responses and start the next requests, until a request has to wait."""
        queue = self.queue
        # Prevent recursion: a request that finishes immediately would call ``advance`` again, but
        # the loop below already handles it.
        self.advancing = True
        while queue and not self.closed:
            first = queue[0]
            if not self._first_started:
                if self.paused:
                    break  # Wait until the client has read the earlier responses.
                if self._checked_stall != self.driver.resumed_at and not self._is_checking:
                    self._check_liveness()
                if self._is_checking:
                    break
                self._first_started = True
                try:
                    if first.recheck is not None:
                        first.recheck()
                    first.begin()
                except HttpProblem as problem:
                    first.finish(self.server.answer_problem(problem))
            if not first.done:
                break
            queue.popleft()
            self._first_started = False
            if first.body_bytes:
                self.server.release_body_bytes(first.body_bytes)
            if first.pay is not None:
                first.pay(first.body_bytes + len(first.output))
            if first.output:
                Connection.send(self, first.output)
            if first.close:
                self._half_close()
        self.advancing = False
        self.active_at = self.driver.env.now
        if self._requests.continue_wanted and not queue and not self.closed:
            self._requests.continue_wanted = False
            if not self._requests.body_bytes:
                self.write(CONTINUE)
        if self._reading == (len(queue) > QUEUED_REQUESTS_MAX):
            self._update_reading()

    def _update_reading(self) -> None:
        """Resume reading, unless too many requests are queued or the client has
        unread responses.
        """
        transport = self.transport
        self._reading = wanted = len(self.queue) <= QUEUED_REQUESTS_MAX
        if transport is None or transport.is_closing() or self.paused:
            return
        if wanted:
            transport.resume_reading()
        else:
            transport.pause_reading()

    @override
    def pause_writing(self) -> None:
        super().pause_writing()
        self._unread_since = self.driver.env.now

    @override
    def resume_writing(self) -> None:
        self.driver.begin()
        self.paused = False
        if self._reading:
            super().resume_writing()
        if self.queue and not self.closed:
            self.queue[0].on_writable()
            self.schedule_held_frames()

    # Liveness checks.

    def _check_liveness(self) -> None:
        self._checked_stall = self.driver.resumed_at
        if self.opened_at < self._checked_stall + FREEZE_BACKLOG.us:
            self._is_checking = True
            LivenessCheck(self)

    @property
    def may_have_unread_input(self) -> bool:
        """Whether more pipelined requests may precede the end of the input."""
        return not self._reading or self.paused or self._requests.in_message

    def send_byte_early(self) -> None:
        """Send one byte of the next response, before its request has started."""
        if self._sent_early == len(RESPONSE_START):
            self.abort()  # The node has stalled again during each of several checks.
        elif self.transport is not None:
            self.transport.write(RESPONSE_START[self._sent_early : self._sent_early + 1])
            self._sent_early += 1

    def on_client_alive(self) -> None:
        self._is_checking = False
        self.schedule_held_frames()

    # Closing.

    def _half_close(self) -> None:
        """Half-close the connection after the last response, and give the client time to read it.

        If the socket were closed with unread input, the kernel would reset the connection, and the
        client might never see the response.
        """
        self._requests.close()
        self._drop_queue()
        self._lingering = True
        self._unread_since = self.driver.env.now
        if not self.dirty:
            self._write_eof()

    @override
    def flush(self) -> None:
        if self._sent_early:
            self.first, self._sent_early = self.first[self._sent_early :], 0
        super().flush()
        self.bound_unread("the client does not read its responses")
        if self._lingering:
            self._write_eof()

    def _write_eof(self) -> None:
        transport = self.transport
        if transport is not None and not transport.is_closing():
            transport.write_eof()
            self._unread = self.unsent
            self._unread_since = self.driver.env.now

    def _drop_queue(self) -> None:
        for exchange in self.queue:
            exchange.cancel()
            self.server.release_body_bytes(exchange.body_bytes)
        self.queue.clear()
        self._first_started = False
        self.calls.clear()
        self._frames.clear()

    @override
    def on_closed(self) -> None:
        self._drop_queue()
        self._requests.close()
        self.server.on_closed(self)

    def check_timeouts(self, now: int) -> None:
        """Enforce the connection's timeouts. Called about once a second."""
        config = self.server.config
        if self.paused or self._lingering:
            if self.has_read():
                self._unread_since = now
            elif not self.unsent:
                # Output of the current iteration has not reached the transport yet.
                if not self.dirty and now - self._unread_since > LINGER_MICROSECONDS:
                    self.abort()
            elif now - self._unread_since > config.unread_timeout_ms * 1000:
                self.cut_off("the client does not read its responses")
        elif self._requests.in_message:
            if self._requests.is_late(now):
                text = (
                    "the request was still incomplete after "
                    f"{(now - self._requests.began) // 1000} ms"
                )
                self._requests.fail(HttpProblem("request_timeout", text))
                self.advance()
        elif self.idle and now - self.active_at > config.http_idle_timeout_ms * 1000:
            self.end()

    def is_in_use(self, since: int) -> bool:
        """Return whether the connection was active after ``since`` and may get another request."""
        return self.active_at > since and not self._requests.ended

    @property
    def idle(self) -> bool:
        return not (self.queue or self._requests.in_message or self._lingering)

    @property
    def body_bytes(self) -> int:
        """The memory that is reserved for the bodies of this connection's requests."""
        return self._requests.body_bytes + sum([exchange.body_bytes for exchange in self.queue])
