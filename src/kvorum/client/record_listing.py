"""Lists the records of a table with their values, for ``items``, ``records`` and exports.

The client divides the next part of the ring into ranges of about one page each, and requests them
from their owners in parallel (``features/listing/record_pages.py``). It yields the records in ring
order, so all its progress is described by one position. If the owners change so often that such
pages would be small, it requests longer ranges, which a node gathers from all their owners.

If the page at that position fails or is declined, the client lists the next keys from the same
position (``listing.py``), reads them with gets, and then tries pages again. This is how it deals
with unavailable owners and moving partitions, and how it finds the error to report.

Like the classes in ``listing.py``, these do no I/O.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Any, Final

from kvorum.base.backoff import FIRST_PAUSE_US, Backoff
from kvorum.base.durations import SLOW_REQUEST_HEDGE
from kvorum.base.overrides import override
from kvorum.client.arguments import BYTES, Codec, Key, quorum
from kvorum.client.earlier_states import EarlierStates, Place
from kvorum.client.listing import ATTEMPTS, Listing, Record, key_of, size_of_first_page
from kvorum.client.ops.control_requests import ControlRequest
from kvorum.client.ops.requests import Get, Put, Request, decode_found, make_get
from kvorum.client.results import Found
from kvorum.errors import KvorumError, QuorumNotMet, Throttled
from kvorum.model.key_hashing import SPACE_HINTS, SPACE_RECORDS
from kvorum.wire.client_frames import FALLBACK_READ, MAY_MISS
from kvorum.wire.codec import MessageInvalid
from kvorum.wire.messages.base import ClientAnswer
from kvorum.wire.messages.record_pages import (
    FULL_PAGE,
    GATHERED_PAGES,
    RecordPageAnswer,
    RecordPageQuery,
    RecordRow,
)

if TYPE_CHECKING:
    from kvorum.client.core.node_connection import NodeConnection
    from kvorum.client.core.routing import Routes

# Ranges are planned in *points*, which are the upper 32 bits of a ring position.
POINT_BYTES: Final = 4
RING_POINTS: Final = 1 << 8 * POINT_BYTES
PARALLEL_PAGES: Final = 6  # The maximum number of pages that are requested at once.
# The maximum number of pages that are kept until the records before them have been read.
HELD_PAGES_MAX: Final = 2 * PARALLEL_PAGES
# Ranges are sized to fill this much of a page, so that few of them need a second request.
TARGET_FILL: Final = FULL_PAGE * 3 // 4
# About this many small records fill a page. Nodes limit a page by its cost, not by a count.
PAGE_RECORDS: Final = 2000
# An owner's page ends where the owners change. If that leaves less than this fraction of a page, a
# gathered page takes fewer messages.
GATHERED_FRACTION: Final = 8
READ_FIRST_COUNT: Final = 32  # Records to get in the first batch, when their size is unknown.
READ_COUNT_MAX: Final = 1000
READ_BYTES: Final = 8 << 20  # Target size of the values of one batch of gets.

# A partition key, a sort key, and either a get response from a page or the result of a get.
ReadRow = tuple[bytes, bytes, bytes | Found[Any]]


def _point_of(position: bytes) -> int:
    if position >= SPACE_HINTS:
        return RING_POINTS
    return int.from_bytes(position[1 : 1 + POINT_BYTES].ljust(POINT_BYTES, b"\0"))


def _position_of(point: int) -> bytes:
    """Return a point's position. At the start of a partition, it is the same as on the nodes."""
    if point >= RING_POINTS:
        return SPACE_HINTS
    return SPACE_RECORDS + point.to_bytes(POINT_BYTES).removesuffix(b"\0\0")


class PageRequest(ControlRequest[RecordPageAnswer]):
    """The request for one page of records, which goes to one of the given owners if possible."""

    __slots__ = ("_owners", "_remote_members")

    def __init__(
        self, query: RecordPageQuery, table: str, owners: tuple[int, ...], routes: Routes
    ) -> None:
        ControlRequest.__init__(self, query, RecordPageAnswer, table)
        self.hedge_delay_us = SLOW_REQUEST_HEDGE.us
        self._owners = owners
        self._remote_members = routes.remote_members

    @override
    def preferred_members(self) -> tuple[int, ...]:
        return self._owners

    @override
    def frame(self, number: int, connection: NodeConnection, lowest_open: int) -> bytes:
        # A node in another region may lack this client's latest writes. Gets decide whether the
        # client has to use that region.
        if connection.member in self._remote_members:
            return b""
        return ControlRequest.frame(self, number, connection, lowest_open)

    @override
    def read(self, payload: bytes, message: ClientAnswer | None) -> RecordPageAnswer:
        answer = ControlRequest.read(self, payload, message)
        if not self.query.start <= answer.end <= self.query.end:
            raise MessageInvalid("a page of records ends outside the requested range")
        return answer


class PagePlanner:
    """Decides which ranges of the ring to request, and keeps the pages that arrive early."""

    def __init__(self) -> None:
        self._held: dict[bytes, RecordPageAnswer] = {}  # Pages by their first position.
        # The points that recent pages have covered, and the sum of their fills. The weight of a
        # page is halved with each later page.
        self._points = 0
        self._fill = 0
        self._parallel = 1  # One page at a time, until a node has served one.
        self._turn = 0  # Counts requests, so that the owners of a range take turns.

    @property
    def _width(self) -> int:
        """The number of points in a range that is expected to fill a page."""
        return max(1, self._points * TARGET_FILL // self._fill) if self._fill else RING_POINTS

    def plan(self, start: bytes, routes: Routes) -> list[tuple[bytes, bytes, tuple[int, ...]]]:
        """Return the next ranges from ``start`` on that are not held, each with its owners."""
        held = self._held = {first: page for first, page in self._held.items() if first >= start}
        count = max(1, min(self._parallel, HELD_PAGES_MAX - len(held)))
        ranges: list[tuple[bytes, bytes, tuple[int, ...]]] = []
        while start < SPACE_HINTS and count > 0:
            if start in held:
                start = held[start].end
                continue
            if self._is_small(start, routes):
                end = _position_of(_point_of(start) + GATHERED_PAGES * self._width)
                count -= GATHERED_PAGES
            else:
                end = _position_of(self._end_of_range(_point_of(start), routes))
                count -= 1
            end = min([end, *(first for first in held if first > start)])
            partition = _point_of(start) * len(routes.owners_by_partition) // RING_POINTS
            self._turn += 1
            ranges.append((start, end, routes.rotated_owners(partition, self._turn)))
            start = end
        return ranges

    def _end_of_range(self, start: int, routes: Routes) -> int:
        """Return the point at which a page is expected to be full, or the owners change."""
        owners = routes.owners_by_partition
        size = RING_POINTS // len(owners)
        end = min(start + self._width, RING_POINTS)
        first_owners = sorted(owners[start // size])
        for partition in range(start // size + 1, (end - 1) // size + 1):
            if sorted(owners[partition]) != first_owners:
                return partition * size
        return end

    def _is_small(self, start: bytes, routes: Routes) -> bool:
        """Return whether the owners change so soon that a gathered page takes fewer messages."""
        size = RING_POINTS // len(routes.owners_by_partition)
        point = _point_of(start) // size * size
        end = self._end_of_range(point, routes)
        return end < RING_POINTS and (end - point) * GATHERED_FRACTION < self._width

    def hold(self, start: bytes, page: RecordPageAnswer) -> None:
        """Keep a small first page. The next page is planned as if it were the first."""
        self._held[start] = page

    def add(self, start: bytes, page: RecordPageAnswer) -> None:
        """Keep a page that a node has served, and plan the next ranges by its size."""
        self.hold(start, page)
        self._points = self._points // 2 + _point_of(page.end) - _point_of(start) + 1
        self._fill = self._fill // 2 + max(page.fill, 1)
        self._parallel = PARALLEL_PAGES

    def take(self, start: bytes) -> RecordPageAnswer | None:
        """Remove and return the page that begins at ``start``, if there is one."""
        return self._held.pop(start, None)

    def slow_down(self) -> None:
        """Request a single page next, because further pages would probably be wasted."""
        self._parallel = 1


class RecordWalk(EarlierStates):
    """Lists the records of a table and reads their values.

    The client runs the requests from ``next_requests``, passes their results to ``read_page``, and
    sleeps for ``pause_us``. The number of gets per batch adapts to the size of the records, to
    limit memory use.
    """

    def __init__(
        self,
        table: str,
        prefix: Key,
        r: int | None,
        sloppy: bool | None,
        codec: Codec[Any],
        plain: bool,
        first_page_size: int | None = None,
    ) -> None:
        """If ``plain`` is true, records that have a sort key are skipped."""
        super().__init__(table)
        self._r = quorum("r", r)
        self._sloppy = sloppy
        self._codec = codec
        self._plain = plain
        # Holds the position up to which records have been listed, by pages of either kind.
        self._listing = Listing(table, prefix, r, sloppy)
        self.caveats = self._listing.caveats
        # Consecutive rounds whose gets have not reached enough owners.
        self._rounds_without_quorum = 0
        self._planner = PagePlanner()
        size = size_of_first_page(first_page_size, PAGE_RECORDS)
        # The fill at which a node may end the first page, or 0 for a full page.
        self._first_fill = max(1, size * FULL_PAGE // PAGE_RECORDS) if size < PAGE_RECORDS else 0
        self._rows: list[RecordRow] = []  # Records that were listed but not yet returned.
        self._last: Place | None = None  # The last record that was returned.
        self._count = READ_FIRST_COUNT
        self._needs_keys = False  # Whether the listing continues with a page of keys.
        # The requests of the current round.
        self._keys_requested = False
        self._pages: list[PageRequest] = []
        self._gets: list[Get[Any]] = []
        self._throttled_rounds = 0  # Consecutive rounds that a rate limit has left without result.
        self._backoff = Backoff(longest_us=FIRST_PAUSE_US)
        self.pause_us = 0

    def next_requests(self, routes: Routes) -> list[Request[Any]]:
        """Return the next requests, or an empty list when the listing is complete."""
        unread = [row for row in self._rows if not row[2]]
        sloppy = bool(self._sloppy)  # A listing does not follow the table's ``sloppy_reads``.
        self._gets = [
            make_get(self._table, key, sort_key, self._r or None, sloppy, self._codec)
            for key, sort_key, _ in unread[: self._count]
        ]
        self._pages, self._keys_requested = [], False
        if self._listing.done or len(unread) >= self._count:
            return [*self._gets]
        has_hinted_writes = routes.hinted_writes.concerns(self._table)
        if self._needs_keys or has_hinted_writes or not _may_request_pages(routes):
            self._keys_requested = True
            return [self._listing.next_page(), *self._gets]
        for start, end, owners in self._planner.plan(self._position, routes):
            prefix = self._listing.prefix
            fill = 0 if self._listing.start else self._first_fill
            query = RecordPageQuery(0, b"", prefix, start, end, not self._plain, self._r, fill)
            self._pages.append(PageRequest(query, self._table, owners, routes))
        return [*self._pages, *self._gets]

    @property
    def _position(self) -> bytes:
        return self._listing.start or _position_of(0)

    def read_page(self, results: list[Any]) -> list[ReadRow]:
        """Return the rows that have been read. ``records_of`` decodes them."""
        before = self._listing.start, len(self._rows)
        first_get = len(results) - len(self._gets)
        if self._keys_requested:
            self._add_keys(results[0])
        else:
            self._add_pages(results[:first_get])
        if self._take_pages() and not self._listing.done:
            self._needs_keys = False
        found = self._found_by_gets(results[first_get:])
        rows = self._take_rows(len(found))
        self._pace(results, bool(rows) or before != (self._listing.start, len(self._rows)))
        by_get = iter(found)
        read: list[ReadRow] = [row if row[2] else (row[0], row[1], next(by_get)) for row in rows]
        if read:
            self._last = read[-1][:2]
            if self._on_page():
                return [row for row in read if not self._is_new(row[:2])]
        return read

    @override
    def _place_ahead(self, put: Put[Any], hash_key: bytes) -> Place | None:
        place, last = (put.partition_key, put.sort_key), self._last
        is_complete = self._listing.done and not self._rows
        if last is None or is_complete or (self._plain and put.sort_key):
            return None
        return place if self._listing.reaches_after(place, last, hash_key) else None

    @override
    def _read_of(self, place: Place) -> Request[Any]:
        return make_get(self._table, *place, self._r or None, bool(self._sloppy), self._codec)

    def _add_keys(self, result: Any) -> None:
        if isinstance(result, Throttled):
            return
        pairs = self._listing.read_page(result)
        self._rows += [(key, sort, b"") for key, sort in pairs if not (self._plain and sort)]
        # After a failure, request the keys again, so that the listing's attempts run out quickly.
        self._needs_keys = isinstance(result, KvorumError) or bool(result.text)

    def _add_pages(self, results: list[Any]) -> None:
        """Keep the pages that were served. The others are requested again when their turn comes."""
        for request, result in zip(self._pages, results, strict=True):
            if not isinstance(result, KvorumError) and result.end > request.query.start:
                self._listing.check_table(request.table_id)
                if 0 < request.query.wanted_fill <= result.fill < FULL_PAGE:
                    self._planner.hold(request.query.start, result)
                else:
                    self._planner.add(request.query.start, result)
        if results and not isinstance(results[0], Throttled):
            first = results[0]
            self._needs_keys = isinstance(first, KvorumError) or first.end == self._position
            if self._needs_keys:
                self._planner.slow_down()

    def _take_pages(self) -> bool:
        """Move the position across the pages that follow it. Return whether there were any."""
        has_moved = False
        while not self._listing.done and (page := self._planner.take(self._position)) is not None:
            self._rows += page.rows
            self._listing.skip_to(b"" if page.end == SPACE_HINTS else page.end)
            has_moved = True
        return has_moved

    def _found_by_gets(self, results: list[Any]) -> list[Found[Any]]:
        """Return the results of the gets before the first one to repeat. Raises other errors."""
        found: list[Found[Any]] = []
        for result in results:
            if isinstance(result, Throttled):
                self._count = max(1, len(found))
                return found
            if isinstance(result, QuorumNotMet) and not self._sloppy:
                self._rounds_without_quorum = 1 if found else self._rounds_without_quorum + 1
                if self._rounds_without_quorum < ATTEMPTS:
                    return found
            if isinstance(result, KvorumError):
                raise result
            if result.fallback_read:
                self.caveats.add(FALLBACK_READ)
            if result.may_miss_acknowledged and not result.known:
                self.caveats.add(MAY_MISS)
            found.append(result)
        if found:
            self._rounds_without_quorum = 0
            largest = max(1, *(get.answer_bytes for get in self._gets))
            self._count = max(1, min(2 * self._count, READ_COUNT_MAX, READ_BYTES // largest))
        return found

    def _take_rows(self, gets: int) -> list[RecordRow]:
        """Remove and return the first rows, as far as ``gets`` results of gets complete them."""
        unread = [index for index, row in enumerate(self._rows) if not row[2]]
        end = unread[gets] if gets < len(unread) else len(self._rows)
        rows, self._rows = self._rows[:end], self._rows[end:]
        return rows

    def _pace(self, results: list[Any], has_progressed: bool) -> None:
        """Wait for a rate limit, or raise ``Throttled`` if waiting has not helped."""
        errors = [result for result in results if isinstance(result, Throttled)]
        self._throttled_rounds = self._throttled_rounds + 1 if errors and not has_progressed else 0
        if self._throttled_rounds >= ATTEMPTS:
            raise errors[0]
        if errors:
            self._planner.slow_down()
        self.pause_us = self._backoff.next_pause_us(*errors) if errors else 0


def records_of(rows: Iterable[ReadRow], codec: Codec[Any]) -> Iterator[Record[Any]]:
    """Decode rows one at a time, so that the garbage collector sees few live objects."""
    for key, sort_key, result in rows:
        found = decode_found(result, codec, key) if isinstance(result, bytes) else result
        if not found.data:
            continue  # The record was deleted after it was listed.
        if codec is BYTES:
            yield Record(key, sort_key, found)
        else:
            yield Record(key_of(key, True), key_of(sort_key, True), found)


def _may_request_pages(routes: Routes) -> bool:
    """Return whether the client knows its region, and is connected to a node that serves pages."""
    return (
        bool(routes.owners_by_partition)
        and not routes.undecided
        and any(
            connection.ready
            and connection.handles(RecordPageQuery)
            and connection.member not in routes.remote_members
            for connection in routes.connections
        )
    )
