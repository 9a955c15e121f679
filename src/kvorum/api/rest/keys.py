"""``/tables/NAME/keys/KEY``: a single get, put or delete.

The request is translated into the frame that a native client would send, and the node's response is
translated back into HTTP.
"""

from abc import abstractmethod
from functools import partial
from typing import Final

from kvorum.api.http.errors import HttpProblem
from kvorum.api.http.exchange import HttpResponse
from kvorum.api.http.headers import Headers
from kvorum.api.rest.base_request import AdmittedRequest
from kvorum.api.rest.headers import (
    CONDITIONS,
    PutId,
    condition_of,
    decode_context,
    parse_put_id,
    refuse_conditions,
    refuse_replace_with_context,
    stored_content_type,
    wants_trace,
)
from kvorum.api.rest.put_ids import SentPut
from kvorum.api.rest.query_options import (
    DELETE_OPTIONS,
    PUT_OPTIONS,
    TOUCH_OPTIONS,
    Options,
    parse_options,
)
from kvorum.api.rest.responses import (
    NO_VALUE_ETAG,
    answer_get,
    answer_problem,
    answer_put,
    atomic_etag,
    trace_lines,
    value_etag,
)
from kvorum.api.rest.url_parsing import RequestHead
from kvorum.base.overrides import override
from kvorum.features.request_tracing import Tracer
from kvorum.model.quorum import Resolution
from kvorum.protocol.requests.call_limit import OVERLOADED_TEXT
from kvorum.wire.client_frames import ANY_VALUE, CHANGE, READ_FIRST, TOMBSTONE, TOUCH, get_frame
from kvorum.wire.codec import encode
from kvorum.wire.framing import LENGTH_BYTES, frame
from kvorum.wire.messages import Message
from kvorum.wire.messages.read_your_writes import AfterQuery
from kvorum.wire.messages.tracing import TraceAnswer

OPTIONS: Final = {
    b"PUT": PUT_OPTIONS,
    b"POST": TOUCH_OPTIONS,
    b"PATCH": TOUCH_OPTIONS,
    b"DELETE": DELETE_OPTIONS,
}
JSON_TYPE: Final = b"application/json"


class KeyRequest(AdmittedRequest):
    """A request for one key, with an optional timeout."""

    __slots__ = ("options", "traced")

    def __init__(self, head: RequestHead, options: Options) -> None:
        super().__init__(head)
        self.options = options
        self._timeout_ms = options.timeout_ms
        self.traced = False  # True if the client asked for a trace.

    @override
    def _send_next(self) -> None:
        connection = self.connection
        self._number = connection.number_request(self)
        payload = self._frame()[LENGTH_BYTES:]
        node = connection.driver.node
        if self.traced:
            start = partial(node.feature(Tracer).on_request, connection, self._number, payload)
            node.local_requests.add(connection, payload, start)
        else:
            node.submit(connection, payload)

    @abstractmethod
    def _frame(self) -> bytes:
        """Return the request as a native client would send it."""

    @abstractmethod
    def _answer_of(self, frame: bytes) -> HttpResponse:
        """Convert the node's response frame to an HTTP response."""

    @override
    def on_answer(self, number: int, frame: bytes) -> None:
        self._on_response(frame, b"")

    def _on_response(self, frame: bytes, trace_fields: bytes) -> None:
        answer = self._answer_of(frame)
        self.finish(
            answer._replace(fields=answer.fields + trace_fields) if trace_fields else answer
        )

    @override
    def on_message(self, message: Message) -> None:
        """Send the node's response with trace headers, or send an error if the node refused."""
        if isinstance(message, TraceAnswer):
            self._on_response(frame(message.answer), trace_lines(message.events, self.api.names))
            return
        # The node did not start the request, so it is safe to forget the put's deduplication id.
        self.cancel()
        super().on_message(message)

    def give_up(self) -> None:
        """Stop waiting for the node's response, and ignore it if it arrives later."""
        self.connection.calls.pop(self._number, None)


class KeyGet(KeyRequest):
    """A GET or HEAD request for one key."""

    __slots__ = ("_accept", "_after", "_condition")

    def __init__(self, head: RequestHead, options: Options) -> None:
        super().__init__(head, options)
        headers = head.headers
        # The context from the X-Kvorum-After header. The response must reflect the writes in that
        # context (read-your-writes).
        self._after = b""
        if len(headers) > 1:
            if b"if-match" in headers:
                refuse_conditions(headers)
            self._condition = headers.get(b"if-none-match")
            self._accept = headers.get(b"accept")
            self.traced = wants_trace(headers)
            if b"x-kvorum-after" in headers:
                self._after = decode_context(headers[b"x-kvorum-after"], "X-Kvorum-After")
                if self.traced:
                    text = "a GET with X-Kvorum-After cannot be traced; remove X-Kvorum-Trace"
                    raise HttpProblem("bad_header", text)
        else:  # Fast path for a request whose only header is Host.
            self._condition = None
            self._accept = None

    @override
    def _frame(self) -> bytes:
        head = self._head
        options = self.options
        if self._after:
            return encode(
                AfterQuery(
                    self._number,
                    self._table,
                    head.key,
                    head.sort_key,
                    self._after,
                    options.r,
                    options.sloppy,
                )
            )
        return get_frame(
            self._number, 0, self._table, head.key, head.sort_key, options.r, options.sloppy
        )

    @override
    def _answer_of(self, frame: bytes) -> HttpResponse:
        return answer_get(frame, self.api.names, self._condition, self._accept)

    @override
    def _on_timeout(self) -> None:
        self.give_up()
        self.finish(
            answer_problem(
                "timed_out", f"the read did not finish within {self.options.timeout_ms} ms"
            )
        )


class KeyPut(KeyRequest):
    """A write to one key.

    PUT writes a value, DELETE writes a tombstone, PATCH changes the time to live, and POST updates
    a set, map or counter.
    """

    __slots__ = (
        "_conditions",
        "_content_type",
        "_context",
        "_flags",
        "_sent",
        "_supplied_id",
    )  # fmt: skip

    def __init__(self, head: RequestHead) -> None:
        method, headers = head.method, head.headers
        super().__init__(head, parse_options(head.query, OPTIONS[method]))
        self._context = b""
        self._conditions: Headers = {}
        self._supplied_id: PutId | None = None
        self._content_type = b""
        if len(headers) > 1:
            self._conditions = {name: headers[name] for name in CONDITIONS if name in headers}
            if b"content-range" in headers:
                text = "Content-Range is not supported, because a PUT always writes the whole value"
                raise HttpProblem("bad_header", text)
            if b"x-kvorum-context" in headers:
                self._context = decode_context(headers[b"x-kvorum-context"])
            if b"x-kvorum-put-id" in headers:
                self._supplied_id = parse_put_id(headers[b"x-kvorum-put-id"])
            self.traced = wants_trace(headers)
        refuse_replace_with_context(self.options.replace == 1, self._context)
        self._flags = 0
        if method == b"DELETE":
            self._flags = TOMBSTONE if self._context else TOMBSTONE | READ_FIRST
        elif self._context and method != b"PUT":
            text = "X-Kvorum-Context is allowed only with PUT and DELETE"
            raise HttpProblem("bad_header", text)
        elif method == b"PATCH":
            self._flags = TOMBSTONE | READ_FIRST | TOUCH
        elif method == b"POST":
            self._flags = TOMBSTONE | CHANGE
            self.body_bytes_max = self.api.config.value_bytes_max
        else:
            if b"content-length" not in headers and b"transfer-encoding" not in headers:
                text = (
                    "a PUT requires Content-Length or Transfer-Encoding; send 'Content-Length: "
                    "0' to write an empty value"
                )
                raise HttpProblem("length_required", text)
            self._content_type = stored_content_type(headers)
            self.body_bytes_max = self.api.config.value_bytes_max
        self._sent: SentPut | None = None

    @override
    def _send_next(self) -> None:
        if self._conditions:
            if self._table in self.connection.driver.node.registry.plain:
                refuse_conditions(self._conditions)
            context = condition_of(self._conditions)
            refuse_replace_with_context(self.options.replace == 1 or self._context != b"", context)
            self._context = context
        if self._head.method == b"PUT":
            self._flags = self._put_flags(self.options, self._context)
        super()._send_next()

    @override
    def _frame(self) -> bytes:
        head = self._head
        node = self.connection.driver.node
        self._sent = sent = self._sent or self.api.put_ids.send(
            self._supplied_id, node.env.wall, node.handshakes.steady
        )
        sent.set_deadline(node, self._table)
        value = ANY_VALUE if self._flags & TOUCH else self.body
        return sent.frame(
            self._number,
            self._flags,
            self._table,
            head.key,
            head.sort_key,
            self._context,
            value,
            self._content_type,
            self.options,
        )

    @override
    def _on_response(self, frame: bytes, trace_fields: bytes) -> None:
        assert self._sent is not None
        if self._sent.may_send_again(self.connection.driver.node, frame):
            refuse = partial(super()._on_response, frame, trace_fields)
            self._send_again_if_awaited(super()._send_next, refuse)
        else:
            super()._on_response(frame, trace_fields)

    @override
    def _answer_of(self, frame: bytes) -> HttpResponse:
        assert self._sent is not None
        put_id = str(self._sent.put_id)
        return answer_put(self._sent.conclude(frame), self.api.names, put_id, self._etag_for)

    def _etag_for(self, context: bytes) -> bytes:
        """Return the ETag that a GET would show after this write, or b"" if it is not known."""
        settings = self.connection.driver.node.registry.live(self._table)
        if settings is not None and settings.resolution is Resolution.ATOMIC:
            return atomic_etag(context)
        if self._head.method == b"PUT":
            return value_etag(context, self.body)
        return NO_VALUE_ETAG if self._head.method == b"DELETE" else b""

    @override
    def _overload_response(self) -> HttpResponse:
        if self._supplied_id is None:
            return super()._overload_response()
        # An earlier attempt with this id may have been applied.
        return answer_problem("outcome_unknown", OVERLOADED_TEXT, str(self._supplied_id))

    @override
    def _on_timeout(self) -> None:
        assert self._sent is not None
        self.give_up()
        self._sent.end(False)
        text = f"the write was not acknowledged within {self.options.timeout_ms} ms"
        self.finish(answer_problem("outcome_unknown", text, str(self._sent.put_id)))

    @override
    def cancel(self) -> None:
        super().cancel()
        if not self.done and self._sent is not None:
            # Nodes can forget the put's deduplication id. If the server generated the id, the
            # client never learned it, so no retry will use that id.
            self._sent.end(True)
