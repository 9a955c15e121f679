"""``GET /tables/NAME/changes``: the change feed of an atomic table, as server-sent events.

An event id is a position in the feed (``event_ids.py``), which a reader sends back in
``Last-Event-ID`` or in the URL. Nodes know only the position after a whole batch of changes, so
only the last change of a batch has an id. The request's headers select one of four responses:

- Without ``Accept: text/event-stream``, the response is one batch, followed by its id. Nothing is
  sent before the batch is complete, so that every error has its HTTP status.
- With that header, each id is part of an event with data, because some readers ignore any other id.
  If there is no change to carry a new id, the event is named ``position``. The response still ends
  after one batch, because programs may read it as a whole.
- If the request also has ``Cache-Control: no-cache`` or ``no-store``, the response stays open. The
  standard makes every ``EventSource`` send both headers.
- A web page's request without that header and without ``wait`` also stays open, because the package
  ``@microsoft/fetch-event-source`` sends nothing else that would identify it. That package passes
  events without data to the page, and reconnects only after a network error. It therefore gets no
  such events, and its response ends by closing the connection before the last chunk.

An HTTP error closes an ``EventSource`` permanently. After a transient error, such as an outage, a
shutdown or a rate limit, the response therefore has status 200, and tells the ``EventSource`` to
reconnect a little later.

There is a *gap* if the changes after the position are no longer retained, or the position belongs
to another table or cluster. That is an HTTP error, because a reader that only has ``onmessage``
would not notice an event. So nothing is sent before the position has been accepted. A reader that
passes ``on_gap=anew`` instead gets an ``anew`` event, followed by all retained changes.
"""

from abc import abstractmethod
from collections.abc import Callable
from enum import Enum, auto
from functools import partial
from typing import Final, TypeVar

import msgspec
from msgspec import UNSET, UnsetType

from kvorum.api.http.errors import HttpProblem
from kvorum.api.http.exchange import HttpResponse
from kvorum.api.http.headers import Headers
from kvorum.api.http.query_string import int_parameter, parse_query
from kvorum.api.openapi_schemas import Bytes, Yes, bytes_document
from kvorum.api.rest.base_request import NodeRequest, StreamedRequest
from kvorum.api.rest.checkpoints import Checkpoint, IssuedId, position_of
from kvorum.api.rest.event_ids import EventId, parse_event_id
from kvorum.api.rest.query_options import WAIT_SECONDS_MAX
from kvorum.api.rest.responses import problem_code
from kvorum.api.rest.url_parsing import CHANGES, RequestHead, parse_target
from kvorum.base.overrides import override
from kvorum.client.ops.requests import decode_failure
from kvorum.errors import CHANGES_LOST, FAILURES, QUORUM_NOT_MET, THROTTLED, QuorumNotMet
from kvorum.features.table_activity import WAKE_INTERVAL_US
from kvorum.model.key_hashing import SORT_KEY_OFFSET
from kvorum.model.quorum import Resolution
from kvorum.model.records.liveness import NEVER
from kvorum.model.records.record import Value, split_values
from kvorum.model.records.stored_record import partition_key_of, record_of
from kvorum.wire.framing import LENGTH_BYTES
from kvorum.wire.messages import ControlRefused, Message
from kvorum.wire.messages.changes import NOW, OLDEST, Change, ChangesAnswer, ChangesQuery

FIELDS: Final = b"Content-Type: text/event-stream\r\nCache-Control: no-cache\r\n"
# A browser would make a second tab wait for the cache entry of a stream that never completes.
UNCACHED_FIELDS: Final = FIELDS.replace(b"no-cache", b"no-store")
RETRY: Final = b"retry: 100\n\n"  # Tells an ``EventSource`` to reconnect after 100 ms.
DISCARDED: Final = (
    "the changes after Last-Event-ID are no longer retained, or the id is from another cluster"
)
OTHER_TABLE: Final = (
    "the table was dropped and created again, or the id is from another table or cluster"
)
RESTART_EVENT: Final = (
    b'event: anew\ndata: {"detail":"%b; the feed restarts with the oldest retained change"}\n\n'
)
# ``onmessage`` does not receive named events. The space after the colon is optional, and is left
# out so that programs which take every line with "data: " for a change skip this event too.
POSITION_EVENT: Final = b"event: position\ndata:{}\n"
# A comment, which keeps proxies from closing an idle stream. One is sent whenever the node ends a
# wait without a change (``features/atomic/waiting_feeds.py``).
HEARTBEAT: Final = b":\n"
UNBUFFERED: Final = b"X-Accel-Buffering: no\r\n"  # Otherwise nginx would hold events back.
NO_WAIT: Final = -1  # The request does not have the parameter ``wait``.
TRANSIENT_STATUSES: Final = (429, 500, 503, 504)
RECONNECT_MS: Final = 1000  # The least pause before an ``EventSource`` retries after an error.
T = TypeVar("T")


class Reader(Enum):
    """The kinds of readers that accept ``text/event-stream``, as the module's docstring lists."""

    ONE_BATCH = auto()
    EVENT_SOURCE = auto()
    PAGE_FETCH = auto()


class Changed(msgspec.Struct, forbid_unknown_fields=True):
    """One event of the change feed: a key was written or deleted."""

    key: Bytes
    index: int  # The Raft log index, which increases with every change of the key.
    sort_key: Bytes | UnsetType = UNSET
    value: Bytes | UnsetType = UNSET
    content_type: str | UnsetType = UNSET
    deleted: Yes | UnsetType = UNSET
    expired: Yes | UnsetType = UNSET  # Set if the key was deleted because its time to live ended.


def change_document(change: Change) -> Changed:
    """Convert a change to its JSON document."""
    _, index, _, expired, key, stored_record = change
    value = Value(split_values(record_of(stored_record))[0])
    document = Changed(bytes_document(partition_key_of(stored_record)), index)
    if len(key) > SORT_KEY_OFFSET:
        document.sort_key = bytes_document(key[SORT_KEY_OFFSET:])
    if value.tombstone:
        document.deleted = True
        document.expired = True if expired else UNSET
    else:
        document.value = bytes_document(value.data)
        document.content_type = value.content_type.decode("utf-8", "replace") or UNSET
    return document


def change_events(changes: list[Change]) -> list[bytes]:
    """Return the data line of each change. An empty line must follow it to complete the event."""
    return [b"data: %b\n" % msgspec.json.encode(change_document(change)) for change in changes]


def change_feed_request(head: RequestHead) -> NodeRequest:
    """Return the exchange for the kind of response that a request asks for."""
    return EventStream(head) if _wants_events(head.method, head.headers) else ChangeBatch(head)


def reconnect_response(
    problem: HttpProblem, method: bytes, url: bytes, headers: Headers
) -> HttpResponse | None:
    """Return the response that makes an ``EventSource`` retry, if its request is rejected for now.

    Returns None for any other request or error.
    """
    if not (
        _is_transient(problem.code) and _wants_events(method, headers) and _is_event_source(headers)
    ):
        return None
    try:
        if parse_target(url).route != CHANGES:
            return None
    except HttpProblem:
        return None
    last_id = headers.get(b"last-event-id", b"")
    return HttpResponse(200, FIELDS, _reconnect_lines(problem.detail, last_id, problem.wait_ms))


def _wants_events(method: bytes, headers: Headers) -> bool:
    return method == b"GET" and b"text/event-stream" in headers.get(b"accept", b"")


def _is_event_source(headers: Headers) -> bool:
    caching = headers.get(b"cache-control", b"").lower()
    return b"no-cache" in caching or b"no-store" in caching


def _is_browser(headers: Headers) -> bool:
    # Browsers send Origin only to other origins, and Sec-Fetch-* only over HTTPS and to their own
    # machine. PowerShell also calls itself Mozilla, and Node.js also sends Accept-Language.
    return headers.get(b"user-agent", b"").startswith(b"Mozilla/") and b"accept-language" in headers


def _is_transient(code: str) -> bool:
    return FAILURES[code].status in TRANSIENT_STATUSES


def _reconnect_lines(reason: str, last_id: bytes, wait_ms: int = 0) -> bytes:
    return b"retry: %d\n%b\nid: %b\n\n" % (max(wait_ms, RECONNECT_MS), _comment(reason), last_id)


def _comment(text: str) -> bytes:
    return b": %b\n" % " ".join(text.split()).encode()


class _FeedRequest(StreamedRequest):
    """Reads the change feed from the node, and handles a position that the node rejects."""

    __slots__ = (
        "_checkpoint", "_given_id", "_is_canceled", "_is_id_current", "_last_id", "_position",
        "_restart_event", "_restarts_at_gap", "_until", "_wait_seconds",
    )  # fmt: skip

    def __init__(self, head: RequestHead) -> None:
        super().__init__(head)
        parameters = parse_query(head.query, ("wait", "last_event_id", "lastEventId", "on_gap"))
        if parameters.get("on_gap", b"error") not in (b"error", b"anew"):
            raise HttpProblem("bad_query", "on_gap must be error or anew")
        self._restarts_at_gap = parameters.get("on_gap") == b"anew"
        self._wait_seconds = int_parameter("wait", parameters, 0, WAIT_SECONDS_MAX, NO_WAIT)
        self._until = self.connection.driver.env.now + max(self._wait_seconds, 0) * 1_000_000
        # The newest event id that the reader has. Empty if it has none yet. An ``EventSource``
        # reconnects with its original URL, so the id in the header is the newer one. The package
        # ``event-source-polyfill`` adds ``lastEventId`` to that URL in place of the header.
        in_header = head.headers.get(b"last-event-id", b"")
        parameter = "lastEventId" if parameters.get("lastEventId") else "last_event_id"
        self._last_id = in_header or parameters.get(parameter, b"")
        try:
            self._given_id = parse_event_id(self._last_id) if self._last_id else EventId([NOW])
        except ValueError:
            raise HttpProblem(
                "bad_header" if in_header else "bad_query",
                f"{'Last-Event-ID' if in_header else parameter} is not a valid event id; "
                "send an id exactly as you received it from this table's change feed",
            ) from None
        self._position = self._given_id.numbers
        self._checkpoint: Checkpoint | None = None  # The checkpoint to which the last id refers.
        # The event ``anew``, if the feed has restarted and the reader has not been told yet.
        self._restart_event = b""
        self._is_canceled = False
        # Whether ``_last_id`` names the table and stands for exactly ``_position``.
        self._is_id_current = bool(self._given_id.table_id)

    @property
    def _has_time_left(self) -> bool:
        return self.connection.driver.env.now < self._until

    @property
    def _stays_open(self) -> bool:
        return False

    @property
    def _may_wait(self) -> bool:
        """Whether the next query may wait. A shutdown may end a wait before it has a position."""
        return self._position[0] >= 0

    @override
    def waits_for_changes(self) -> bool:
        return True

    @override
    def begin(self) -> None:
        self._table = self.api.table_id(self._head.table)
        given = self._given_id
        if self.connection.driver.node.tables.live(self._table).resolution != Resolution.ATOMIC:
            self._send_next()  # The node explains that the table has no change feed.
        elif given.table_id not in (b"", self._table):
            self._on_gap(OTHER_TABLE)
        elif given.checkpoint_key:
            self.api.checkpoints.load(given.checkpoint_key, partial(self._resume, self._on_loaded))
        else:
            self._send_next()

    def _resume(self, step: Callable[[T], None], result: T) -> None:
        """Continue with a result of ``Checkpoints``, which may arrive after the request's end."""
        if self._is_canceled:
            return
        try:
            step(result)
        except AssertionError:
            raise
        except Exception as error:
            self.connection.on_fault(error)

    @override
    def cancel(self) -> None:
        super().cancel()
        self._is_canceled = True

    def _on_loaded(self, checkpoint: Checkpoint | QuorumNotMet | None) -> None:
        if isinstance(checkpoint, QuorumNotMet):
            self._on_error(ControlRefused(0, QUORUM_NOT_MET, str(checkpoint)))
        elif checkpoint is None or (position := position_of(self._given_id, checkpoint)) is None:
            self._on_gap(DISCARDED)
        else:
            self._position, self._checkpoint = position, checkpoint
            self._send_next()

    def _on_gap(self, reason: str) -> None:
        if self._restarts_at_gap:
            self._restart_event = RESTART_EVENT % reason.encode()
            self._position = [OLDEST]
            self._send_next()
        else:
            self._on_error(ControlRefused(0, CHANGES_LOST, reason))

    @override
    def _send_next(self) -> None:
        wait_ms = min(self._milliseconds_until(self._until), WAIT_SECONDS_MAX * 1000)
        query = ChangesQuery(0, self._table, self._position, wait_ms if self._may_wait else 0)
        query.knows_changes_lost = True
        query.confirms_end = not self._stays_open and self._position[0] >= 0
        self._send(query)

    def _is_unfinished(self, batch: ChangesAnswer) -> bool:
        """Return whether a response must not end with a batch, because it would look like the end.

        A node reads only a page of the logs at a time, which can be full of other tables' entries.
        """
        return bool(batch.unread) and not (batch.changes or self._stays_open or self.api.closing)

    def _identify(self, batch: ChangesAnswer) -> None:
        """Find the event id for the position after a batch, and then pass the batch on."""
        checkpoints, checkpoint = self.api.checkpoints, self._checkpoint
        will_last = checkpoint is None or checkpoints.will_last(checkpoint)
        if batch.position == self._position and self._is_id_current and will_last:
            self._on_batch(batch, self._last_id)
        else:
            on_issued = partial(self._resume, partial(self._on_issued, batch))
            checkpoints.issue(self._table, batch.position, checkpoint, on_issued)

    def _on_issued(self, batch: ChangesAnswer, issued: IssuedId) -> None:
        self._position, self._is_id_current = batch.position, not issued.is_fallback
        if issued.is_fallback and self._last_id and self._until == NEVER:
            # A proxy would refuse the long id, which would close the ``EventSource``. With its
            # previous id, it only gets some changes twice if it reconnects.
            self._on_batch(batch, self._last_id)
            return
        self._checkpoint = issued.checkpoint
        self._on_batch(batch, issued.text)

    @abstractmethod
    def _on_batch(self, batch: ChangesAnswer, event_id: bytes) -> None:
        """Pass on the node's response, which may have no changes, and the id that follows it."""

    def _on_error(self, refusal: ControlRefused) -> None:
        super().on_message(refusal)

    @override
    def on_message(self, message: Message) -> None:
        if isinstance(message, ChangesAnswer):
            self._identify(message)
        elif isinstance(message, ControlRefused):
            self._on_refused(message)
        else:
            super().on_message(message)

    def _on_refused(self, refusal: ControlRefused) -> None:
        is_interrupted = self.api.closing and self._has_time_left and self._position[0] >= 0
        if refusal.code == CHANGES_LOST and self._position[0] >= 0:
            self._on_gap(DISCARDED)
        elif refusal.code == QUORUM_NOT_MET and is_interrupted:
            # The node is stopping. End the wait, so that the client continues on another node.
            self._until = 0
            self._on_batch(ChangesAnswer(0, position=self._position, changes=[]), self._last_id)
        elif refusal.code == THROTTLED and self._has_time_left and not self.api.closing:
            self._send_next()  # The node delays each request before it refuses it.
        else:
            self._on_error(refusal)

    @override
    def on_eof(self) -> None:
        """Stop waiting for changes, because the client may have disconnected."""
        self._until = 0


class ChangeBatch(_FeedRequest):
    """A request for the next batch of changes, from a program that is not an event reader."""

    __slots__ = ()

    @override
    def _on_batch(self, batch: ChangesAnswer, event_id: bytes) -> None:
        self._last_id = event_id
        if self._is_unfinished(batch):
            self.limit_time(1, self._send_next)
            return
        if not batch.changes and not self._restart_event and self._has_time_left:
            self._send_next()
            return
        start = RETRY + self._restart_event
        end = b"id: %b\n\n" % event_id
        self.finish(
            HttpResponse(200, FIELDS, start + b"\n".join([*change_events(batch.changes), end]))
        )


class EventStream(_FeedRequest):
    """A request from an event reader, whose events are written as the changes arrive."""

    __slots__ = ("_is_stalled", "_reader")

    def __init__(self, head: RequestHead) -> None:
        super().__init__(head)
        self._reader = Reader.ONE_BATCH
        if _is_event_source(head.headers):
            self._reader = Reader.EVENT_SOURCE
        elif self._wait_seconds == NO_WAIT and _is_browser(head.headers):
            self._reader = Reader.PAGE_FETCH
        if self._stays_open and self._wait_seconds == NO_WAIT:
            self._until = NEVER
        self._is_stalled = False  # True while the reader has not read the earlier events.

    @property
    @override
    def _stays_open(self) -> bool:
        return self._reader is not Reader.ONE_BATCH

    @property
    @override
    def _may_wait(self) -> bool:
        """The first query does not wait, so that the reader soon learns that it is connected."""
        return self._has_head and self._position[0] >= 0

    @override
    def begin(self) -> None:
        table = self.api.table_named(self._head.table.decode("latin-1"))
        if table is None:
            voters = self.connection.driver.node.tables.voters
            doubt = voters.doubt("the table cannot be looked up") if self._stays_open else None
            if doubt is not None or self._last_id:
                self._request_reconnect(str(doubt or "the table does not exist"))
                return
        super().begin()

    def _id_without_event(self) -> bytes:
        line = b"id: %b\n" % self._last_id
        return line if self._reader is Reader.PAGE_FETCH else line + b"\n"

    @override
    def _on_batch(self, batch: ChangesAnswer, event_id: bytes) -> None:
        is_first = not self._has_head
        if is_first and self._last_id:
            # An id from the URL becomes the reader's last id, so that it does not report an empty
            # one with the changes that have no id.
            is_in_url = not self._head.headers.get(b"last-event-id")
            self._write(self._id_without_event() if is_in_url else b"")
        events = change_events(batch.changes)
        if events or event_id != self._last_id:
            self._last_id = event_id
            last = events.pop() if events else POSITION_EVENT
            events.append(b"%bid: %b\n\n" % (last, self._last_id))
        restart, self._restart_event = self._restart_event, b""
        data = restart + b"\n".join(events)
        is_complete = bool(batch.changes or restart) and not self._stays_open
        is_over = not self._has_time_left and not self._is_unfinished(batch)
        if is_complete or is_over or self.api.closing:
            self._end(data or self._id_without_event())
            return
        if data or not is_first:
            self._write(data or HEARTBEAT)
        if batch.changes or self._is_unfinished(batch):
            # The pause lets the output reach the socket, which shows whether the reader keeps up.
            # It also collects the changes of a busy table, because a read visits every partition.
            self.limit_time(1 if batch.unread else WAKE_INTERVAL_US // 1000, self._continue)
        else:
            self._continue()

    def _continue(self) -> None:
        self._is_stalled = self.connection.paused
        if not self._is_stalled:
            self._send_next()

    @override
    def on_writable(self) -> None:
        if self._is_stalled:
            self._continue()

    @override
    def _on_error(self, refusal: ControlRefused) -> None:
        will_retry = self._stays_open or self._last_id
        if self._has_head or (will_retry and _is_transient(problem_code(refusal.code))):
            # If the error is permanent, the reader's next request gets its status.
            self._request_reconnect(refusal.text)
        else:
            super()._on_error(refusal)

    @override
    def on_answer(self, number: int, frame: bytes) -> None:
        if self._has_head or self._stays_open:
            self._request_reconnect(decode_failure(frame[LENGTH_BYTES:])[1])
        else:
            super().on_answer(number, frame)

    def _request_reconnect(self, reason: str) -> None:
        """End the response, and tell the ``EventSource`` to reconnect in one second."""
        if self._reader is Reader.PAGE_FETCH:
            self._end(_comment(reason))  # One second is this reader's default.
        else:
            self._end(_reconnect_lines(reason, self._last_id))

    def _write(self, data: bytes, is_last: bool = False) -> None:
        if not self._has_head and self._reader is Reader.PAGE_FETCH:
            self._write_head(UNCACHED_FIELDS + UNBUFFERED)
        elif not self._has_head:
            self._write_head(FIELDS + UNBUFFERED)
            data = RETRY + data
        self._write_part(data, is_last)

    def _end(self, data: bytes) -> None:
        must_break = self._reader is Reader.PAGE_FETCH
        self._write(data, is_last=not must_break)
        self.close = self.close or must_break
        self._finish_stream()
