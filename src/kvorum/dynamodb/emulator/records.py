"""The emulator's access to storage: its own records in the catalog table, and whole tables."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final

import msgspec

from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.errors import Failure
from kvorum.dynamodb.operations.leader_functions import CHANGE_TABLE, REPLACE_ITEM
from kvorum.dynamodb.operations.runtime import NO_CLIENT, Steps
from kvorum.dynamodb.operations.store.catalog import CATALOG, DynamoTable, TableRecord
from kvorum.dynamodb.operations.store.commit_records import resolve_locks
from kvorum.dynamodb.operations.store.index_maintenance import StorageKey
from kvorum.dynamodb.operations.store.pending_write import ItemWrite
from kvorum.dynamodb.operations.store.table_scan import ring_segment_start, walk_ring
from kvorum.dynamodb.operations.store.writes import write_all
from kvorum.protocol.requests.range_chunks import end_of_key
from kvorum.wire.scan_result import LeaderScanResult, decode_scan_result

# The partition keys of the emulator's records in the catalog table, which other nodes ignore.
SETTINGS_KEY: Final = b"emulator settings"
BACKUPS_KEY: Final = b"emulator backups"
BACKUP_ITEMS_KEY: Final = b"emulator backup items"
LATE_EXPIRY_KEY: Final = b"emulator late expiry"
TABLES_PER_READ: Final = 100
WRITES_AT_ONCE: Final = 100


def read_records(call: ApiCall, partition_key: bytes, prefix: bytes = b"") -> Steps[list[bytes]]:
    """Return the values whose sort keys start with ``prefix``, which must be text, in key order."""
    catalog = call.node.registry.by_name(CATALOG)
    if catalog is None:
        return []
    first = call.node.requests.locator.engine_key(catalog.id, partition_key, b"")
    start, end = first + prefix, first + prefix + b"\xff" if prefix else end_of_key(first)
    values: list[bytes] = []
    while start < end:
        (payload,) = yield from call.send_all([call.scan_request(catalog.id, start, end, False)])
        assert payload is not None
        read = decode_scan_result(payload)
        values += [value for _, value in read.rows]
        start = read.end
    return values


def write_record(call: ApiCall, key: StorageKey, value: bytes) -> Steps[None]:
    """Store a value. It must not contain a zero byte, which marks the lock of a transaction."""
    catalog = yield from call.api.catalog.catalog_table_id(call)
    yield from call.send_all([call.change_request(catalog, key, REPLACE_ITEM, value)])


def delete_records(call: ApiCall, keys: Sequence[StorageKey]) -> Steps[None]:
    """Delete those of the records that exist."""
    catalog = yield from call.api.catalog.catalog_table_id(call)
    values = yield from call.send_all([call.get_request(catalog, key) for key in keys])
    yield from call.send_all(
        [
            call.change_request(catalog, key, CHANGE_TABLE, msgspec.msgpack.encode([value, None]))
            for key, value in zip(keys, values, strict=True)
            if value is not None
        ]
    )


def all_tables(call: ApiCall) -> Steps[list[TableRecord]]:
    """Return the descriptions of all tables."""
    records: list[TableRecord] = []
    while True:
        after = records[-1].name if records else ""
        page = yield from call.api.catalog.records(call, after, TABLES_PER_READ)
        records += page
        if len(page) < TABLES_PER_READ:
            return records


def all_items(call: ApiCall, table: DynamoTable) -> Steps[list[bytes]]:
    """Return the stored values of all items of a table."""
    items: list[bytes] = []

    def take(read: LeaderScanResult) -> Steps[bool]:
        values = yield from resolve_locks(call, [value for _, value in read.rows])
        items.extend(filter(None, values))
        return False

    low, high = ring_segment_start(0, 1), ring_segment_start(1, 1)
    yield from call.unthrottled(walk_ring(call, table.id, low, high, take, wants_all=True))
    return items


def write_items(call: ApiCall, writes: list[ItemWrite]) -> Steps[None]:
    """Run any number of writes. Raises ``Failure``."""
    for first in range(0, len(writes), WRITES_AT_ONCE):
        group = writes[first : first + WRITES_AT_ONCE]
        for answer in (yield from call.unthrottled(write_all(call, group))):
            if isinstance(answer, Failure):
                raise answer


@contextmanager
def without_client(call: ApiCall) -> Iterator[None]:
    """Hide a call's client from its operation.

    The operation then returns even a large response instead of sending it in parts. It also lacks
    the SDK's invocation id, so the node does not recognize a retry of its writes.
    """
    client, call.client = call.client, NO_CLIENT
    try:
        yield
    finally:
        call.client = client
