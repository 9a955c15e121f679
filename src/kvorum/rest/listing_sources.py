"""What a listing over HTTP reads: the keys of a table, or the records of one key.

Both ask the node for a page, turn it into documents, and know the position of the next page, from
which another request can go on.
"""

import zlib
from abc import ABC, abstractmethod
from typing import Final

import msgspec

from kvorum.features.list_keys import PAGE_KEYS_MAX
from kvorum.features.ranges.range_read import PAGE_ROWS_MAX
from kvorum.http.errors import HttpProblem
from kvorum.http.openapi_schemas import bytes_document
from kvorum.http.query_string import int_parameter
from kvorum.model.key_hashing import SPACE_RECORDS
from kvorum.model.tables import QUORUM_MAX
from kvorum.overrides import override
from kvorum.rest.batch import show_found
from kvorum.rest.response_schemas import Row
from kvorum.rest.responses import Names
from kvorum.rest.url_parsing import flag
from kvorum.wire.client_frames import DEFAULT
from kvorum.wire.messages import Message
from kvorum.wire.messages.listing import KeysAnswer, KeysQuery
from kvorum.wire.messages.ranges import RangeAnswer, RangeQuery
from kvorum.wire.messages.union import Control

CHECKSUM_BYTES: Final = 4
RANGE_PARAMETERS: Final = ("start", "end", "reverse", "values", "r", "sloppy")
PARAMETERS: Final = ("prefix", "after", "limit", "key", *RANGE_PARAMETERS)


class Rows(ABC):
    """The rows of one listing."""

    def __init__(self) -> None:
        self.position = b""  # of the next page; empty: the beginning, or after a page the end
        self.problem = ""  # why the listing cannot go on now

    @abstractmethod
    def query(self, table: bytes, limit: int) -> Message:
        """Return the question for the next page."""

    @abstractmethod
    def read_page(self, answer: Control) -> list[Row]:
        """Return the rows of a page, and move on."""

    def cursor(self, table: bytes) -> bytes:
        """Return the position with a checksum that ties it to this listing.

        Any bytes are a place: a cursor cut short, or made up, would pass over keys unnoticed.
        """
        return self.position + self._checksum(table, self.position)

    def go_on(self, table: bytes, cursor: bytes) -> bool:
        """Begin where an earlier listing has ended; False if none ended with this cursor."""
        self.position = cursor[:-CHECKSUM_BYTES]
        checksum = cursor[-CHECKSUM_BYTES:]
        return self.position != b"" and checksum == self._checksum(table, self.position)

    def _checksum(self, table: bytes, position: bytes) -> bytes:
        seed = zlib.crc32(self._subject(), zlib.crc32(table))
        return zlib.crc32(position, seed).to_bytes(CHECKSUM_BYTES, "little")

    def _subject(self) -> bytes:
        """Return what tells this listing of a table from others that have cursors."""
        return b""


class TableKeys(Rows):
    """The keys of a table that begin with a prefix, in the order of the ring."""

    def __init__(self, prefix: bytes) -> None:
        super().__init__()
        self._prefix = prefix

    @override
    def query(self, table: bytes, limit: int) -> Message:
        start = SPACE_RECORDS + self.position if self.position else b""
        return KeysQuery(0, table, self._prefix, start, min(limit, PAGE_KEYS_MAX))

    @override
    def read_page(self, answer: Control) -> list[Row]:
        assert isinstance(answer, KeysAnswer)
        self.position = answer.start[len(SPACE_RECORDS) :]
        self.problem = answer.text
        return [_row(key, sort_key) for key, sort_key in answer.keys]


class KeyRecords(Rows):
    """The records of a key between two sort keys, in their order."""

    def __init__(self, found: dict[str, bytes], names: Names) -> None:
        """``found`` are the parameters of the request."""
        super().__init__()
        self._names = names
        self._key = found["key"]
        self._start = found.get("start", b"")
        self._end = found.get("end")
        self._reverse = flag("reverse", found, 0) != 0
        self._values = flag("values", found, 0) != 0
        self._r = int_parameter("r", found, 1, QUORUM_MAX, 0)
        self._sloppy = flag("sloppy", found, DEFAULT)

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
    def read_page(self, answer: Control) -> list[Row]:
        assert isinstance(answer, RangeAnswer)
        self.position = answer.resume or b""
        rows = []
        for sort_key, found in answer.rows:
            row = _row(self._key, sort_key)
            if found:
                show_found(row, found, self._names)
            rows.append(row)
        return rows

    @override
    def _subject(self) -> bytes:
        return b"key " + self._key


def rows_of(found: dict[str, bytes], names: Names) -> Rows:
    """Return what the parameters of a listing ask for. Raises ``HttpProblem``."""
    if "key" not in found:
        for name in RANGE_PARAMETERS:
            if name in found:
                raise HttpProblem("bad_query", f"{name}: goes with key, whose records it is about")
        return TableKeys(found.get("prefix", b""))
    if "prefix" in found:
        raise HttpProblem("bad_query", "prefix: goes without key, which names the whole one")
    return KeyRecords(found, names)


def _row(key: bytes, sort_key: bytes) -> Row:
    return Row(
        key=bytes_document(key), sort_key=bytes_document(sort_key) if sort_key else msgspec.UNSET
    )
