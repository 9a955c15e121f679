"""Removes the locks, undo values and index entries that no call is going to remove.

The work comes from five queues of the due index (``protocol/replicas/due_index.py``). Each job is
safe to repeat, and its rows stay until it has succeeded.

- ``UNLOCK``: any replica removes a lock that has outlived its transaction.
- ``RELEASE``: an item expires without a writer who could release its claims on index entries
  (``store/index_maintenance.py``). The node that has deleted the item does so.
- ``CONFIRM``: a write can fail after it has made its claims. The first owner of an index entry
  therefore compares the entry with its item, once that write must have ended.
- ``UNDO``: the preferred leader removes an item's undo values when no failover needs them any more
  (``model/dynamodb_cuts.py``). The other owners do so only if that has not happened for a while.
- ``CONCLUDE``: the node that has run a transaction lets its commit record expire, once no region
  can have one of its locks.
"""

from collections.abc import Callable
from functools import partial

from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.api_state import ApiState
from kvorum.dynamodb.operations.cut_feature import TransactionCuts
from kvorum.dynamodb.operations.errors import RESOURCE_NOT_FOUND, Failure
from kvorum.dynamodb.operations.leader_functions import (
    ITEM_CHANGED,
    RELEASE_ENTRY,
    SET_EXPIRY,
    decode_entry,
    encode,
    json_of,
    tokens_of,
)
from kvorum.dynamodb.operations.node_call import NodeRequest
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.schema.item_json import attributes_in
from kvorum.dynamodb.operations.store.bulk_reads import bulk_get
from kvorum.dynamodb.operations.store.catalog import DynamoTable, SecondaryIndex
from kvorum.dynamodb.operations.store.commit_records import unlock
from kvorum.dynamodb.operations.store.cuts import cleanup_requests, resolve_undo
from kvorum.dynamodb.operations.store.index_maintenance import StorageKey, digest_of, entry_key_in
from kvorum.dynamodb.operations.streams.records import value_in
from kvorum.dynamodb.operations.tables.index_repair import release_unused
from kvorum.features.atomic.dynamodb_storage import oldest_undo_cut
from kvorum.features.atomic.feature import AtomicTables
from kvorum.model.dynamodb_locks import TOKEN_LIFETIME_US, commit_record_key, lock_of
from kvorum.model.dynamodb_names import parse_storage_name
from kvorum.model.key_hashing import SORT_KEY_OFFSET, table_id_of
from kvorum.model.records.stored_record import partition_key_of
from kvorum.model.users import AccessLevel
from kvorum.protocol.replicas.due_index import CONCLUDE, RELEASE, UNDO, UNLOCK, DueRow


def begin_cleanup(
    api: ApiState, queue: int, partition: int, rows: list[DueRow], done: Callable[[bool], None]
) -> None:
    """Start the work of some due rows. See ``DueHandler``."""

    def run(call: ApiCall) -> Steps[bytes]:
        try:
            yield from _clean_up(call, queue, partition, rows)
        except Exception:
            done(False)
            raise
        done(True)
        return b""

    call = ApiCall(api, run)
    call.is_rate_limited = False
    api.runtime.defer(call.begin)


def _clean_up(call: ApiCall, queue: int, partition: int, rows: list[DueRow]) -> Steps[None]:
    node = call.node
    primary_region = node.feature(AtomicTables).groups.primary_region
    if queue == UNDO:
        yield from _remove_undo_values(call, partition, rows)
        return
    if queue == CONCLUDE:
        yield from _expire_commit_records(call, rows)
        return
    if queue == UNLOCK:
        for row in rows:
            stored = node.records.get_if_due(UNLOCK, row) if node.store.writable else None
            if stored and primary_region.owns(partition):
                yield from _remove_lock(call, table_id_of(row.key), _storage_key(row, stored))
        return
    by_table: dict[bytes, list[DueRow]] = {}
    for row in rows:
        by_table.setdefault(table_id_of(row.key), []).append(row)
    for table_id, table_rows in by_table.items():
        if queue == RELEASE:
            yield from _release_claims(call, table_id, [row.data for row in table_rows])
        elif primary_region.owners(partition)[0] == node.me:
            yield from _confirm_claims(call, table_id, table_rows)
        for row in table_rows if node.store.writable else ():
            node.records.due.remove(queue, row.at, row.key)


def _storage_key(row: DueRow, stored: bytes) -> StorageKey:
    return partition_key_of(stored), row.key[SORT_KEY_OFFSET:]


def _remove_lock(call: ApiCall, table_id: bytes, key: StorageKey) -> Steps[None]:
    # Ask the leader, because a lagging replica can have a lock whose commit record has expired.
    (value,) = yield from call.send_all([call.get_request(table_id, key)])
    if (lock := lock_of(value)) is not None:
        yield from unlock(call, table_id, key, lock.decision, lock.at)


def _remove_undo_values(call: ApiCall, partition: int, rows: list[DueRow]) -> Steps[None]:
    node = call.node
    primary_region = node.feature(AtomicTables).groups.primary_region
    items: list[tuple[bytes, StorageKey]] = []
    for row in rows if node.store.writable else ():
        stored, table_id = node.records.get(row.key), table_id_of(row.key)
        if not primary_region.is_here:
            node.records.due.remove(UNDO, row.at, row.key)
        elif stored and oldest_undo_cut(node.registry.live(table_id), stored) == row.at:
            items.append((table_id, _storage_key(row, stored)))
        elif stored != b"":  # The row of a damaged record waits for the repair.
            node.records.due.remove(UNDO, row.at, row.key)
    if items and primary_region.owns(partition):
        removable = node.feature(TransactionCuts).removable
        requests = yield from cleanup_requests(call, items, removable)
        for result in (yield from call.try_send_all(requests)):
            if isinstance(result, Failure) and result.name not in (
                ITEM_CHANGED,
                RESOURCE_NOT_FOUND,
            ):
                raise result


def _expire_commit_records(call: ApiCall, rows: list[DueRow]) -> Steps[None]:
    until = encode(call.env.wall + TOKEN_LIFETIME_US)
    requests = [
        call.change_request(table_id_of(row.key), commit_record_key(row.data), SET_EXPIRY, until)
        for row in rows
    ]
    for row, result in zip(rows, (yield from call.try_send_all(requests)), strict=True):
        if isinstance(result, Failure) and result.name != RESOURCE_NOT_FOUND:
            raise result
        if call.node.store.writable:
            call.node.records.due.remove(CONCLUDE, row.at, row.key)


def _release_claims(call: ApiCall, table_id: bytes, values: list[bytes]) -> Steps[None]:
    table = yield from _table_of(call, table_id)
    if table is None:
        return
    names = {*table.record.keys, *[name for index in table.record.indexes for name in index.keys]}
    releases: list[NodeRequest] = []
    for value in values:
        json, tokens = json_of(value), tokens_of(value)
        item = yield from call.compute(json, partial(attributes_in, json, names))
        digest = digest_of(table.schema.key_in(item))
        for index in table.indexes:
            key = entry_key_in(index.keys, item, digest)
            if key is not None and index.number in tokens:
                argument = encode([tokens[index.number]])
                releases.append(call.change_request(index.id, key, RELEASE_ENTRY, argument))
    for result in (yield from call.try_send_all(releases)):
        if isinstance(result, Failure) and result.name != RESOURCE_NOT_FOUND:
            raise result


def _confirm_claims(call: ApiCall, index_id: bytes, rows: list[DueRow]) -> Steps[None]:
    entries = {
        _storage_key(row, stored): decode_entry(value)
        for row in rows
        if (stored := call.node.records.get(row.key)) and (value := value_in(stored))
    }
    if not entries or (table := (yield from _table_of(call, index_id))) is None:
        return
    for index in [index for index in table.indexes if index.id == index_id]:
        # Cheap reads from replicas confirm nearly all entries. The leaders decide about the rest.
        items = bulk_get(call, table.id, [table.schema.key_of(one.key) for one in entries.values()])
        unchecked, doubtful = iter(entries.items()), []
        while not items.is_done:
            current = yield from resolve_undo(call, (yield from items.next()))
            for item, (key, entry) in zip(current, unchecked, strict=False):
                tokens = {} if item is None or lock_of(item) else tokens_of(item)
                if list(entry.claims) != [tokens.get(index.number)]:
                    doubtful.append(key)
        yield from release_unused(call, table, index, doubtful)


def _table_of(call: ApiCall, storage_id: bytes) -> Steps[DynamoTable | None]:
    """Return the table whose items or index entries a storage table holds, if it still exists."""
    catalog, storage = call.api.catalog, call.node.registry.live(storage_id)
    if storage is None or (parsed := parse_storage_name(storage.name)) is None:
        return None
    name = parsed.table
    _, record = yield from catalog.read(call, name, AccessLevel.READ)
    # The name of a storage table contains only the beginning of a long table name.
    while record is None or not storage.name.startswith(record.stored_in):
        following = yield from catalog.records(call, name, 1)
        if not following or not following[0].name.startswith(parsed.table):
            return None
        record, name = following[0], following[0].name
    # Unlike ``Catalog.open``, this does not create the storage of a table that is being deleted.
    by_name = call.node.registry.by_name
    indexes = [
        SecondaryIndex(index, record, entries.id, 0)
        for index in record.indexes
        if (entries := by_name(record.entries_in(index))) is not None
    ]
    items = by_name(record.stored_in)
    return None if items is None else DynamoTable(record, items.id, indexes, call.env.now)
