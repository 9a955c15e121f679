"""Reads page by page: the keys of a table, their values, and the records under one key.

A page names the position from which the next one goes on, at any node. So a page that was not
answered is asked for again elsewhere, and nothing is missed or comes twice.

The classes say what to ask next and take the answers; the clients' tables wait in between.
"""

from __future__ import annotations

from typing import Any, Final, Generic, NamedTuple, cast

from kvorum.client.arguments import (
    BYTES,
    Codec,
    Key,
    V,
    key_bytes,
    quorum,
    sloppy_code,
    sort_key_bytes,
    whole,
)
from kvorum.client.ops.control_requests import Ask
from kvorum.client.ops.requests import Get, Request, decode_found, make_get
from kvorum.client.results import Found
from kvorum.errors import (
    PASSING,
    KvorumError,
    NoNodeReachable,
    OutcomeUnknown,
    QuorumNotMet,
    UnknownTable,
)
from kvorum.wire.codec import MessageInvalid
from kvorum.wire.framing import GET_OK
from kvorum.wire.messages.listing import KeyPair, KeysAnswer, KeysQuery
from kvorum.wire.messages.ranges import RangeAnswer, RangeQuery

PAGE_KEYS: Final = 1000  # the most that a node takes
PAGE_ROWS: Final = 1000  # of a range, too
ATTEMPTS: Final = 4  # for one page, without any progress
READ_FIRST_COUNT: Final = 32  # records, until their size is known
READ_COUNT_MAX: Final = 1000
READ_BYTES: Final = 8 << 20  # of values that are kept at a time


class Record(NamedTuple, Generic[V]):
    """One record of a table: its key, its sort key if it has one, and what a get finds."""

    key: Any  # bytes or str, as the table's values are
    sort_key: Any
    found: Found[V]

    @property
    def value(self) -> V:
        """The one value. Raises ``SiblingsError`` if there are several."""
        return cast(V, self.found.value)  # Listings and ranges leave out deleted records.


def ask_keys(table: str, prefix: bytes, start: bytes) -> Ask[KeysAnswer]:
    """Return the question for one page of a listing.

    Nodes list at the pace of background work. A second node asked for the same page would only
    add to their load, so that it is asked for elsewhere only when the first one is gone.
    """
    ask = Ask(KeysQuery(0, b"", prefix, start, PAGE_KEYS), KeysAnswer, table)
    ask.repeatable = False
    return ask


class Listing:
    """The keys of a table that begin with a prefix, in the order of the ring."""

    __slots__ = ("_asked", "_failures", "_prefix", "_start", "_table", "_table_id", "done")

    def __init__(self, table: str, prefix: Key) -> None:
        self._table = table
        self._prefix = key_bytes(prefix) if prefix else b""
        self._start = b""
        self._table_id = b""  # of the first page
        self._failures = 0  # since the last progress
        self._asked: Ask[KeysAnswer] | None = None
        self.done = False

    def next_page(self) -> Ask[KeysAnswer]:
        """Return the request for the next page; its result goes to ``read_page``."""
        self._asked = ask_keys(self._table, self._prefix, self._start)
        return self._asked

    def read_page(self, result: KeysAnswer | KvorumError) -> list[KeyPair]:
        """Return the keys of the page that was asked for; none if it is to be asked for again."""
        assert self._asked is not None
        if isinstance(result, KvorumError):
            self._note_failure(result)
            return []
        self._table_id = self._table_id or self._asked.table_id
        if self._asked.table_id != self._table_id:
            raise UnknownTable(f"table {self._table!r} was dropped while its keys were listed")
        if result.text and result.start == self._start:
            self._note_failure(QuorumNotMet(result.text))
        else:
            self._failures = 0
        self._start = result.start
        self.done = not result.start
        return result.keys

    def _note_failure(self, error: KvorumError) -> None:
        """Let the page be asked for again, or raise the error if that is of no use."""
        self._failures += 1
        if not isinstance(error, PASSING) or self._failures >= ATTEMPTS:
            if isinstance(error, OutcomeUnknown):  # Nothing was to be changed.
                raise NoNodeReachable(str(error)) from error
            raise error


class KeyWalk(Listing):
    """The keys of a table, each of them once, whatever sort keys it has."""

    __slots__ = ("_as_text", "_last")

    def __init__(self, table: str, prefix: Key, codec: Codec[Any]) -> None:
        Listing.__init__(self, table, prefix)
        self._as_text = codec is not BYTES
        self._last = b""

    def take_keys(self, result: KeysAnswer | KvorumError) -> list[Any]:
        """Return the keys of a page, in the type that the user's keys have."""
        keys = []
        for key, _ in self.read_page(result):
            if key != self._last:  # The records of one key follow each other.
                self._last = key
                keys.append(key_of(key, self._as_text))
        return keys


class RecordWalk:
    """The records of a table with their values.

    The next page is under way while values are read, and so many of these that they fit in memory.
    """

    __slots__ = (
        "_as_text", "_codec", "_count", "_gets", "_listing", "_page_asked", "_pairs", "_plain",
        "_r", "_sloppy", "_table",
    )  # fmt: skip

    def __init__(
        self,
        table: str,
        prefix: Key,
        r: int | None,
        sloppy: bool | None,
        codec: Codec[Any],
        plain: bool,
    ) -> None:
        """With ``plain``, records that have a sort key are left out."""
        self._table = table
        self._r = r
        self._sloppy = sloppy
        self._codec = codec
        self._as_text = codec is not BYTES
        self._plain = plain
        self._listing = Listing(table, prefix)
        self._pairs: list[KeyPair] = []  # listed, and not read yet
        self._count = READ_FIRST_COUNT
        self._gets: list[Get[Any]] = []
        self._page_asked = False

    def next_requests(self) -> list[Request[Any]]:
        """Return what to ask for now; nothing at the end. All results go to ``read_page``."""
        pairs = self._pairs[: self._count]
        del self._pairs[: self._count]
        self._gets = [
            make_get(self._table, key, sort_key, self._r, self._sloppy, self._codec)
            for key, sort_key in pairs
        ]
        self._page_asked = len(self._pairs) < self._count and not self._listing.done
        return [self._listing.next_page(), *self._gets] if self._page_asked else [*self._gets]

    def read_page(self, results: list[Any]) -> list[Record[Any]]:
        """Return the records that were read; those that are gone by now are left out."""
        if self._page_asked:
            listed = self._listing.read_page(results[0])
            self._pairs += [pair for pair in listed if not (self._plain and pair[1])]
        records: list[Record[Any]] = []
        largest = 1
        for get, found in zip(self._gets, results[self._page_asked :], strict=True):
            if isinstance(found, KvorumError):
                raise found
            largest = max(largest, get.answer_bytes)
            if found:
                key = key_of(get.partition_key, self._as_text)
                records.append(Record(key, key_of(get.sort_key, self._as_text), found))
        if self._gets:
            self._count = max(1, min(2 * self._count, READ_COUNT_MAX, READ_BYTES // largest))
        return records


def range_query(
    key: Key, start: Key | None, end: Key | None, reverse: bool, r: int | None, sloppy: bool | None
) -> RangeQuery:
    """Return the question for the records of a key between two sort keys."""
    return RangeQuery(
        0,
        b"",
        key_bytes(key),
        b"" if start is None else sort_key_bytes(start),
        None if end is None else sort_key_bytes(end),
        bool(reverse),
        PAGE_ROWS,
        True,
        quorum("r", r),
        sloppy_code(sloppy),
    )


class RangeWalk:
    """The records of a range in order, until there are no more or ``limit`` is reached."""

    __slots__ = ("_codec", "_left", "_page", "_query", "_table", "_table_id", "done")

    def __init__(self, table: str, query: RangeQuery, limit: int | None, codec: Codec[Any]) -> None:
        self._table = table
        self._query = query  # for the next page
        self._left = None if limit is None else whole("limit", limit, 0)
        self._codec = codec
        self._table_id = b""  # of the first page
        self._page: Ask[RangeAnswer] | None = None
        self.done = self._left == 0

    def next_page(self) -> Ask[RangeAnswer]:
        """Return the request for the next page; its result goes to ``read_page``."""
        query = self._query
        if self._left is not None:
            query.limit = min(self._left, PAGE_ROWS)
        self._page = Ask(query, RangeAnswer, self._table, query.partition_key)
        return self._page

    def read_page(self, answer: RangeAnswer) -> list[Record[Any]]:
        """Return the records of the page that was asked for."""
        assert self._page is not None
        self._table_id = self._table_id or self._page.table_id
        if self._page.table_id != self._table_id:
            raise UnknownTable(f"table {self._table!r} was dropped while a range of it was read")
        if self._query.reverse:
            self._query.end = answer.resume
        else:
            self._query.start = answer.resume or b""
        if self._left is not None:
            self._left -= len(answer.rows)
        self.done = answer.resume is None or self._left == 0
        return [self._record(sort_key, payload) for sort_key, payload in answer.rows]

    def _record(self, sort_key: bytes, payload: bytes) -> Record[Any]:
        if payload[:1] != bytes((GET_OK,)):
            raise MessageInvalid("a row of a range has no value")
        key, as_text = self._query.partition_key, self._codec is not BYTES
        found = decode_found(payload, self._codec, key)
        return Record(key_of(key, as_text), key_of(sort_key, as_text), found)


def key_of(key: bytes, as_text: bool) -> Key:
    """Return a key as bytes, or as text if it is wanted and the key is UTF-8."""
    if as_text:
        try:
            return key.decode()
        except UnicodeDecodeError:
            pass
    return key
