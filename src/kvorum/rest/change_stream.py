"""``GET /tables/NAME/changes``: the change feed of an atomic table, as server-sent events.

Each response contains the changes that are available, and then ends. Its event id is the position
after the last change. A browser's ``EventSource`` sends that id back in ``Last-Event-ID`` when it
reconnects.

An HTTP error closes an ``EventSource`` permanently, and the web page cannot read the reason. Two
kinds of errors are therefore reported with status 200:

- If the changes after the position are no longer retained, or the position belongs to another
  cluster, the response starts with an ``anew`` event, followed by all retained changes.
- After a transient error, for example while a cluster is being recreated, the response tells the
  ``EventSource`` to reconnect a little later.
"""

import zlib
from typing import Final

import msgspec
from msgspec import UNSET, UnsetType

from kvorum.errors import BAD_REQUEST, FAILURES, QUORUM_NOT_MET, THROTTLED
from kvorum.http.errors import HttpProblem
from kvorum.http.exchange import HttpResponse
from kvorum.http.openapi_schemas import Bytes, Yes, bytes_document
from kvorum.http.query_string import int_parameter, parse_query
from kvorum.model.key_hashing import SORT_KEY_OFFSET
from kvorum.model.records.record import Value, split_values
from kvorum.model.records.stored_record import partition_key_of, record_of
from kvorum.overrides import override
from kvorum.rest.base_request import NodeRequest
from kvorum.rest.responses import problem_code
from kvorum.rest.url_parsing import WAIT_SECONDS_MAX, RequestHead
from kvorum.text_encoding import from_base64url, to_base64url
from kvorum.wire.messages import ControlRefused
from kvorum.wire.messages.changes import NOW, OLDEST, Change, ChangesAnswer, ChangesQuery
from kvorum.wire.messages.union import Control

FIELDS: Final = b"Content-Type: text/event-stream\r\nCache-Control: no-cache\r\n"
RETRY: Final = b"retry: 100\n\n"  # Tells an ``EventSource`` to reconnect after 100 ms.
RESTART_EVENT: Final = (
    b'event: anew\ndata: {"detail":"the changes after Last-Event-ID are no longer retained, or '
    b'the id is from another cluster; the feed restarts with the oldest retained change"}\n\n'
)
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


class ChangeFeedRequest(NodeRequest):
    """One request for the change feed of a table."""

    __slots__ = ("_has_restarted", "_last_id", "_position", "_until")

    def __init__(self, head: RequestHead) -> None:
        super().__init__(head)
        wait = int_parameter("wait", parse_query(head.query, ("wait",)), 0, WAIT_SECONDS_MAX, 0)
        self._until = self.connection.driver.env.now + wait * 1_000_000
        last_id = head.headers.get(b"last-event-id")
        self._position = decode_position(last_id) if last_id else [NOW]
        accepted = head.headers.get(b"accept", b"")
        # The event id that a reconnecting ``EventSource`` sent. Empty for all other requests.
        self._last_id = last_id if last_id and b"text/event-stream" in accepted else b""
        # True if the node rejected the position, so that the feed restarts at the oldest change.
        self._has_restarted = False

    @override
    def begin(self) -> None:
        try:
            super().begin()
        except HttpProblem as problem:
            if problem.code != "unknown_table" or not self._last_id:
                raise
            self._request_reconnect(problem.detail)

    def _request_reconnect(self, reason: str) -> None:
        """Respond without events, and tell the ``EventSource`` to reconnect in one second."""
        comment = " ".join(reason.split()).encode()
        body = b"retry: 1000\n: %b\n\nid: %b\n\n" % (comment, self._last_id)
        self.finish(HttpResponse(200, FIELDS, body))

    @override
    def _send_next(self) -> None:
        wait_ms = self._milliseconds_until(self._until)
        if self._position == [NOW]:
            wait_ms = 0  # Learn the position first, because a shutdown may end the wait.
        self._send(ChangesQuery(0, self._table, self._position, wait_ms))

    @override
    def on_message(self, message: Control) -> None:
        if isinstance(message, ControlRefused):
            self._on_refused(message)
            return
        if not isinstance(message, ChangesAnswer):
            super().on_message(message)
            return
        self._position = message.position
        is_due = message.changes or self._has_restarted
        if not is_due and self.connection.driver.env.now < self._until:
            self._send_next()
            return
        events = [
            b"data: %b\n\n" % msgspec.json.encode(change_document(change))
            for change in message.changes
        ]
        end = b"id: %b\n\n" % encode_position(message.position)
        head = RETRY + RESTART_EVENT if self._has_restarted else RETRY
        self.finish(HttpResponse(200, FIELDS, b"".join([head, *events, end])))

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
            self.on_message(ChangesAnswer(0, position=self._position, changes=[]))
        elif (
            refusal.code == THROTTLED
            and self._milliseconds_until(self._until)
            and not self.api.closing
        ):
            self._send_next()  # The node delays each request before it refuses it.
        elif self._last_id and FAILURES[problem_code(refusal.code)].status in TRANSIENT_STATUSES:
            self._request_reconnect(refusal.text)
        else:
            super().on_message(refusal)

    @override
    def on_eof(self) -> None:
        """Stop waiting for changes, because the client may have disconnected."""
        self._until = 0
