"""Follows the entries of a secondary index to their items (see ``store/index_maintenance.py``)."""

from functools import partial

from kvorum.dynamodb.api_call import ApiCall, NodeRequest
from kvorum.dynamodb.items.page_builder import PageBuilder
from kvorum.dynamodb.leader_functions import RELEASE_ENTRY, decode_entry, encode, json_of
from kvorum.dynamodb.runtime import Steps
from kvorum.dynamodb.schema.attribute_values import QUOTES_MAX
from kvorum.dynamodb.schema.item_json import attributes_in
from kvorum.dynamodb.store.bulk_reads import bulk_get
from kvorum.dynamodb.store.catalog import DynamoTable, SecondaryIndex
from kvorum.dynamodb.store.commit_records import resolve_locks
from kvorum.dynamodb.store.index_maintenance import (
    CLAIM_ABANDONED_AFTER_US,
    digest_of,
    index_entry_key,
)
from kvorum.model.key_hashing import SORT_KEY_OFFSET

Rows = list[tuple[bytes, bytes]]  # Index entries with their engine keys.


def add_indexed_items(
    call: ApiCall, page: PageBuilder, index: SecondaryIndex, rows: Rows, partition_key: bytes
) -> Steps[None]:
    """Add the items of index entries to a page, until it is full.

    If the entries' ``partition_key`` is given, those that interrupted writes have left are removed.
    """
    stale: Rows = []
    while rows and not page.is_full:
        count = page.wanted(len(rows))
        lookup, rows = _Lookup(call, page.table, index, rows[:count]), rows[count:]
        while not lookup.is_done and not page.is_full:
            yield from page.add(call, (yield from lookup.next_items()))
        page.skipped += len(lookup.stale)
        stale += lookup.stale
    if stale and partition_key:
        yield from _remove_abandoned(call, page.table, index, stale, partition_key)


def _remove_abandoned(
    call: ApiCall, table: DynamoTable, index: SecondaryIndex, rows: Rows, partition_key: bytes
) -> Steps[None]:
    before = call.env.wall - CLAIM_ABANDONED_AFTER_US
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
    ) -> None:
        self._call = call
        self._index = index
        item_keys = [table.schema.key_of(decode_entry(value).key) for _, value in rows]
        self._gets = bulk_get(call, table.id, item_keys, from_leaders)
        self._unchecked = zip(rows, item_keys, strict=True)
        self.stale: Rows = []

    @property
    def is_done(self) -> bool:
        return self._gets.is_done

    def next_items(self) -> Steps[list[bytes]]:
        """Check the next entries, and return the stored items that match."""
        call, index = self._call, self._index
        engine_key, names = call.node.requests.locator.engine_key, set(index.schema.names)
        values = yield from resolve_locks(call, (yield from self._gets.next()))
        items: list[bytes] = []
        for value, (row, item_key) in zip(values, self._unchecked, strict=False):
            if value is None:
                self.stale.append(row)
                continue
            json = json_of(value)
            if len(json) <= QUOTES_MAX:  # Too short to need a thread.
                key = attributes_in(json, names)
            else:
                key = yield from call.compute(json, partial(attributes_in, json, names))
            entry_key = index_entry_key(index.schema, key, digest_of(item_key))
            if entry_key is not None and engine_key(index.id, *entry_key) == row[0]:
                items.append(value)
            else:
                self.stale.append(row)
        return items
