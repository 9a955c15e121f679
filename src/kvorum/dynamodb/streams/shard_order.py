"""The order in which a shard delivers its changes, stored once for all consumers.

Node clocks differ and can be adjusted, so they cannot decide which of two changes in different
partitions comes first. The first request that reads some changes therefore stores their order
before it delivers them. All other consumers receive the changes in that order and with the same
sequence numbers, and later changes always get higher numbers.

A *page* records the changes of one such response, as *runs* of consecutive entries in the
partitions' Raft logs. Each shard has a key in the catalog table whose value is the latest page. The
value is replaced by compare-and-set, so there is only one order. A page is identified by the index
of the Raft entry that wrote it. Earlier pages are read from the Raft log of that key's partition,
and are trimmed in the same way as the changes themselves. Nothing is written for a stream without
consumers.
"""

from typing import Final, NamedTuple

import msgspec

from kvorum.dynamodb.api_call import Call, Steps
from kvorum.dynamodb.errors import Failure
from kvorum.dynamodb.leader_functions import CHANGE_TABLE, FORGET, TABLE_CHANGED, encode
from kvorum.dynamodb.store.catalog import StreamRecord
from kvorum.dynamodb.store.log_reader import RowReader, end_of
from kvorum.dynamodb.streams.records import value_in
from kvorum.dynamodb.tables.stream_specification import KEPT_SECONDS
from kvorum.features.atomic.raft.entry import changes_of, parse_log_key
from kvorum.model.records.causal_context import context_clock

SHARD_PARTITIONS: Final = 1024  # Maximum number of partitions whose logs form one shard.
DAY: Final = 86_400_000_000
# At least one in this many pages is a checkpoint, which records the position in every log.
WHOLE_EVERY: Final = 16
# A page that follows its predecessor by more than this time is always a checkpoint.
SPARSE: Final = 600_000_000


# Consecutive entries of one log: the log's number within the shard, the offset from the start of
# the stream, and the number of entries.
Run = tuple[int, int, int]


class Page(msgspec.Struct, array_like=True):
    """The stored order of a batch of changes."""

    # The sequence numbers of a page start with the sum of this value and the page's log index.
    base: int
    first: int  # The log index of the shard's first page, or 0 if this is the first page.
    before: int  # The log index of the previous page, or 0 if there is none.
    time: int  # The timestamp of the page's last change, in microseconds since 1970.
    runs: list[Run]
    since: int = 0  # Number of pages since the last checkpoint.
    # In a checkpoint: for each log, the number of entries covered by this page and all earlier
    # pages.
    passed: list[int] = []


class Placed(NamedTuple):
    """A page, together with the index of the Raft entry that wrote it."""

    row: int
    page: Page
    stored: bytes | None


NO_PAGE: Final = Placed(0, Page(0, 0, 0, 0, []), None)
_decode: Final = msgspec.json.Decoder(Page).decode


class Order:
    """Reads and appends the pages of one shard."""

    __slots__ = ("_call", "_key", "_partition", "_place", "_rows", "_table", "partitions")

    def __init__(self, call: Call, table: bytes, name: str, partitions: range) -> None:
        """``table`` is the id of the catalog table, and ``name`` identifies the
        shard permanently.
        """
        node = call.connection.turns.node
        self.partitions = partitions  # The partitions whose logs form the shard.
        self._call = call
        self._table = table
        self._place = f"order {name}".encode(), b""
        self._key = node.requests.locator.engine_key(table, *self._place)
        self._partition = node.ring.partition_of_engine_key(self._key)
        self._rows = RowReader(call, table)

    def last(self) -> Steps[Placed]:
        """Return the latest page, or ``NO_PAGE`` if there is none."""
        question = self._call.get(self._table, self._place)
        (context,), (stored,) = yield from self._call.ask_versions([question])
        return (
            NO_PAGE if stored is None else Placed(context_clock(context), _decode(stored), stored)
        )

    def append(
        self, last: Placed, time: int, runs: list[Run], passed: list[int]
    ) -> Steps[Placed | None]:
        """Append a page after ``last``. Return None if the caller must read the latest page again.

        That is usually because another request appended a page first. ``passed`` is the number of
        entries in each log that are covered once the page is appended.
        """
        before = last.page
        is_whole = before.since + 1 >= WHOLE_EVERY or time - before.time > SPARSE
        page = Page(
            # Start a day ahead, to exceed the sequence numbers of earlier releases, which begin
            # with a timestamp from any node's clock.
            before.base or self._call.connection.turns.env.wall + DAY,
            before.first or last.row,
            last.row,
            time,
            runs,
            0 if is_whole else before.since + 1,
            passed if is_whole else [],
        )
        stored = encode(page)
        argument = msgspec.msgpack.encode([last.stored, stored])
        question = self._call.change(self._table, self._place, CHANGE_TABLE, argument)
        try:
            (context,), _ = yield from self._call.ask_versions([question])
        except Failure as failure:
            if failure.name != TABLE_CHANGED:
                raise
            return None
        row = context_clock(context)
        # After a leader change, the response may not include the log index.
        return Placed(row, page, stored) if row else None

    def forget(self, ended: float) -> Steps[None]:
        """Make the latest page expire after the stream has become unreadable."""
        until = encode(int(ended + 2 * KEPT_SECONDS) * 1_000_000)
        yield from self._call.ask([self._call.change(self._table, self._place, FORGET, until)])

    def at(self, row: int, last: Placed) -> Steps[Placed | None]:
        """Return the page that was written at a log index, or None if it has been trimmed."""
        if row == last.row:
            return last
        if not 0 < last.page.first <= row < last.row:
            return None
        (read,) = yield from self._rows.read([(self._partition, row, row + 1)])
        return next(iter(self._pages_in(read.rows)), None)

    def behind(self, row: int, last: Placed) -> Steps[list[Placed]]:
        """Return one or more of the next pages after a log index, skipping any that
        were trimmed.
        """
        if last.page.before == row:
            return [last]
        start = max(row + 1, last.page.first)
        while start < last.row:
            (read,) = yield from self._rows.read([(self._partition, start, last.row)])
            pages = self._pages_in(read.rows)
            if pages:
                return pages
            start = end_of(read)
        return [last]

    def last_before(self, time: int, last: Placed) -> Steps[int]:
        """Return the log index of the last page that ends before ``time``, or 0 if
        there is none.
        """
        found, low, high = 0, last.page.first or last.row, last.row
        while low < high:
            middle = (low + high) // 2
            placed = (yield from self.behind(middle - 1, last))[0]
            if placed.page.time < time:
                found, low = placed.row, placed.row + 1
            else:
                high = middle
        return found

    def _pages_in(self, rows: list[tuple[bytes, bytes]]) -> list[Placed]:
        found = []
        for place, content in rows:
            for key, copy in changes_of(content):
                stored = value_in(copy) if key == self._key else None
                if stored is not None:
                    found.append(Placed(parse_log_key(place)[1], _decode(stored), stored))
        return found

    def told_with(self, placed: Placed, last: Placed) -> Steps[list[int] | None]:
        """Return for each log the number of entries covered by a page and all earlier pages.

        Return None if the pages back to the previous checkpoint are no longer all available.
        """
        pages: list[Page] = []
        found: Placed | None = placed
        while found is not None and found.row:
            pages.append(found.page)
            if found.page.passed or not found.page.before:
                break
            found = yield from self.at(found.page.before, last)
        if found is None:
            return None
        told = [0] * len(self.partitions)
        for page in reversed(pages):
            if page.passed:
                told = list(page.passed)
            for log, first, count in page.runs:
                told[log] = first + count
        return told


def shards_of(stream: StreamRecord) -> range:
    """Return the numbers of a stream's shards."""
    return range(-(-len(stream.starts) // SHARD_PARTITIONS))


def partitions_of(stream: StreamRecord, shard: int) -> range:
    """Return the partitions whose logs form a shard."""
    first = shard * SHARD_PARTITIONS
    return range(len(stream.starts))[first : first + SHARD_PARTITIONS]


def order_of(call: Call, table: bytes, stream: StreamRecord, shard: int) -> Steps[Order]:
    """Return the order of one shard of a stream. ``table`` is the id of the storage table."""
    descriptions = yield from call.api.catalog.table_of_all(call)
    # The cluster id is part of the name, so that a restored cluster starts a new order.
    cluster = call.connection.turns.node.ring.cluster_id
    name = f"{cluster.hex()} {table.hex()} {stream.label} {shard}"
    return Order(call, descriptions, name, partitions_of(stream, shard))


def forget_orders(call: Call, table: str, stream: StreamRecord) -> Steps[None]:
    """Make the shard orders of an ended stream expire. ``table`` is the storage
    table's id in hex.
    """
    for shard in shards_of(stream):
        order = yield from order_of(call, bytes.fromhex(table), stream, shard)
        yield from order.forget(stream.ended)
