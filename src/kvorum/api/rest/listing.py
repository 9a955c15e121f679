"""``GET /tables/NAME/keys``: lists the keys of a table, or the records of one key.

The response is a single JSON document that is streamed page by page. The next page is requested
from the node only when the client has consumed enough of the output. The document ends with a
cursor from which another request can continue, even if an error interrupted the listing.
"""

from typing import Final

import msgspec
from isal import isal_zlib

from kvorum.api.http.errors import HttpProblem
from kvorum.api.http.exchange import GZIP_LEVEL
from kvorum.api.http.query_string import int_parameter, parse_query
from kvorum.api.rest.base_request import StreamedRequest
from kvorum.api.rest.listing_sources import PARAMETERS, rows_of
from kvorum.api.rest.response_schemas import Ending, Problem, Row, problem_document
from kvorum.api.rest.responses import problem_code
from kvorum.api.rest.url_parsing import RequestHead
from kvorum.base.overrides import override
from kvorum.base.text_encoding import from_base64url, to_base64url
from kvorum.client.ops.requests import decode_failure
from kvorum.wire.client_frames import FALLBACK_READ, MAY_MISS
from kvorum.wire.framing import LENGTH_BYTES
from kvorum.wire.messages import ControlRefused, Message
from kvorum.wire.messages.listing import KeysAnswer
from kvorum.wire.messages.ranges import RangeAnswer

LIMIT_DEFAULT: Final = 1000
LIMIT_MAX: Final = 100_000
CURSOR_BYTES_MAX: Final = 2048
INVALID_CURSOR: Final = (
    "the parameter 'after' is not a valid cursor; send a cursor exactly as an earlier listing "
    "of this table returned it"
)
FIELDS: Final = b"Content-Type: application/json\r\nCache-Control: no-cache\r\n"
GZIP_WINDOW: Final = 31  # The ``wbits`` value that makes zlib write the gzip format.


class ListingRequest(StreamedRequest):
    """A listing request. It writes its response to the connection page by page."""

    __slots__ = (
        "_after",
        "_compressor",
        "_limit",
        "_rows",
        "_rows_written",
        "_waiting",
    )  # fmt: skip

    def __init__(self, head: RequestHead) -> None:
        super().__init__(head)
        parameters = parse_query(head.query, PARAMETERS)
        self._rows = rows_of(parameters, self.api.names)
        self._limit = int_parameter("limit", parameters, 1, LIMIT_MAX, LIMIT_DEFAULT)
        self._after = b""
        if "after" in parameters:
            try:
                self._after = from_base64url(parameters["after"])
            except ValueError:
                raise HttpProblem("bad_query", INVALID_CURSOR) from None
            if not 0 < len(self._after) <= CURSOR_BYTES_MAX:
                raise HttpProblem("bad_query", INVALID_CURSOR)
        self._compressor = (
            isal_zlib.compressobj(GZIP_LEVEL, wbits=GZIP_WINDOW) if self.gzip else None
        )
        self._rows_written = 0
        self._waiting = False  # True while the listing waits for the client to read more output.

    @override
    def begin(self) -> None:
        self._table = table = self.api.table_id(self._head.table)
        if self._after and not self._rows.resume_at(table, self._after):
            raise HttpProblem("bad_query", INVALID_CURSOR)
        if self.head_only:
            self._write_head(self._fields())
            self._finish_stream()
        else:
            self._send_next()

    @override
    def _send_next(self) -> None:
        self._send(self._rows.query(self._table, self._limit - self._rows_written))

    @override
    def on_answer(self, number: int, frame: bytes) -> None:
        if self._has_head:
            self._end(problem_document("throttled", decode_failure(frame[LENGTH_BYTES:])[1]))
        else:
            super().on_answer(number, frame)

    @override
    def on_message(self, message: Message) -> None:
        if self._has_head and isinstance(message, ControlRefused):
            self._end(problem_document(problem_code(message.code), message.text))
            return
        if not isinstance(message, KeysAnswer | RangeAnswer):
            super().on_message(message)
            return
        rows = self._rows
        self._write_rows(rows.read_page(message))
        if rows.problem:
            self._end(problem_document("quorum_not_met", str(rows.problem)))
        elif not rows.position or self._rows_written >= self._limit:
            self._end(None)
        elif self.connection.paused:
            self._waiting = True
        else:
            self._send_next()

    @override
    def on_writable(self) -> None:
        if self._waiting:
            self._waiting = False
            self._send_next()

    def _write_rows(self, rows: list[Row]) -> None:
        parts: list[bytes] = []
        if not self._has_head:
            self._write_head(self._fields())
            parts.append(b'{"keys":[')
        for row in rows:
            parts.append(b",\n" if self._rows_written else b"\n")
            parts.append(msgspec.json.encode(row))
            self._rows_written += 1
        self._write(b"".join(parts), False)

    def _fields(self) -> bytes:
        fields = FIELDS + b"Vary: Accept-Encoding\r\n"
        if self._compressor is not None:
            fields += b"Content-Encoding: gzip\r\n"
        return fields

    def _write(self, data: bytes, at_end: bool) -> None:
        compressor = self._compressor
        if compressor is not None:
            data = compressor.compress(data)
            data += compressor.flush() if at_end else compressor.flush(isal_zlib.Z_SYNC_FLUSH)
        self._write_part(data, at_end)

    def _end(self, problem: Problem | None) -> None:
        rows = self._rows
        cursor = to_base64url(rows.cursor(self._table)).decode() if rows.position else None
        ending = Ending(cursor, problem or msgspec.UNSET)
        if rows.flags & MAY_MISS:
            ending.may_miss_acknowledged = True
        if rows.flags & FALLBACK_READ:
            ending.fallback_read = True
        self._write(b"\n]," + msgspec.json.encode(ending)[1:] + b"\n", True)
        self._finish_stream()
