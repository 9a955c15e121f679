"""Deletes tables, and keeps their streams readable for another day.

The storage table is dropped immediately, with all its items. A stream's changes are in the
partitions' Raft logs, which retain them anyway, so only a description of each stream has to be
kept.
"""

from typing import Final

import msgspec

from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.errors import Failure
from kvorum.dynamodb.operations.leader_functions import REPLACE_ITEM, SET_EXPIRY, encode
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.store.catalog import (
    CATALOG,
    NAME_PREFIX_LENGTH,
    DynamoTable,
    StreamRecord,
    TableRecord,
)
from kvorum.dynamodb.operations.store.fences import remove_fences
from kvorum.dynamodb.operations.streams.shard_order import expire_orders
from kvorum.dynamodb.operations.tables.stream_specification import (
    STREAM_RETENTION_SECONDS,
    readable_streams,
)
from kvorum.model.dynamodb_names import StorageName, parse_storage_name
from kvorum.protocol.requests.range_chunks import end_of_key
from kvorum.wire.scan_result import decode_scan_result

# The partition key under which the catalog table stores the descriptions of deleted tables.
DELETED_TABLES_KEY: Final = b"deleted"


class DeletedTable(msgspec.Struct):
    """The stored description of a deleted table with one of its streams."""

    record: TableRecord
    table_id: str  # The id, in hex, of the native table that stored the items.


_decode: Final = msgspec.json.Decoder(DeletedTable).decode


def _storage_key(name: str, label: str) -> tuple[bytes, bytes]:
    return DELETED_TABLES_KEY, f"{name}\0{label}".encode()


def delete(call: ApiCall, stored: bytes | None, record: TableRecord) -> Steps[None]:
    """Delete a table if its description still equals ``stored``, but keep its streams."""
    catalog = call.api.catalog
    settings = call.node.registry.by_name(record.stored_in)
    streams = readable_streams(record.streams, call.env.wall)
    if settings is None:
        streams = []  # The storage table was never created, so there are no changes to read.
    table_id = "" if settings is None else settings.id.hex()
    for stream in streams:
        # Save the stream before deleting the table, so that the table still exists if saving fails.
        yield from _retain_stream(call, record, table_id, stream)
    yield from catalog.replace(call, record.name, stored, None)
    catalog_id = yield from catalog.catalog_table_id(call)
    yield from catalog.drop(call, record)
    if settings is not None and (record.last_index or record.expiry_set):
        call.after_response(remove_fences(call, catalog_id, settings.id))
    if streams and not streams[-1].ended:
        # Save the stream again to update its end position, because other clients may have written
        # to the table between the first save and the deletion.
        yield from _retain_stream(call, record, table_id, streams[-1])


def check_name_reusable(call: ApiCall, name: str) -> Steps[None]:
    """Raise ``Failure`` if unreachable nodes may still be serving a deleted table of this name.

    Nodes behind a network partition continue with their last description. Where they have a
    majority, they would acknowledge writes for the new table, and store them in the deleted one.
    """
    node, storage = call.node, StorageName(name[:NAME_PREFIX_LENGTH], False)
    if all(map(node.env.reaches, node.peer_ids)) or not any(
        table.dropped and parse_storage_name(table.name) == storage
        for table in node.registry.all_settings()
    ):
        return
    try:
        yield from call.api.catalog.log_ends(call)
    except Failure as failure:
        raise Failure(
            "ServiceUnavailable",
            f"The name {name} of a deleted table can be used again only while all partitions are"
            f" available: {failure.message}",
        ) from None


def _retain_stream(
    call: ApiCall, record: TableRecord, table_id: str, stream: StreamRecord
) -> Steps[None]:
    """Store a stream's description for a day. A stream that is still enabled ends now."""
    if not stream.ended:
        ended = call.env.wall / 1_000_000
        ends = yield from call.api.catalog.log_ends(call)
        stream = msgspec.structs.replace(stream, ended=ended, ends=ends)
    table = yield from call.api.catalog.catalog_table_id(call)
    key = _storage_key(record.name, stream.label)
    deleted = DeletedTable(msgspec.structs.replace(record, streams=[stream], version=0), table_id)
    yield from call.send_all([call.change_request(table, key, REPLACE_ITEM, encode(deleted))])
    until = encode(int(stream.ended + STREAM_RETENTION_SECONDS) * 1_000_000)
    yield from call.send_all([call.change_request(table, key, SET_EXPIRY, until)])
    yield from expire_orders(call, table_id, stream)


def find_deleted_table(call: ApiCall, name: str, label: str) -> Steps[DynamoTable | None]:
    """Return the deleted table with this name and stream label, or None if there is none."""
    settings = call.node.registry.by_name(CATALOG)
    if settings is None:
        return None
    (stored,) = yield from call.send_all([call.get_request(settings.id, _storage_key(name, label))])
    if stored is None:
        return None
    deleted = _decode(stored)
    record, (stream,) = deleted.record, deleted.record.streams
    if not _is_from_this_cluster(call, record):
        return None
    # The stream is from an earlier release, so all its changes keep their old sequence numbers.
    if not stream.cluster:
        streams = [msgspec.structs.replace(stream, ordered=stream.ends)]
        record = msgspec.structs.replace(record, streams=streams)
    return DynamoTable(record, bytes.fromhex(deleted.table_id), [], 0)


def list_deleted_tables(call: ApiCall, name: str | None) -> Steps[list[TableRecord]]:
    """Return one record per stream of the deleted tables, optionally filtered by name."""
    node = call.node
    settings = node.registry.by_name(CATALOG)
    if settings is None:
        return []
    start = node.requests.locator.engine_key(settings.id, DELETED_TABLES_KEY, b"")
    end = end_of_key(start)
    if name is not None:
        start, end = start + f"{name}\0".encode(), start + f"{name}\1".encode()
    records: list[TableRecord] = []
    while start < end:
        (payload,) = yield from call.send_all([call.scan_request(settings.id, start, end, False)])
        assert payload is not None
        read = decode_scan_result(payload)
        decoded = [_decode(value).record for _, value in read.rows]
        records += [record for record in decoded if _is_from_this_cluster(call, record)]
        start = read.end
    return [record for record in records if call.may_list(record.name)]


def _is_from_this_cluster(call: ApiCall, record: TableRecord) -> bool:
    """Return whether a deleted table's stream was recorded here, and not restored from a backup."""
    ring, (stream,) = call.node.ring, record.streams
    return stream.cluster in ("", ring.cluster_id.hex()) and len(stream.starts) == ring.partitions
