"""``GET /tables/NAME/changes``: the change feed of an atomic table, as server-sent events.

An event id is a position in the feed, which a reader sends back in ``Last-Event-ID`` when it
reconnects. Nodes know only the position after a whole batch of changes, so only the last change of
a batch has an id. The request's headers select one of three kinds of response:

- Without ``Accept: text/event-stream``, the response is one batch, followed by its id. Nothing is
  sent before the batch is complete, so that every error has its HTTP status.
- With that header, each id is part of an event with data, because some readers ignore any other id.
  If there is no change to carry a new id, the event is named ``position``. The response still ends
  after one batch, because programs may read it as a whole.
- If the request also has ``Cache-Control: no-cache`` or ``no-store``, the response stays open. The
  standard makes every ``EventSource`` send both headers.

An HTTP error closes an ``EventSource`` permanently, and the web page cannot read the reason. Two
kinds of errors are therefore reported with status 200:

- If the changes after the position are no longer retained, or the position belongs to another
  cluster, the response starts with an ``anew`` event, followed by all retained changes.
- After a transient error, for example while a cluster is being recreated, the response tells the
  ``EventSource`` to reconnect a little later.
"""

import zlib
from abc import abstractmethod
from typing import Final

import msgspec
from msgspec import UNSET, UnsetType

from kvorum.client.ops.requests import decode_failure
from kvorum.errors import BAD_REQUEST, FAILURES, QUORUM_NOT_MET, THROTTLED
from kvorum.features.table_activity import WAKE_INTERVAL_US
from kvorum.http.errors import HttpProblem
from kvorum.http.exchange import HttpResponse
from kvorum.http.openapi_schemas import Bytes, Yes, bytes_document
from kvorum.http.query_string import int_parameter, parse_query
from kvorum.model.key_hashing import SORT_KEY_OFFSET
from kvorum.model.quorum import Resolution
from kvorum.model.records.liveness import NEVER
from kvorum.model.records.record import Value, split_values
from kvorum.model.records.stored_record import partition_key_of, record_of
from kvorum.overrides import override
from kvorum.rest.base_request import NodeRequest, StreamedRequest
from kvorum.rest.responses import problem_code
from kvorum.rest.url_parsing import WAIT_SECONDS_MAX, RequestHead
from kvorum.text_encoding import from_base64url, to_base64url
from kvorum.wire.framing import LENGTH_BYTES
from kvorum.wire.messages import ControlRefused, Message
from kvorum.wire.messages.changes import NOW, OLDEST, Change, ChangesAnswer, ChangesQuery

FIELDS: Final = b"Content-Type: text/event-stream\r\nCache-Control: no-cache\r\n"
RETRY: Final = b"retry: 100\n\n"  # Tells an ``EventSource`` to reconnect after 100 ms.
RESTART_EVENT: Final = (
    b'event: anew\ndata: {"detail":"the changes after Last-Event-ID are no longer retained, or '
    b'the id is from another cluster; the feed restarts with the oldest retained change"}\n\n'
)
# ``onmessage`` does not receive named events. The space after the colon is optional, and is left
# out so that programs which take every line with "data: " for a change skip this event too.
POSITION_EVENT: Final = b"event: position\ndata:{}\n"
# A comment, which keeps proxies from closing an idle stream. One is sent whenever the node ends a
# wait without a change (``features/atomic/waiting_feeds.py``).
HEARTBEAT: Final = b":\n"
UNBUFFERED: Final = b"X-Accel-Buffering: no\r\n"  # Otherwise nginx would hold events back.
NO_WAIT: Final = -1  # The request does not have the parameter ``wait``.
TRANSIENT_STATUSES: Final = (429, 503)
# The maximum length of a position in the change feed. It is enough for the Raft log indexes of
# 65,536 partitions in decimal notation.
POSITION_BYTES_MAX: Final = 2 << 20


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


def encode_position(position: list[int]) -> bytes:
    """Encode a position in the change feed as an event id."""
    return to_base64url(zlib.compress(b",".join([b"%d" % index for index in position])))


def decode_position(text: bytes) -> list[int]:
    """Decode an event id into a position. Raises ``HttpProblem`` if it is invalid."""
    try:
        decompressor = zlib.decompressobj()
        indexes = decompressor.decompress(from_base64url(text), POSITION_BYTES_MAX)
        position = [int(index) for index in indexes.split(b",")]
        if not decompressor.eof or min(position) < 0 or max(position) >> 64:
            raise ValueError("the position is truncated, or a log index is out of range")
        return position
    except (ValueError, zlib.error):
        detail = (
            "Last-Event-ID is not a valid event id; send an id exactly as you received it from "
            "this table's change feed"
        )
        raise HttpProblem("bad_header", detail) from None


def change_events(changes: list[Change]) -> list[bytes]:
    """Return the data line of each change. An empty line must follow it to complete the event."""
    return [b"data: %b\n" % msgspec.json.encode(change_document(change)) for change in changes]


def change_feed_request(head: RequestHead) -> NodeRequest:
    """Return the exchange for the kind of response that a request asks for."""
    if head.method == b"GET" and b"text/event-stream" in head.headers.get(b"accept", b""):
        return EventStream(head)
    return ChangeBatch(head)


class _FeedRequest(StreamedRequest):
    """Reads the change feed from the node, and recovers from a position that the node rejects."""

    __slots__ = ("_has_restarted", "_last_id", "_position", "_until", "_wait_seconds")

    def __init__(self, head: RequestHead) -> None:
        super().__init__(head)
        parameters = parse_query(head.query, ("wait",))
        self._wait_seconds = int_parameter("wait", parameters, 0, WAIT_SECONDS_MAX, NO_WAIT)
        self._until = self.connection.driver.env.now + max(self._wait_seconds, 0) * 1_000_000
        # The newest event id that the reader has. Empty if it has none yet.
        self._last_id = head.headers.get(b"last-event-id", b"")
        self._position = decode_position(self._last_id) if self._last_id else [NOW]
        # True if the node rejected the position, and the reader has not been told yet.
        self._has_restarted = False

    @property
    def _has_time_left(self) -> bool:
        return self.connection.driver.env.now < self._until

    @override
    def _send_next(self) -> None:
        wait_ms = min(self._milliseconds_until(self._until), WAIT_SECONDS_MAX * 1000)
        if self._position[0] < 0:
            wait_ms = 0  # Learn the position first, because a shutdown may end the wait.
        self._send(ChangesQuery(0, self._table, self._position, wait_ms))

    @abstractmethod
    def _on_batch(self, batch: ChangesAnswer) -> None:
        """Pass on the node's response, which may have no changes."""

    def _on_error(self, refusal: ControlRefused) -> None:
        super().on_message(refusal)

    @override
    def on_message(self, message: Message) -> None:
        if isinstance(message, ChangesAnswer):
            self._on_batch(message)
        elif isinstance(message, ControlRefused):
            self._on_refused(message)
        else:
            super().on_message(message)

    def _on_refused(self, refusal: ControlRefused) -> None:
        if refusal.code == BAD_REQUEST and self._position[0] >= 0:
            self._has_restarted = True
            # Retry from the oldest change. If the position was not the reason for the rejection,
            # the node also rejects the retry, and that second error is reported.
            self._position = [OLDEST]
            self._send_next()
        elif self.api.closing and refusal.code == QUORUM_NOT_MET and self._position[0] >= 0:
            # The node is stopping. End the wait, so that the client continues on another node.
            self._until = 0
            self._on_batch(ChangesAnswer(0, position=self._position, changes=[]))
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
    def _on_batch(self, batch: ChangesAnswer) -> None:
        self._position = batch.position
        if not batch.changes and not self._has_restarted and self._has_time_left:
            self._send_next()
            return
        start = RETRY + RESTART_EVENT if self._has_restarted else RETRY
        end = b"id: %b\n\n" % encode_position(batch.position)
        self.finish(
            HttpResponse(200, FIELDS, start + b"\n".join([*change_events(batch.changes), end]))
        )


class EventStream(_FeedRequest):
    """A request from an event reader, whose events are written as the changes arrive."""

    __slots__ = ("_is_stalled", "_stays_open")

    def __init__(self, head: RequestHead) -> None:
        super().__init__(head)
        caching = head.headers.get(b"cache-control", b"").lower()
        self._stays_open = b"no-cache" in caching or b"no-store" in caching
        if self._stays_open and self._wait_seconds == NO_WAIT:
            self._until = NEVER
        self._is_stalled = False  # True while the reader has not read the earlier events.

    @override
    def begin(self) -> None:
        table = self.api.table_named(self._head.table.decode("latin-1"))
        if self._last_id and table is None:
            self._request_reconnect("the table does not exist")
            return
        if self._last_id and table is not None and table.resolution is Resolution.ATOMIC:
            self._write(b"")  # The reader learns at once that it is connected.
        super().begin()

    @override
    def _on_batch(self, batch: ChangesAnswer) -> None:
        events = change_events(batch.changes)
        if events or batch.position != self._position:
            self._position, self._last_id = batch.position, encode_position(batch.position)
            last = events.pop() if events else POSITION_EVENT
            events.append(b"%bid: %b\n\n" % (last, self._last_id))
        restart = RESTART_EVENT if self._has_restarted else b""
        self._has_restarted = False
        data = restart + b"\n".join(events)
        is_complete = bool(batch.changes or restart) and not self._stays_open
        if is_complete or not self._has_time_left or self.api.closing:
            self._end(data or b"id: %b\n\n" % self._last_id)
            return
        self._write(data or HEARTBEAT)
        if batch.changes:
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
        if self._has_head or (
            self._last_id and FAILURES[problem_code(refusal.code)].status in TRANSIENT_STATUSES
        ):
            # If the error is permanent, the reader's next request gets its status.
            self._request_reconnect(refusal.text)
        else:
            super()._on_error(refusal)

    @override
    def on_answer(self, number: int, frame: bytes) -> None:
        if self._has_head:
            self._request_reconnect(decode_failure(frame[LENGTH_BYTES:])[1])
        else:
            super().on_answer(number, frame)

    def _request_reconnect(self, reason: str) -> None:
        """End the response, and tell the ``EventSource`` to reconnect in one second."""
        comment = " ".join(reason.split()).encode()
        self._end(b"retry: 1000\n: %b\n\nid: %b\n\n" % (comment, self._last_id))

    def _write(self, data: bytes, is_last: bool = False) -> None:
        if not self._has_head:
            self._write_head(FIELDS + UNBUFFERED)
            data = RETRY + data
        self._write_part(data, is_last)

    def _end(self, data: bytes) -> None:
        self._write(data, is_last=True)
        self._finish_stream()
