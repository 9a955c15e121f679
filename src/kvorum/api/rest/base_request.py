"""The base classes of the REST requests that are passed on to the node."""

from abc import abstractmethod
from collections.abc import Callable
from typing import Any

from kvorum.api.http.errors import HttpProblem
from kvorum.api.http.exchange import STATUS_LINES, HttpExchange, HttpResponse
from kvorum.api.http.headers import accepts_gzip
from kvorum.api.http.liveness_check import POLL_SECONDS
from kvorum.api.rest.query_options import Options
from kvorum.api.rest.responses import answer_failure, answer_problem, problem_code
from kvorum.api.rest.url_parsing import RequestHead
from kvorum.base.overrides import override
from kvorum.protocol.connections.authorization import Access, Caller
from kvorum.protocol.requests.call_limit import OVERLOADED_TEXT
from kvorum.wire.client_frames import READ_FIRST
from kvorum.wire.codec import encode
from kvorum.wire.framing import LENGTH_BYTES
from kvorum.wire.messages import ControlRefused, Message


class NodeRequest(HttpExchange):
    """An HTTP request for one table, which is passed to the node as native requests."""

    __slots__ = ("_head", "_number", "_table", "api")

    def __init__(self, head: RequestHead) -> None:
        super().__init__(head.connection)
        self.api = head.api
        self._head = head
        self.gzip = accepts_gzip(head.headers.get(b"accept-encoding"))
        self._table: bytes  # The table's id. It is set when processing of the request begins.
        self._number = 0  # The request id of the most recent native request.

    @override
    def begin(self) -> None:
        self._table = self.api.table_id(self._head.table)
        self._send_next()

    @abstractmethod
    def _send_next(self) -> None:
        """Send the next native request to the node."""

    def _milliseconds_until(self, deadline: int) -> int:
        """Return the remaining wait, rounded up.

        A wait of 0 just before the deadline would end at once and be repeated forever, because the
        clock does not advance within an iteration of the event loop.
        """
        return max(-((self.connection.driver.env.now - deadline) // 1000), 0)

    def _send(self, message: Any) -> None:
        """Assign a request id to a control message, and send the message to the node.

        The caller's rights are checked each time, because a wait or a listing can outlast them.
        """
        connection = self.connection
        message.request = self._number = connection.number_request(self)
        connection.caller = caller = self._head.caller
        if caller is not None and (access := self.api.access) is not None:
            if refusal := access.request_refusal(caller, message):
                connection.refuse(self._number, refusal)
                return
            self._on_authorized(access, caller, message)
        connection.driver.node.submit(connection, encode(message)[LENGTH_BYTES:])

    @override
    def note_client(self) -> None:
        access, connection = self.api.access, self.connection
        if access is not None and connection.proven_name() is not None:
            access.note_client(self._head.caller, connection.peer_name())

    def _on_authorized(self, access: Access, caller: Caller, message: Any) -> None:
        """Called before an authenticated user's control message is sent."""

    @override
    def on_answer(self, number: int, frame: bytes) -> None:
        """Respond with the error in ``frame``.

        The node normally answers a control message with another control message. It sends a data
        frame only to report that the request exceeded a limit, or that its outcome is unknown.
        """
        self.finish(answer_failure(frame, "outcome_unknown", ""))

    @override
    def on_message(self, message: Message) -> None:
        """Respond with an error if the node refused the control message."""
        if isinstance(message, ControlRefused):
            self.finish(answer_problem(problem_code(message.code), message.text))
        else:
            super().on_message(message)


class AdmittedRequest(NodeRequest):
    """A request that waits or is refused under overload, and that can have a timeout."""

    __slots__ = ("_timeout_ms",)
    _timeout_ms: int  # 0 for no timeout.

    @override
    def begin(self) -> None:
        self._table = table = self.api.table_id(self._head.table)
        if self._timeout_ms:
            self.limit_time(self._timeout_ms, self._on_deadline)
        self.call_limit = limit = self.api.call_limits[table]
        if limit.try_start(self):
            self._send_next()
        else:
            limit.wait(self, self._on_admission, tenant=self.connection.tenant)

    def _put_flags(self, options: Options, context: bytes) -> int:
        """Return ``READ_FIRST`` if a put replaces the key's current values, and otherwise 0."""
        return 0 if context or options.replace == 0 else READ_FIRST

    def _on_admission(self, may_start: bool) -> None:
        try:
            if may_start:
                self._send_next()
            else:
                self.finish(self._overload_response())
        except HttpProblem as problem:
            self.finish(self.api.answer_problem(problem))
        except Exception as error:
            self.connection.on_fault(error)

    def _send_again_if_awaited(self, send: Callable[[], None], refuse: Callable[[], None]) -> None:
        """Call ``send`` in a moment, or ``refuse`` if the client may have given up.

        If this node has stalled, it needs the pause to notice a closed connection.
        """
        connection = self.connection

        def decide() -> None:
            if self.done or connection.closed:
                return
            connection.driver.begin()
            try:
                (refuse if connection.has_eof else send)()
            except HttpProblem as problem:
                self.finish(self.api.answer_problem(problem))
            except Exception as error:
                connection.on_fault(error)

        connection.driver.loop.call_later(POLL_SECONDS, decide)

    def _overload_response(self) -> HttpResponse:
        """Return the response to a request that was not started."""
        return answer_problem("overloaded", OVERLOADED_TEXT)

    def _on_deadline(self) -> None:
        if self.call_limit is not None and self.call_limit.is_waiting(self):
            self._on_admission(False)
        else:
            self._on_timeout()

    @abstractmethod
    def _on_timeout(self) -> None:
        """Respond with an error, because the node did not respond within the timeout."""


class StreamedRequest(NodeRequest):
    """A request that writes the body of a response with status 200 in parts."""

    __slots__ = ("_has_head",)

    def __init__(self, head: RequestHead) -> None:
        super().__init__(head)
        # True once the response headers are written. Later errors must be reported in the body.
        self._has_head = False

    def _write_head(self, fields: bytes) -> None:
        if self.version_1_0:
            # HTTP/1.0 has no chunked encoding, so closing the connection marks the end of the body.
            self.close = True
        else:
            fields += b"Transfer-Encoding: chunked\r\n"
        if self.close or self.api.closing:
            self.close = True
        self._has_head = True
        fields += self.cors_fields
        fields += b"Connection: close\r\n" if self.close else self.api.keep_alive_line
        self.connection.write(STATUS_LINES[200] + self.api.date_line() + fields + b"\r\n")

    def _write_part(self, data: bytes, is_last: bool = False) -> None:
        if not self.version_1_0:
            data = b"%x\r\n%b\r\n" % (len(data), data) if data else b""
            data += b"0\r\n\r\n" if is_last else b""
        if data:
            self.connection.write(data)

    def _finish_stream(self) -> None:
        # A node that has begun to stop in the meantime must not get another request.
        self.close = self.close or self.api.closing
        self.done = True
        if not self.connection.advancing:
            self.connection.advance()
