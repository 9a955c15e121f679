"""``GET /tables/NAME/changes``: the changes of an atomic table, as server-sent events.

An answer has the changes that there are, and ends. It names the position behind them, which a
browser's ``EventSource`` sends back in ``Last-Event-ID`` as it connects again.

An error would end an ``EventSource`` for good, without a reason that the page can read. So if the
changes behind the position are gone, or it is of another cluster, an event ``anew`` says so, and
all changes that there are follow. What may pass, as while a cluster is made anew, has it ask again.
"""

import zlib
from typing import Final

import msgspec
from msgspec import UNSET, UnsetType

from kvorum.errors import BAD_REQUEST, FAILURES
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
from kvorum.rest.url_parsing import WAIT_SECONDS_MAX, Head
from kvorum.text_encoding import from_base64url, to_base64url
from kvorum.wire.messages import ControlRefused
from kvorum.wire.messages.changes import NOW, OLDEST, Change, ChangesAnswer, ChangesQuery
from kvorum.wire.messages.union import Control

FIELDS: Final = b"Content-Type: text/event-stream\r\nCache-Control: no-cache\r\n"
RETRY: Final = b"retry: 100\n\n"  # milliseconds until the next request
ANEW: Final = (
    b'event: anew\ndata: {"detail":"changes behind Last-Event-ID are gone, or it is of another '
    b'cluster: all changes that there are follow, the oldest first"}\n\n'
)
MAY_PASS: Final = (429, 503)
POSITION_BYTES_MAX: Final = 2 << 20  # the rows of 65,536 partitions, as text


class Changed(msgspec.Struct, forbid_unknown_fields=True):
    """One change of a key."""

    key: Bytes
    index: int  # grows with the changes of the key
    sort_key: Bytes | UnsetType = UNSET
    value: Bytes | UnsetType = UNSET
    content_type: str | UnsetType = UNSET
    deleted: Yes | UnsetType = UNSET
    expired: Yes | UnsetType = UNSET  # deleted because its time was up


def changed(change: Change) -> Changed:
    """Return a change as JSON has it."""
    _, row, _, expired, key, copy = change
    value = Value(split_values(record_of(copy))[0])
    document = Changed(bytes_document(partition_key_of(copy)), row)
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
    """Return a position as the id of an event."""
    return to_base64url(zlib.compress(b",".join([b"%d" % row for row in position])))


def decode_position(text: bytes) -> list[int]:
    """Return the position that an id stands for. Raises ``HttpProblem``."""
    try:
        packer = zlib.decompressobj()
        rows = packer.decompress(from_base64url(text), POSITION_BYTES_MAX)
        position = [int(row) for row in rows.split(b",")]
        if not packer.eof or min(position) < 0 or max(position) >> 64:
            raise ValueError("cut short, or no log has such a row")
        return position
    except (ValueError, zlib.error):
        detail = "Last-Event-ID: not the id, whole and unchanged, of an event of this table"
        raise HttpProblem("bad_header", detail) from None


class TableChanges(NodeRequest):
    """One answer of a change stream."""

    __slots__ = ("_is_anew", "_last_id", "_position", "_until")

    def __init__(self, head: Head) -> None:
        super().__init__(head)
        wait = int_parameter("wait", parse_query(head.query, ("wait",)), 0, WAIT_SECONDS_MAX, 0)
        self._until = self.connection.turns.env.now + wait * 1_000_000
        known = head.headers.get(b"last-event-id")
        self._position = decode_position(known) if known else [NOW]
        accepted = head.headers.get(b"accept", b"")
        # Of an ``EventSource`` that connects again; else empty.
        self._last_id = known if known and b"text/event-stream" in accepted else b""
        self._is_anew = False  # The node has refused the position.

    @override
    def begin(self) -> None:
        try:
            super().begin()
        except HttpProblem as problem:
            if problem.code != "unknown_table" or not self._last_id:
                raise
            self._ask_again(problem.detail)

    def _ask_again(self, reason: str) -> None:
        """Let an ``EventSource`` connect once more, a little later."""
        comment = " ".join(reason.split()).encode()
        body = b"retry: 1000\n: %b\n\nid: %b\n\n" % (comment, self._last_id)
        self.finish(HttpResponse(200, FIELDS, body))

    @override
    def _ask(self) -> None:
        wait_ms = max(self._until - self.connection.turns.env.now, 0) // 1000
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
        is_due = message.changes or self._is_anew
        if not is_due and self.connection.turns.env.now < self._until:
            self._ask()
            return
        events = [
            b"data: %b\n\n" % msgspec.json.encode(changed(change)) for change in message.changes
        ]
        end = b"id: %b\n\n" % encode_position(message.position)
        head = RETRY + ANEW if self._is_anew else RETRY
        self.finish(HttpResponse(200, FIELDS, b"".join([head, *events, end])))

    def _on_refused(self, refusal: ControlRefused) -> None:
        if refusal.code == BAD_REQUEST and self._position[0] >= 0:
            self._is_anew = True
            self._position = [OLDEST]  # If the fault is another one, this is refused, too.
            self._ask()
        elif self._last_id and FAILURES[problem_code(refusal.code)].status in MAY_PASS:
            self._ask_again(refusal.text)
        else:
            super().on_message(refusal)

    @override
    def on_eof(self) -> None:
        """Answer soon: the caller may have gone."""
        self._until = 0
