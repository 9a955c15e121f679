"""Follows the entries of a secondary index to their items (see ``store/index_maintenance.py``)."""

from functools import partial

from kvorum.dynamodb.api_call import ApiCall, NodeRequest
from kvorum.dynamodb.items.page_builder import PageBuilder
from kvorum.dynamodb.leader_functions import RELEASE_ENTRY, decode_entry, encode, json_of
from kvorum.dynamodb.runtime import Steps
from kvorum.dynamodb.schema.attribute_values import QUOTES_MAX
from kvorum.dynamodb.schema.item_json import attributes_in
from kvorum.dynamodb.store.bulk_reads import bulk_get
from kvorum.dynamodb.store.catalog import SecondaryIndex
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
    abandoned_before = call.env.wall - CLAIM_ABANDONED_AFTER_US
    releases: list[NodeRequest] = []
    while rows and not page.is_full:
        count = page.wanted(len(rows))
        stale = yield from _add_current_items(call, page, index, rows[:count])
        rows = rows[count:]
        page.skipped += len(stale)
        for key, value in stale if partition_key else ():
            claims = decode_entry(value).claims
            if all(at < abandoned_before for at in claims.values()):
                entry_key, tokens = (partition_key, key[SORT_KEY_OFFSET:]), encode(list(claims))
                releases.append(call.change_request(index.id, entry_key, RELEASE_ENTRY, tokens))
    yield from call.try_send_all(releases)


def _add_current_items(
    call: ApiCall, page: PageBuilder, index: SecondaryIndex, rows: Rows
) -> Steps[Rows]:
    """Add the items that match their entries, and return the entries that were found not to."""
    engine_key, names = call.node.requests.locator.engine_key, set(index.schema.names)
    item_keys = [page.table.schema.key_of(decode_entry(value).key) for _, value in rows]
    gets = bulk_get(call, page.table.id, item_keys)
    unchecked = zip(rows, item_keys, strict=True)
    stale: Rows = []
    while not gets.is_done and not page.is_full:
        values = yield from resolve_locks(call, (yield from gets.next()))
        current: list[bytes] = []
        for value, (row, item_key) in zip(values, unchecked, strict=False):
            if value is None:
                stale.append(row)
                continue
            json = json_of(value)
            if len(json) <= QUOTES_MAX:  # Too short to need a thread.
                key = attributes_in(json, names)
            else:
                key = yield from call.compute(json, partial(attributes_in, json, names))
            entry_key = index_entry_key(index.schema, key, digest_of(item_key))
            if entry_key is not None and engine_key(index.id, *entry_key) == row[0]:
                current.append(value)
            else:
                stale.append(row)
        yield from page.add(call, current)
    return stale
