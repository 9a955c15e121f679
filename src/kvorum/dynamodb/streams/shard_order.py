"""The order in which a shard tells changes, written down once for all who follow it.

The clocks of the nodes differ and are set, so they cannot say which of two changes in different
partitions comes first. Who is the first to tell changes therefore writes down in which order, and
only then tells them. Everybody else tells them in the same order, with the same sequence numbers,
and what is told later always has higher ones.

A *page* says what one such answer told: runs of rows in the logs of partitions. It is the value
of a key of its own for each shard, in the table with the descriptions. Who replaces it has to know
it, so there is one order. Earlier pages stand in the log of that key's partition, as the changes
themselves stand in theirs, and go with them. Nothing is written for a stream that nobody reads.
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

SHARD_PARTITIONS: Final = 1024  # whose logs are one shard
DAY: Final = 86_400_000_000
WHOLE_EVERY: Final = 16  # pages, of which one says what all before it have told
SPARSE: Final = 600_000_000  # microseconds between pages that all say so


# Rows of a log: its place in the shard, the rows of the stream before them, and how many they are.
Run = tuple[int, int, int]


class Page(msgspec.Struct, array_like=True):
    """Changes in the order in which they are told, as it is stored."""

    base: int  # The sequence numbers of a page begin with the sum of this and its row.
    first: int  # row of the shard's first page; 0: this is it
    before: int  # row of the page before this one; 0: there is none
    time: int  # of the last change, in microseconds since 1970
    runs: list[Run]
    since: int = 0  # so many pages before this one is the last that has ``passed``
    passed: list[int] = []  # by log: the rows that this page and those before it have told


class Placed(NamedTuple):
    """A page, and the row that has written it."""

    row: int
    page: Page
    stored: bytes | None


NO_PAGE: Final = Placed(0, Page(0, 0, 0, 0, []), None)
_decode: Final = msgspec.json.Decoder(Page).decode


class Order:
    """The order of one shard."""

    __slots__ = ("_call", "_key", "_partition", "_place", "_rows", "_table", "partitions")

    def __init__(self, call: Call, table: bytes, name: str, partitions: range) -> None:
        """``table`` has the descriptions; ``name`` is that of the shard, for ever."""
        node = call.connection.turns.node
        self.partitions = partitions  # whose logs are the shard
        self._call = call
        self._table = table
        self._place = f"order {name}".encode(), b""
        self._key = node.requests.locator.engine_key(table, *self._place)
        self._partition = node.ring.partition_of_engine_key(self._key)
        self._rows = RowReader(call, table)

    def last(self) -> Steps[Placed]:
        """Return the last page; ``NO_PAGE`` if there is none."""
        question = self._call.get(self._table, self._place)
        (context,), (stored,) = yield from self._call.ask_versions([question])
        return (
            NO_PAGE if stored is None else Placed(context_clock(context), _decode(stored), stored)
        )

    def append(
        self, last: Placed, time: int, runs: list[Run], passed: list[int]
    ) -> Steps[Placed | None]:
        """Write down what is told behind the last page; return None if somebody else was first.

        ``passed`` has, by log, the rows that are told then.
        """
        before = last.page
        is_whole = before.since + 1 >= WHOLE_EVERY or time - before.time > SPARSE
        page = Page(
            # Numbers of earlier releases begin with the time of a change by any node's clock.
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
        # An answer that comes from a second leader does not name the row.
        return Placed(row, page, stored) if row else None

    def forget(self, ended: float) -> Steps[None]:
        """Let the last page expire once the stream cannot be read any more."""
        until = encode(int(ended + 2 * KEPT_SECONDS) * 1_000_000)
        yield from self._call.ask([self._call.change(self._table, self._place, FORGET, until)])

    def at(self, row: int, last: Placed) -> Steps[Placed | None]:
        """Return the page that a row has written; None if it is gone."""
        if row == last.row:
            return last
        if not 0 < last.page.first <= row < last.row:
            return None
        (read,) = yield from self._rows.read([(self._partition, row, row + 1)])
        return next(iter(self._pages_in(read.rows)), None)

    def behind(self, row: int, last: Placed) -> Steps[list[Placed]]:
        """Return some pages behind that of a row, the next ones that are still there."""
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
        """Return the row of the last page that tells nothing since a time; 0 if there is none."""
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
        """Return, by log, the rows that a page and those before it have told.

        Return None if too many of these pages are gone.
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
    """Return the partitions whose logs are a shard."""
    first = shard * SHARD_PARTITIONS
    return range(len(stream.starts))[first : first + SHARD_PARTITIONS]


def order_of(call: Call, table: bytes, stream: StreamRecord, shard: int) -> Steps[Order]:
    """Return the order in which a shard tells the changes of one of kvorum's tables."""
    descriptions = yield from call.api.catalog.table_of_all(call)
    cluster = call.connection.turns.node.ring.cluster_id  # Who restores its data begins anew.
    name = f"{cluster.hex()} {table.hex()} {stream.label} {shard}"
    return Order(call, descriptions, name, partitions_of(stream, shard))


def forget_orders(call: Call, table: str, stream: StreamRecord) -> Steps[None]:
    """Let the orders of a stream expire that has ended; ``table`` is in hex."""
    for shard in shards_of(stream):
        order = yield from order_of(call, bytes.fromhex(table), stream, shard)
        yield from order.forget(stream.ended)
