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

from kvorum.base.durations import DAY_US
from kvorum.base.thresholds import CHECKPOINT_EVERY
from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.errors import Failure
from kvorum.dynamodb.operations.leader_functions import (
    CHANGE_TABLE,
    SET_EXPIRY,
    TABLE_CHANGED,
    encode,
)
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.store.catalog import StreamRecord
from kvorum.dynamodb.operations.store.log_reader import LogEntryReader, end_of
from kvorum.dynamodb.operations.streams.records import value_in
from kvorum.dynamodb.operations.tables.stream_specification import STREAM_RETENTION_SECONDS
from kvorum.features.atomic.raft.entry import changes_of, parse_log_key
from kvorum.model.dynamodb_names import STREAM_ORDER_PREFIX
from kvorum.model.records.causal_context import context_clock

SHARD_PARTITIONS: Final = 1024  # Maximum number of partitions whose logs form one shard.
# A page (stored batch of changes) is always a checkpoint if more than this time has passed since
# the previous page.
CHECKPOINT_GAP_US: Final = 600_000_000


# Consecutive entries of one log: the log's number within the shard, the offset from the start of
# the stream, and the number of entries.
Run = tuple[int, int, int]


class OrderPage(msgspec.Struct, array_like=True):
    """The stored order of a batch of changes."""

    # An offset for sequence numbers. The first field of each sequence number in this batch of
    # changes is ``base`` plus the Raft log index at which the batch was stored.
    base: int
    # The Raft log index of the shard's first page (stored batch of changes), or 0 if this is the
    # first page.
    first: int
    # The Raft log index of the previous page (stored batch of changes), or 0 if there is none.
    before: int
    time: int  # The timestamp of the page's last change, in microseconds since 1970.
    runs: list[Run]
    # Number of pages (stored batches of changes) since the last checkpoint, which is a page that
    # records the position in every Raft log.
    since: int = 0
    # Set only in checkpoint pages. For each Raft log, the number of entries in this page and all
    # earlier pages.
    passed: list[int] = []


class StoredPage(NamedTuple):
    """A page, together with the index of the Raft entry that wrote it."""

    log_index: int
    page: OrderPage
    stored: bytes | None


NO_PAGE: Final = StoredPage(0, OrderPage(0, 0, 0, 0, []), None)
_decode: Final = msgspec.json.Decoder(OrderPage).decode


class ShardOrder:
    """Reads and appends the pages (batches of changes) that fix the order of one shard."""

    def __init__(self, call: ApiCall, table: bytes, name: str, partitions: range) -> None:
        """``table`` is the catalog table's id, and ``name`` is the shard's permanent name."""
        node = call.node
        self.partitions = partitions  # The partitions whose logs form the shard.
        self._call = call
        self._table = table
        self._storage_key = STREAM_ORDER_PREFIX + name.encode(), b""
        self._key = node.requests.locator.engine_key(table, *self._storage_key)
        self._partition = node.ring.partition_of_engine_key(self._key)
        self._entry_reader = LogEntryReader(call, table)

    def last(self) -> Steps[StoredPage]:
        """Return the latest page, or ``NO_PAGE`` if there is none."""
        request = self._call.get_request(self._table, self._storage_key)
        (context,), (stored,) = yield from self._call.send_all_with_contexts([request])
        return (
            NO_PAGE
            if stored is None
            else StoredPage(context_clock(context), _decode(stored), stored)
        )

    def append(
        self, last: StoredPage, time: int, runs: list[Run], passed: list[int], is_checkpoint: bool
    ) -> Steps[StoredPage | None]:
        """Append a page after ``last``. Return None if the caller must read the latest page again.

        That is usually because another request appended a page first. ``passed`` is the number of
        entries in each log that are covered once the page is appended. ``is_checkpoint`` stores
        these numbers even if no checkpoint is due.
        """
        before = last.page
        is_checkpoint = is_checkpoint or (
            CHECKPOINT_EVERY.is_reached_by(before.since + 1)
            or time - before.time > CHECKPOINT_GAP_US
        )
        page = OrderPage(
            # Base the sequence numbers on a time one day in the future. They must exceed the
            # sequence numbers of earlier releases, which begin with a timestamp from a node whose
            # clock may have been fast.
            before.base or self._call.env.wall + DAY_US,
            before.first or last.log_index,
            last.log_index,
            time,
            runs,
            0 if is_checkpoint else before.since + 1,
            passed if is_checkpoint else [],
        )
        stored = encode(page)
        argument = msgspec.msgpack.encode([last.stored, stored])
        request = self._call.change_request(self._table, self._storage_key, CHANGE_TABLE, argument)
        try:
            (context,), _ = yield from self._call.send_all_with_contexts([request])
        except Failure as failure:
            if failure.name != TABLE_CHANGED:
                raise
            return None
        log_index = context_clock(context)
        # After a change of the Raft leader, the log index can be missing from the response.
        return StoredPage(log_index, page, stored) if log_index else None

    def expire(self, ended: float) -> Steps[None]:
        """Make the stored order of changes expire once the ended stream is no longer readable."""
        until = encode(int(ended + 2 * STREAM_RETENTION_SECONDS) * 1_000_000)
        yield from self._call.send_all(
            [self._call.change_request(self._table, self._storage_key, SET_EXPIRY, until)]
        )

    def at(self, log_index: int, last: StoredPage) -> Steps[StoredPage | None]:
        """Return the page that was written at a log index, or None if it has been trimmed."""
        if log_index == last.log_index:
            return last
        if not 0 < log_index < last.log_index:
            return None
        (read,) = yield from self._entry_reader.read([(self._partition, log_index, log_index + 1)])
        return next(iter(self._pages_in(read.rows)), None)

    def pages_after(self, log_index: int, last: StoredPage) -> Steps[list[StoredPage]]:
        """Return one or more pages that follow a log index, skipping trimmed pages."""
        if last.page.before == log_index:
            return [last]
        start = max(log_index + 1, last.page.first)
        while start < last.log_index:
            (read,) = yield from self._entry_reader.read([(self._partition, start, last.log_index)])
            pages = self._pages_in(read.rows)
            if pages:
                return pages
            start = end_of(read)
        return [last]

    def last_before(self, time: int, last: StoredPage) -> Steps[int]:
        """Return the log index of the last page that ends before ``time``, or 0 if none."""
        log_index, low, high = 0, last.page.first or last.log_index, last.log_index
        while low < high:
            middle = (low + high) // 2
            candidate = (yield from self.pages_after(middle - 1, last))[0]
            if candidate.page.time < time:
                log_index, low = candidate.log_index, candidate.log_index + 1
            else:
                high = middle
        return log_index

    def _pages_in(self, entries: list[tuple[bytes, bytes]]) -> list[StoredPage]:
        pages = []
        for entry_key, content in entries:
            for key, record in changes_of(content):
                stored = value_in(record) if key == self._key else None
                if stored is not None:
                    pages.append(StoredPage(parse_log_key(entry_key)[1], _decode(stored), stored))
        return pages

    def positions_after(self, target: StoredPage, last: StoredPage) -> Steps[list[int] | None]:
        """Return, for each Raft log, the number of entries in ``target`` and all earlier pages.

        Return None if a page between the previous checkpoint and ``target`` has been trimmed.
        """
        pages: list[OrderPage] = []
        current: StoredPage | None = target
        while current is not None and current.log_index:
            pages.append(current.page)
            if current.page.passed or not current.page.before:
                break
            current = yield from self.at(current.page.before, last)
        if current is None:
            return None
        positions = [0] * len(self.partitions)
        for page in reversed(pages):
            if page.passed:
                positions = list(page.passed)
            for log, first, count in page.runs:
                positions[log] = first + count
        return positions

    def positions_by_earlier_pages(
        self, target: StoredPage, last: StoredPage
    ) -> Steps[dict[int, int]]:
        """Like ``positions_after``, for the logs that the remaining pages up to ``target`` name."""
        positions: dict[int, int] = {}
        earlier: StoredPage | None = target
        while earlier is not None:
            for log, first, count in reversed(earlier.page.runs):
                positions.setdefault(log, first + count)
            earlier = yield from self.at(earlier.page.before, last)
        return positions

    def positions_by_later_pages(
        self, target: StoredPage, last: StoredPage
    ) -> Steps[dict[int, int]]:
        """Return where the pages after ``target`` begin, in the logs that they name.

        These are all logs if a checkpoint follows ``target``.
        """
        positions: dict[int, int] = {}
        log_index = target.log_index
        while log_index < last.log_index:
            for later in (yield from self.pages_after(log_index, last)):
                if later.page.before > log_index:
                    return positions  # The pages in between have just been trimmed.
                for log, first, _ in later.page.runs:
                    positions.setdefault(log, first)
                if later.page.passed:
                    return dict(enumerate(later.page.passed)) | positions
                log_index = later.log_index
        return positions


def shards_of(stream: StreamRecord) -> range:
    """Return the numbers of a stream's shards."""
    return range(-(-len(stream.starts) // SHARD_PARTITIONS))


def partitions_of(stream: StreamRecord, shard: int) -> range:
    """Return the partitions whose logs form a shard."""
    first = shard * SHARD_PARTITIONS
    return range(len(stream.starts))[first : first + SHARD_PARTITIONS]


def order_of(call: ApiCall, table: bytes, stream: StreamRecord, shard: int) -> Steps[ShardOrder]:
    """Return the order of one shard of a stream. ``table`` is the id of the storage table."""
    catalog_id = yield from call.api.catalog.catalog_table_id(call)
    # The cluster id is part of the name, so that a cluster that was restored from a backup does not
    # reuse the original cluster's order of changes.
    cluster = call.node.ring.cluster_id
    name = f"{cluster.hex()} {table.hex()} {stream.label} {shard}"
    return ShardOrder(call, catalog_id, name, partitions_of(stream, shard))


def expire_orders(call: ApiCall, table: str, stream: StreamRecord) -> Steps[None]:
    """Make the stored order of each shard expire, because the stream has ended.

    ``table`` is the id, in hex, of the native table that stores the items.
    """
    for shard in shards_of(stream):
        order = yield from order_of(call, bytes.fromhex(table), stream, shard)
        yield from order.expire(stream.ended)
