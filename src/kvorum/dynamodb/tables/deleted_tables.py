"""Keeps the streams of deleted tables readable for another day.

The storage table is dropped immediately, with all its items. A stream's changes are in the
partitions' Raft logs, which retain them anyway, so only a description of each stream has to be
kept.
"""

from typing import Final

import msgspec

from kvorum.dynamodb.api_call import Call, Steps
from kvorum.dynamodb.leader_functions import FORGET, REPLACE_ITEM, encode
from kvorum.dynamodb.store.catalog import CATALOG, StreamRecord, Table, TableRecord
from kvorum.dynamodb.store.log_reader import log_ends
from kvorum.dynamodb.streams.shard_order import forget_orders
from kvorum.dynamodb.tables.stream_specification import KEPT_SECONDS, readable_streams
from kvorum.features.atomic.leader_scan import decode_scan_result
from kvorum.protocol.requests.range_chunks import end_of_key

DELETED: Final = b"deleted"  # The partition key of these descriptions in the catalog table.


class DeletedTable(msgspec.Struct):
    """The stored description of a deleted table with one of its streams."""

    record: TableRecord
    table_id: str  # The id of the former storage table, in hex.


_decode: Final = msgspec.json.Decoder(DeletedTable).decode


def _place(name: str, label: str) -> tuple[bytes, bytes]:
    return DELETED, f"{name}\0{label}".encode()


def delete(call: Call, stored: bytes | None, record: TableRecord) -> Steps[None]:
    """Delete a table if its description still equals ``stored``, and keep its
    stream descriptions.
    """
    catalog = call.api.catalog
    settings = call.connection.turns.node.registry.by_name(record.stored_in)
    streams = readable_streams(record.streams, call.connection.turns.env.wall)
    if settings is None:
        streams = []  # The storage table was never created, so there are no changes to read.
    table_id = "" if settings is None else settings.id.hex()
    for stream in streams:
        # This comes first, so that the table is not deleted if it fails.
        yield from _keep(call, record, table_id, stream)
    yield from catalog.replace(call, record.name, stored, None)
    yield from catalog.drop(call, record)
    if streams and not streams[-1].ended:
        # Save the stream's end again, because other clients may have written until the drop.
        yield from _keep(call, record, table_id, streams[-1])


def _keep(call: Call, record: TableRecord, table_id: str, stream: StreamRecord) -> Steps[None]:
    """Store a stream's description for a day. A stream that is still enabled ends now."""
    if not stream.ended:
        ended = call.connection.turns.env.wall / 1_000_000
        ends = yield from log_ends(call)
        stream = msgspec.structs.replace(stream, ended=ended, ends=ends)
    table = yield from call.api.catalog.table_of_all(call)
    place = _place(record.name, stream.label)
    kept = DeletedTable(msgspec.structs.replace(record, streams=[stream]), table_id)
    yield from call.ask([call.change(table, place, REPLACE_ITEM, encode(kept))])
    until = encode(int(stream.ended + KEPT_SECONDS) * 1_000_000)
    yield from call.ask([call.change(table, place, FORGET, until)])
    yield from forget_orders(call, table_id, stream)


def table_with(call: Call, name: str, label: str) -> Steps[Table | None]:
    """Return the deleted table with this name and stream label, or None if there is none."""
    settings = call.connection.turns.node.registry.by_name(CATALOG)
    if settings is None:
        return None
    (stored,) = yield from call.ask([call.get(settings.id, _place(name, label))])
    if stored is None:
        return None
    deleted = _decode(stored)
    record, (stream,) = deleted.record, deleted.record.streams
    if not _is_here(call, record):
        return None
    # The stream is from an earlier release, so all its changes keep their old sequence numbers.
    if not stream.cluster:
        streams = [msgspec.structs.replace(stream, ordered=stream.ends)]
        record = msgspec.structs.replace(record, streams=streams)
    return Table(record, bytes.fromhex(deleted.table_id), [], 0)


def records_of(call: Call, name: str | None) -> Steps[list[TableRecord]]:
    """Return the deleted tables with this name, or all if it is None, with one
    record per stream.
    """
    node = call.connection.turns.node
    settings = node.registry.by_name(CATALOG)
    if settings is None:
        return []
    start = node.requests.locator.engine_key(settings.id, DELETED, b"")
    end = end_of_key(start)
    if name is not None:
        start, end = start + f"{name}\0".encode(), start + f"{name}\1".encode()
    records: list[TableRecord] = []
    while start < end:
        (found,) = yield from call.ask([call.slice(settings.id, start, end, False)])
        assert found is not None
        read = decode_scan_result(found)
        found_here = [_decode(value).record for _, value in read.rows]
        records += [record for record in found_here if _is_here(call, record)]
        start = read.end
    return records


def _is_here(call: Call, record: TableRecord) -> bool:
    """Return whether a deleted table's stream is in this cluster's logs, and not from a backup."""
    ring, (stream,) = call.connection.turns.node.ring, record.streams
    return stream.cluster in ("", ring.cluster_id.hex()) and len(stream.starts) == ring.partitions
