"""Follows the entries of a secondary index to their items (see ``store/index_maintenance.py``).

Entries are read before their items, so a write can change an item's index key in between. The item
is then put at its new position, if that is in the range that the page covers. A page never has an
item twice.

A Query may need several reads of entries, between which an item can move from the unread part of
the range to the part that was read. If the index's partition has changed between the reads, its
Raft log supplies the entries that were added. A Scan spans many partitions, and does not do this.

An entry's key has only a prefix of a long sort key. The entries that share such a prefix form a
*group*, and are stored in the order of a hash. A page therefore reads all items of a group, and
sorts them before it evaluates any. An item's *position* is the engine key that its entry would have
with the whole sort key.
"""

from functools import partial
from typing import Final, NamedTuple

from kvorum.base.durations import CLAIM_ABANDONED_AFTER
from kvorum.base.thresholds import ITEM_PAGE_BYTES
from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.errors import Failure
from kvorum.dynamodb.operations.expressions.key_conditions import end_of_prefix
from kvorum.dynamodb.operations.items.page_builder import PageBuilder
from kvorum.dynamodb.operations.leader_functions import RELEASE_ENTRY, decode_entry, encode, json_of
from kvorum.dynamodb.operations.node_call import NodeRequest
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.schema.attribute_values import QUOTES_MAX
from kvorum.dynamodb.operations.schema.item_json import attributes_in
from kvorum.dynamodb.operations.store.bulk_reads import bulk_get
from kvorum.dynamodb.operations.store.catalog import DynamoTable, SecondaryIndex
from kvorum.dynamodb.operations.store.commit_records import resolve_locks
from kvorum.dynamodb.operations.store.index_maintenance import (
    DIGEST_BYTES,
    SORT_KEY_PREFIX_BYTES,
    StorageKey,
    digest_of,
    entry_sort_key,
    index_position,
)
from kvorum.dynamodb.operations.store.log_reader import end_of, log_request, start_of
from kvorum.features.atomic.raft.entry import changes_of
from kvorum.model.key_hashing import SORT_KEY_OFFSET
from kvorum.model.records.record import HEAD_BYTES, Value
from kvorum.model.records.stored_record import record_of
from kvorum.wire.scan_result import LeaderScanResult, decode_scan_result

Rows = list[tuple[bytes, bytes]]  # Index entries with their engine keys.
# The length of the prefix that the engine keys of a group share.
GROUP_PREFIX_BYTES: Final = SORT_KEY_OFFSET + SORT_KEY_PREFIX_BYTES


class _IndexedItem(NamedTuple):
    position: bytes  # According to the item's current index key.
    key: StorageKey
    value: bytes
    has_moved: bool  # Whether the item was found through an entry at another position.


class IndexReader:
    """Fills one page with the items between two positions."""

    def __init__(
        self,
        call: ApiCall,
        page: PageBuilder,
        index: SecondaryIndex,
        bounds: tuple[bytes, bytes],
        partition_key: bytes = b"",
        reverse: bool = False,
    ) -> None:
        """A Query passes the ``partition_key`` that all of its entries have."""
        self._call = call
        self._page = page
        self._index = index
        self._low, self._high = bounds
        # The engine keys between which the caller must read the entries.
        self.entry_range = _whole_groups(self._low, self._high)
        self._partition_key = partition_key
        self._reverse = reverse
        self._reached = b""  # The engine key up to which all entries have been followed.
        self._added: dict[StorageKey, _IndexedItem] = {}
        self._moved: dict[StorageKey, _IndexedItem] = {}
        self._log_ends: list[int] = []  # Where the Raft log ended at each of a Query's reads.
        # The prefix of the group that is being read, and the number of its items so far.
        self._group = b""
        self._group_size = 0
        self._held: list[_IndexedItem] = []  # The items of that group that may belong to the page.
        # Whether the group has more items than fit into the page, whose range then ends earlier.
        self._is_cut = False

    def wanted(self, most: int) -> int:
        """Return how many entries to read next. The number grows within a group."""
        return min(most, self._page.wanted(most) + self._group_size)

    def add(self, read: LeaderScanResult) -> Steps[None]:
        """Add the items of the next entries to the page, until it is full."""
        call, page, rows = self._call, self._page, read.rows
        self._reached = read.start if self._reverse else read.end
        if self._partition_key and read.log_end:
            self._log_ends.append(read.log_end)
        stale: Rows = []
        while rows and not page.is_full:
            count = self.wanted(len(rows))
            lookup, rows = self._lookup(rows[:count]), rows[count:]
            while not lookup.is_done and not page.is_full:
                yield from self._add_items((yield from lookup.next_items()))
            page.skipped += len(lookup.stale)
            stale += lookup.stale
        if len(self._reached) <= GROUP_PREFIX_BYTES or not self._reached.startswith(self._group):
            yield from self._add_to_page(self._end_group())
        if stale and self._partition_key:
            yield from _remove_abandoned(call, page.table, self._index, stale, self._partition_key)

    def limit_work(self, arrived: bytes) -> None:
        """Like ``PageBuilder.limit_work``, but end the page only at the beginning of a group."""
        if self._page.is_full:
            return
        low, high = _whole_groups(arrived, arrived)
        boundary = high if self._reverse else low
        # The next page would have to start at the same place if this is still the first group.
        if self.entry_range[0] < boundary < self.entry_range[1]:
            self._page.limit_work(self._call, boundary)
            self._reached = boundary

    def _lookup(self, rows: Rows) -> "_Lookup":
        page = self._page
        return _Lookup(self._call, page.table, self._index, rows, attributes=page.attributes_used)

    def _add_items(self, items: list[_IndexedItem]) -> Steps[None]:
        ready: list[_IndexedItem] = []
        for item in items:
            if item.has_moved:
                self._note_moved(item)
                continue
            group = _group_of(item.position)
            if group != self._group:
                ready += self._end_group()
                self._group = group
            if group:
                self._group_size += 1
            if self._is_covered(item.position):
                (self._held if group else ready).append(item)
        yield from self._add_to_page(ready)
        if self._held and not self._page.has_view:
            self._drop_beyond_page()

    def _end_group(self) -> list[_IndexedItem]:
        """Return the items of the group that was being read, in the order of the page."""
        items = sorted(self._held, reverse=self._reverse)
        self._group, self._group_size, self._held = b"", 0, []
        return items

    def _drop_beyond_page(self) -> None:
        """Keep only one page of a group's items, because a group can be as large as the table."""
        held, size = sorted(self._held, reverse=self._reverse), 0
        for count, item in enumerate(held):
            if count and ITEM_PAGE_BYTES.is_reached_by(size):
                self._held, self._is_cut = held[:count], True
                if self._reverse:
                    self._low = item.position + b"\0"
                else:
                    self._high = item.position
                return
            size += len(item.value)

    def _add_to_page(self, items: list[_IndexedItem]) -> Steps[None]:
        page = self._page
        if not items or page.is_full:
            return
        values: list[bytes] = []
        for item in items:
            if item.key not in self._added:
                self._added[item.key] = item
                values.append(item.value)
        yield from page.add(self._call, values)
        # After a cut, the only items that remain within the range are those of the group.
        if page.is_full or self._is_cut:
            page.is_full = True
            self._reached = items[-1].position

    def _note_moved(self, item: _IndexedItem) -> None:
        if self._is_covered(item.position):
            self._moved.setdefault(item.key, item)

    def _is_covered(self, position: bytes) -> bool:
        return self._low <= position < self._high

    def finish(self) -> Steps[None]:
        """Add the last group, and the items that have moved within the range of the page."""
        yield from self._add_to_page(self._end_group())
        if self._page.is_full and self._reverse:
            self._low = self._reached
        elif self._page.is_full:
            self._high = self._reached
        if rows := (yield from self._entries_added_between_reads()):
            lookup = self._lookup(rows)
            while not lookup.is_done:
                for item in (yield from lookup.next_items()):
                    self._note_moved(item)
        missing = [
            item
            for item in self._moved.values()
            if item.key not in self._added and self._is_covered(item.position)
        ]
        if missing:
            items = sorted([*self._added.values(), *missing], reverse=self._reverse)
            yield from self._page.rebuild(self._call, [item.value for item in items])

    def _entries_added_between_reads(self) -> Steps[Rows]:
        call = self._call
        first, end = min(self._log_ends, default=0), max(self._log_ends, default=0)
        entries: dict[bytes, bytes] = {}
        low, high = _whole_groups(self._low, self._high)
        while first < end:
            partition = call.node.ring.partition_of_engine_key(self._low)
            (payload,) = yield from call.send_all(
                [log_request(self._index.id, partition, first, end)]
            )
            assert payload is not None
            read = decode_scan_result(payload)
            if not start_of(read) == first < end_of(read):
                raise Failure(
                    "ServiceUnavailable",
                    "The index's partition has got a new leader during the query. Try again",
                )
            first = end_of(read)
            for key, stored in [change for _, entry in read.rows for change in changes_of(entry)]:
                value = Value(record_of(stored)[HEAD_BYTES:])
                if low <= key < high and not value.tombstone:
                    entries[key] = value.data
        return list(entries.items())


def _group_of(position: bytes) -> bytes:
    """Return the prefix of an item's group, or b"" if the item's sort key is too short for one."""
    is_long = len(position) >= GROUP_PREFIX_BYTES + DIGEST_BYTES
    return position[:GROUP_PREFIX_BYTES] if is_long else b""


def _whole_groups(low: bytes, high: bytes) -> tuple[bytes, bytes]:
    """Widen a range of positions or engine keys, so that it neither starts nor ends in a group."""
    if len(high) > GROUP_PREFIX_BYTES:
        end = end_of_prefix(high[:GROUP_PREFIX_BYTES])
        assert end is not None
        high = end
    return low[:GROUP_PREFIX_BYTES], high


def _remove_abandoned(
    call: ApiCall, table: DynamoTable, index: SecondaryIndex, rows: Rows, partition_key: bytes
) -> Steps[None]:
    before = call.node.peer_clocks.wall - CLAIM_ABANDONED_AFTER.us
    old = [row for row in rows if all(at < before for at in decode_entry(row[1]).claims.values())]
    # The write that made a claim may still be in some Raft log, so the leaders must confirm.
    lookup = _Lookup(call, table, index, old, from_leaders=True)
    while not lookup.is_done:
        yield from lookup.next_items()
    releases: list[NodeRequest] = []
    for key, value in lookup.stale:
        entry_key = partition_key, key[SORT_KEY_OFFSET:]
        tokens = encode(list(decode_entry(value).claims))
        releases.append(call.change_request(index.id, entry_key, RELEASE_ENTRY, tokens))
    yield from call.try_send_all(releases)


class _Lookup:
    """Reads the items of index entries, and collects the entries that their items do not match."""

    def __init__(
        self,
        call: ApiCall,
        table: DynamoTable,
        index: SecondaryIndex,
        rows: Rows,
        from_leaders: bool = False,
        attributes: dict[str, None] | None = None,
    ) -> None:
        """Items are reduced to ``attributes``, so that a page of keys holds no large values."""
        self._attributes = attributes
        self._call = call
        self._index = index
        item_keys = [table.schema.key_of(decode_entry(value).key) for _, value in rows]
        self._gets = bulk_get(call, table.id, item_keys, from_leaders)
        self._unchecked = zip(rows, item_keys, strict=True)
        self.stale: Rows = []

    @property
    def is_done(self) -> bool:
        return self._gets.is_done

    def next_items(self) -> Steps[list[_IndexedItem]]:
        """Check the next entries, and return those of their items that are still in the index."""
        call, index = self._call, self._index
        engine_key = call.node.requests.locator.engine_key
        names = self._attributes or set(index.schema.names)
        values = yield from resolve_locks(call, (yield from self._gets.next()))
        items: list[_IndexedItem] = []
        for value, (row, item_key) in zip(values, self._unchecked, strict=False):
            if value is None:
                self.stale.append(row)
                continue
            json = json_of(value)
            if len(json) <= QUOTES_MAX:  # Too short to need a thread.
                decoded = attributes_in(json, names)
            else:
                decoded = yield from call.compute(json, partial(attributes_in, json, names))
            place = index_position(index.schema, decoded, digest_of(item_key))
            if place is None:
                self.stale.append(row)
                continue
            prefix = engine_key(index.id, place[0], b"")
            has_moved = prefix + entry_sort_key(place[1]) != row[0]
            if has_moved:
                self.stale.append(row)
            json = encode(decoded) if self._attributes else json
            items.append(_IndexedItem(prefix + place[1], item_key, json, has_moved))
        return items
