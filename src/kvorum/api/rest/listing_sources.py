"""The two sources of a listing: the keys of a table, and the records of one key.

A source builds the request for a page, converts the node's response to JSON documents, and tracks
the position of the next page. A later HTTP request can resume at that position.
"""

import zlib
from abc import ABC, abstractmethod
from typing import Final

import msgspec

from kvorum.api.http.errors import HttpProblem
from kvorum.api.http.query_string import int_parameter
from kvorum.api.openapi_schemas import bytes_document
from kvorum.api.rest.batch import fill_get_outcome
from kvorum.api.rest.query_options import flag
from kvorum.api.rest.response_schemas import Row
from kvorum.api.rest.responses import NodeNames
from kvorum.base.overrides import override
from kvorum.errors import QuorumNotMet
from kvorum.features.ranges.range_read import PAGE_ROWS_MAX
from kvorum.model.key_hashing import SPACE_RECORDS
from kvorum.model.table_options import QUORUM_MAX
from kvorum.wire.client_frames import DEFAULT
from kvorum.wire.messages import Message
from kvorum.wire.messages.listing import PAGE_KEYS_MAX, KeysAnswer, KeysQuery
from kvorum.wire.messages.ranges import RangeAnswer, RangeQuery

CHECKSUM_BYTES: Final = 4
RANGE_PARAMETERS: Final = ("start", "end", "reverse", "values")
PARAMETERS: Final = ("prefix", "after", "limit", "key", *RANGE_PARAMETERS, "r", "sloppy")


class RowSource(ABC):
    """A source of rows for one listing."""

    def __init__(self, parameters: dict[str, bytes]) -> None:
        """``parameters`` are the query parameters of the request."""
        self._r = int_parameter("r", parameters, 1, QUORUM_MAX, 0)
        self._sloppy = flag("sloppy", parameters, DEFAULT)
        self.flags = 0  # The response flags of all pages so far, such as ``MAY_MISS``.
        # Position of the next page. It is empty before the first page and after the last page.
        self.position = b""
        self.problem: QuorumNotMet | None = None  # The error that interrupted the listing.

    @abstractmethod
    def query(self, table: bytes, limit: int) -> Message:
        """Return the native request for the next page."""

    @abstractmethod
    def read_page(self, answer: Message) -> list[Row]:
        """Return the rows of a page, and advance the position."""

    def cursor(self, table: bytes) -> bytes:
        """Return the position with a checksum that ties it to this listing.

        Any byte string is a valid position. Without the checksum, a truncated or invented cursor
        would silently skip keys.
        """
        return self.position + self._checksum(table, self.position)

    def resume_at(self, table: bytes, cursor: bytes) -> bool:
        """Resume at the cursor of an earlier listing. Return False if the cursor is invalid."""
        self.position = cursor[:-CHECKSUM_BYTES]
        checksum = cursor[-CHECKSUM_BYTES:]
        return self.position != b"" and checksum == self._checksum(table, self.position)

    def _checksum(self, table: bytes, position: bytes) -> bytes:
        seed = zlib.crc32(self._subject(), zlib.crc32(table))
        return zlib.crc32(position, seed).to_bytes(CHECKSUM_BYTES, "little")

    def _subject(self) -> bytes:
        """Return the bytes that identify what is being listed, for the cursor's checksum."""
        return b""


class TableKeys(RowSource):
    """The keys of a table that start with a prefix, in ring order."""

    def __init__(self, parameters: dict[str, bytes]) -> None:
        super().__init__(parameters)
        self._prefix = parameters.get("prefix", b"")

    @override
    def query(self, table: bytes, limit: int) -> Message:
        start = SPACE_RECORDS + self.position if self.position else b""
        return KeysQuery(
            0, table, self._prefix, start, min(limit, PAGE_KEYS_MAX), self._r, self._sloppy
        )

    @override
    def read_page(self, answer: Message) -> list[Row]:
        assert isinstance(answer, KeysAnswer)
        self.position = answer.start[len(SPACE_RECORDS) :]
        self.problem = QuorumNotMet(answer.text) if answer.text else None
        self.flags |= answer.flags
        return [_row(key, sort_key) for key, sort_key in answer.keys]


class KeyRecords(RowSource):
    """The records of one key within a range of sort keys, ordered by sort key."""

    def __init__(self, parameters: dict[str, bytes], names: NodeNames) -> None:
        super().__init__(parameters)
        self._names = names
        self._key = parameters["key"]
        self._start = parameters.get("start", b"")
        self._end = parameters.get("end")
        self._reverse = flag("reverse", parameters, 0) != 0
        self._values = flag("values", parameters, 0) != 0

    @override
    def query(self, table: bytes, limit: int) -> Message:
        start, end = self._start, self._end
        if self.position:
            start, end = (start, self.position) if self._reverse else (self.position, end)
        return RangeQuery(
            0,
            table,
            self._key,
            start,
            end,
            self._reverse,
            min(limit, PAGE_ROWS_MAX),
            self._values,
            self._r,
            self._sloppy,
        )

    @override
    def read_page(self, answer: Message) -> list[Row]:
        assert isinstance(answer, RangeAnswer)
        self.position = answer.resume or b""
        self.flags |= answer.flags
        rows = []
        for sort_key, payload in answer.rows:
            row = _row(self._key, sort_key)
            if payload:
                fill_get_outcome(row, payload, self._names)
            rows.append(row)
        return rows

    @override
    def _subject(self) -> bytes:
        return b"key " + self._key


def rows_of(parameters: dict[str, bytes], names: NodeNames) -> RowSource:
    """Return the source that the query parameters select. Raises ``HttpProblem``."""
    if "key" not in parameters:
        for name in RANGE_PARAMETERS:
            if name in parameters:
                raise HttpProblem(
                    "bad_query", f"{name} can only be used together with the parameter 'key'"
                )
        return TableKeys(parameters)
    if "prefix" in parameters:
        raise HttpProblem(
            "bad_query",
            "the parameters 'prefix' and 'key' cannot be combined; use 'prefix' to list keys, "
            "or 'key' to list the records of one key",
        )
    return KeyRecords(parameters, names)


def _row(key: bytes, sort_key: bytes) -> Row:
    return Row(
        key=bytes_document(key), sort_key=bytes_document(sort_key) if sort_key else msgspec.UNSET
    )
