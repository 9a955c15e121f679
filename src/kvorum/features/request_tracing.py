"""Traces one request: when each replica was asked, when it responded, and when it synced.

Requests that are not traced pay nothing for this. A traced request is started like any other, with
its ``RequestTrace`` in place of the client. A ``TracingHandler`` then replaces the coordinator in
the queues of the links (``Link.divert``), where it records each event and passes it on. Times have
the resolution of event loop iterations, and come from the coordinator's monotonic clock.

The trace is sent when all replicas that were asked have responded, or one second after the client's
own response. A replica that has not responded by then is listed as late. No state outlives the
request.

The names of the events are part of the JSON output of ``kvorum trace``, and must not change.
"""

from collections.abc import Mapping
from typing import Final

from kvorum.base.durations import QUERY_TIMEOUT
from kvorum.base.overrides import override
from kvorum.errors import BadRequest, Overloaded
from kvorum.model.key_hashing import TABLE_ID_BYTES
from kvorum.model.users import AccessLevel
from kvorum.protocol.core import Core
from kvorum.protocol.environment import ClientChannel
from kvorum.protocol.feature import Feature
from kvorum.protocol.internal_errors import OpenRequest, OpenRequests
from kvorum.protocol.request_handlers import RequestHandler, RequiredRight, right_for_table
from kvorum.protocol.requests.key_observers import report_frame
from kvorum.protocol.requests.put import PutCoordinator
from kvorum.protocol.requests.quorum_read import QuorumRead
from kvorum.protocol.shared_state import SharedState
from kvorum.wire.batch_client import Link, ReplyHandler
from kvorum.wire.client_frames import DEFAULT, get_frame, put_frame
from kvorum.wire.codec import encode
from kvorum.wire.framing import LENGTH_BYTES, PUT
from kvorum.wire.messages import Message
from kvorum.wire.messages.tracing import TraceAnswer, TraceEvent, TraceQuery

TRACES_MAX: Final = 32  # Maximum number of requests that are traced at the same time.
CLIENT_ID_BYTES: Final = 8


class TracingHandler(ReplyHandler):
    """Records the responses and timeouts of peers, and passes them on to the coordinator."""

    def __init__(self, trace: "RequestTrace", handler: ReplyHandler) -> None:
        self.trace = trace
        self.handler = handler
        self.wants_disk = handler.wants_disk

    @override
    def on_ok(self, peer: int) -> None:
        self.trace.on_link_event(peer, "ok", settled=not self.wants_disk)
        self.handler.on_ok(peer)
        self.trace.record_new_requests("asked")

    @override
    def on_record(self, peer: int, generation: int, record: bytes) -> None:
        self.trace.on_link_event(peer, "record", f"{len(record)} bytes")
        self.handler.on_record(peer, generation, record)
        self.trace.record_new_requests("asked")

    @override
    def on_catching_up(self, peer: int, generation: int, record: bytes) -> None:
        self.trace.on_link_event(
            peer, "behind", f"{len(record)} bytes, from a replica that is still catching up"
        )
        self.handler.on_catching_up(peer, generation, record)
        self.trace.record_new_requests("asked")

    @override
    def on_incomplete(self, peer: int, generation: int, record: bytes) -> None:
        self.trace.on_link_event(
            peer, "behind", f"{len(record)} bytes, from a replica that is still receiving its data"
        )
        self.handler.on_incomplete(peer, generation, record)
        self.trace.record_new_requests("asked")

    @override
    def on_refusal(self, peer: int, status: int, payload: bytes) -> None:
        self.trace.on_link_event(peer, "refused", f"status {status}")
        self.handler.on_refusal(peer, status, payload)
        self.trace.record_new_requests("asked again")

    @override
    def on_later(self, peer: int) -> None:
        self.trace.on_link_event(peer, "later", "the replica was busy and deferred the request")
        self.handler.on_later(peer)
        self.trace.record_new_requests("asked again")

    @override
    def on_disk(self, peer: int) -> None:
        self.trace.on_link_event(peer, "on disk")
        self.handler.on_disk(peer)
        self.trace.record_new_requests("asked")

    @override
    def on_slow(self, peer: int) -> None:
        self.trace.on_link_event(peer, "slow", "slower than 95% of its responses", settled=False)
        self.handler.on_slow(peer)
        self.trace.record_new_requests("hedged")

    @override
    def on_overdue(self, peer: int) -> None:
        self.trace.on_link_event(
            peer, "silent", "no response within its adaptive timeout", settled=False
        )
        self.handler.on_overdue(peer)
        self.trace.record_new_requests("hedged")

    @override
    def on_lost(self, peer: int) -> None:
        self.trace.on_link_event(peer, "lost", "the connection was closed")
        self.handler.on_lost(peer)
        self.trace.record_new_requests("asked")


class RequestTrace(ClientChannel):
    """The trace of one request. It stands in for the client until the trace is complete."""

    def __init__(self, core: Core, request: OpenRequest, number: int) -> None:
        super().__init__()
        self._core = core
        self._number = number
        self._request = request
        self._started_at = core.env.now
        self._response = b""
        self._begun = False
        # The members whose final response or failure has not been recorded yet.
        self._pending: dict[int, None] = {}
        # Whether this node's own write is still waiting to be synced to disk.
        self._awaits_disk = False
        self._repairs_seen = self._repairs()
        # The handler that observes the request's coordinator, or None if the request was answered
        # or forwarded immediately.
        self._watcher: TracingHandler | None = None
        self._events: list[TraceEvent] = []

    def start(self, payload: bytes) -> None:
        """Start the get or put, and observe its coordinator."""
        core = self._core
        before = core.store.position
        self._record(core.me, "taken")
        if payload[0] == PUT:
            PutCoordinator(core.requests, self).begin(payload)
        else:
            core.requests.on_get(self, payload)
        # Search the queue of open requests backward, because a new request is appended at the end.
        # Only a retried put can be earlier in the queue.
        opened = reversed(core.requests.open)
        coordinator = next((request for request in opened if request.client is self), None)
        event_count = len(self._events)
        if coordinator is not None:
            self._watcher = TracingHandler(self, coordinator)
            self._record_local_operation(coordinator, before)
        elif not self._response:
            self._record(
                core.me, "passed on", "forwarded to another node, which coordinates the request"
            )
        if len(self._events) > event_count:
            # Move the event that was just recorded to the start of the trace, because the local
            # read or write happened before the other events.
            self._events.insert(1, self._events.pop())
        self._begun = True
        self.record_new_requests("asked")

    def _record_local_operation(
        self, coordinator: PutCoordinator | QuorumRead, before: int
    ) -> None:
        """Record this node's local read or write.

        ``before`` is the position of the write-ahead log before the request started.
        """
        core = self._core
        if isinstance(coordinator, QuorumRead):
            self._record(core.me, "read", "from its local replica")
        elif core.store.position == before:
            self._record(
                core.me, "taken up again", "this is a retry of a put that had already arrived"
            )
        else:
            self._record_write()

    def _record_write(self) -> None:
        """Record this node's own write, and wait until it is synced to disk."""
        core = self._core
        self._record(
            core.me, "written", "to memory" if core.store.volatile else "to its write-ahead log"
        )
        if not core.when_durable.all_on_disk:
            self._awaits_disk = True
            core.when_durable.then(self._on_durable)

    def _record(self, member: int, what: str, detail: str = "") -> None:
        """Add an event to the trace."""
        at = self._core.env.now - self._started_at
        self._events.append(TraceEvent(at, what, member, detail))

    def record_new_requests(self, what: str) -> None:
        """Record the members that the coordinator has sent requests to since the last call."""
        with self._request:
            repairs = self._repairs()
            if repairs != self._repairs_seen:
                self._record(
                    self._core.me,
                    "mended",
                    "read repair sends the newest version to outdated replicas",
                )
                self._repairs_seen = repairs
            if self._watcher is not None:
                watcher = self._current_handler(self._watcher)
                for links in (self._core.env.links, self._core.env.large_links):
                    for member, link in links.items():
                        if link.divert(watcher.handler, watcher):
                            self._pending[member] = None
                            self._record(member, what, _queue_text(link))
            self._try_to_finish()

    def _current_handler(self, watcher: TracingHandler) -> TracingHandler:
        """Return the handler that observes the request's current coordinator.

        The coordinator changes during an overwrite, which runs as a get followed by a put.
        """
        opened = self._core.requests.open
        put = opened[-1] if opened else None
        if isinstance(put, PutCoordinator) and put.client is self and put is not watcher.handler:
            watcher = self._watcher = TracingHandler(self, put)
            self._record_write()
        return watcher

    def on_link_event(
        self, member: int, what: str, detail: str = "", *, settled: bool = True
    ) -> None:
        """Record a peer's response or failure. ``settled`` marks the peer's last event."""
        with self._request:
            self._record(member, what, detail)
            if settled:
                self._pending.pop(member, None)

    def _on_durable(self) -> None:
        self._awaits_disk = False
        with self._request:
            self._record(self._core.me, "on disk")
            self._try_to_finish()

    @override
    def send(self, frame: bytes) -> None:
        """Keep the response, which is sent to the client together with the trace."""
        self._response = frame[LENGTH_BYTES:]
        with self._request:
            self._record(self._core.me, "answered")
            self._core.timers.at(self._core.env.now + QUERY_TIMEOUT.us, self._finish)
            if self._watcher is None:
                # If this node coordinates the request, read repair can still follow the response,
                # so the trace stays open. Otherwise the trace can be finished now.
                self._try_to_finish()

    def _try_to_finish(self) -> None:
        if self._begun and self._response and not self._pending and not self._awaits_disk:
            self._finish()

    def _finish(self) -> None:
        if not self._request.is_open:
            return  # The trace has already been sent.
        with self._request:
            for member in self._pending:
                self._record(member, "late", "no further response arrived")
            answer = TraceAnswer(self._number, self._core.me, self._response, self._events)
            self._request.respond(encode(answer))

    def _repairs(self) -> int:
        counters = self._core.env.counters
        return counters.read_repairs + counters.own_repairs


class Tracer(Feature):
    """The feature that traces single requests for ``kvorum trace``."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self.requests = OpenRequests(core, "a trace", in_flight=True)

    @override
    def request_handlers(self) -> Mapping[type[Message], RequestHandler]:
        return {TraceQuery: RequestHandler(self.on_query, _required_rights, is_counted=True)}

    @property
    @override
    def has_pending_requests(self) -> bool:
        return bool(self.requests)

    def on_query(self, client: ClientChannel, query: TraceQuery) -> None:
        """Trace the get or put that a client describes."""
        _check(query)
        if query.put:
            frame = put_frame(
                query.request,
                0,
                query.table_id,
                query.partition_key,
                query.sort_key,
                query.context,
                query.value,
                b"",
                query.client,
                1,
                self._core.handshakes.steady,
                1,
                query.quorum,
                DEFAULT,
                DEFAULT,
                0,
            )
        else:
            frame = get_frame(
                query.request,
                0,
                query.table_id,
                query.partition_key,
                query.sort_key,
                query.quorum,
                DEFAULT,
            )
        self.start_trace(client, query.request, frame[LENGTH_BYTES:])

    def on_request(self, client: ClientChannel, request: int, payload: bytes) -> None:
        """Trace a client's get or put frame, and respond to ``request`` with the trace."""
        if self._core.key_observers:
            report_frame(self._core, client, payload)
        port = self._core.rate_limiter.admit(client, payload)
        if port is not None:
            self.start_trace(port, request, payload)

    def start_trace(self, client: ClientChannel, request: int, payload: bytes) -> None:
        """Start a client's get or put, and send the client its trace."""
        if len(self.requests) >= TRACES_MAX:
            client.refuse(
                request,
                Overloaded(f"this node is already tracing {TRACES_MAX} requests; retry later"),
            )
            return
        with self.requests.admit(client, request) as admitted:
            admitted.may_have_written = payload[0] == PUT
            RequestTrace(self._core, admitted, request).start(payload)
        self._core.schedule_sweep()


def _required_rights(shared: SharedState, query: TraceQuery) -> list[RequiredRight]:
    """Return the access right that the traced request requires."""
    level = AccessLevel.WRITE if query.put else AccessLevel.READ
    return [right_for_table(shared, level, query.table_id)]


def _check(query: TraceQuery) -> None:
    """Raise ``BadRequest`` if the query does not describe a valid request."""
    if len(query.table_id) != TABLE_ID_BYTES:
        raise BadRequest(
            f"the client sent an invalid trace request (a table id must have {TABLE_ID_BYTES} "
            "bytes); use the same kvorum version as the nodes"
        )
    if query.put and len(query.client) != CLIENT_ID_BYTES:
        raise BadRequest(
            "the client sent an invalid trace request (a traced put needs a client id of "
            f"{CLIENT_ID_BYTES} bytes); use the same kvorum version as the nodes"
        )
    if not 0 <= query.quorum <= 255:
        raise BadRequest("the quorum must be between 0 and 255")
    if len(query.partition_key) > 0xFFFF or len(query.sort_key) > 0xFFFF:
        raise BadRequest("a key must not be longer than 65,535 bytes")


def _queue_text(link: Link) -> str:
    """Describe the requests that are already queued for a peer, and the peer's mean latency."""
    usual = f"it usually responds in {link.latency.mean / 1000:.1f} ms"
    return f"queued behind {len(link.in_flight)} batches; {usual}" if link.in_flight else usual
