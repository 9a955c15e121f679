"""Deleted tables, whose streams can be read for a day longer.

Kvorum's table goes at once, with all items. What a stream tells stands in the logs of the
partitions, which keep it anyway. So only a description of each stream has to stay.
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

DELETED: Final = b"deleted"  # the partition key of all these descriptions, beside those of tables


class DeletedTable(msgspec.Struct):
    """The stored description of a deleted table with one of its streams."""

    record: TableRecord
    table_id: str  # of kvorum's table, in hex


_decode: Final = msgspec.json.Decoder(DeletedTable).decode


def _place(name: str, label: str) -> tuple[bytes, bytes]:
    return DELETED, f"{name}\0{label}".encode()


def delete(call: Call, stored: bytes | None, record: TableRecord) -> Steps[None]:
    """Delete a table with this description, as it is ``stored``; keep those of its streams."""
    catalog = call.api.catalog
    settings = call.connection.turns.node.registry.by_name(record.stored_in)
    streams = readable_streams(record.streams, call.connection.turns.env.wall)
    if settings is None:
        streams = []  # Nobody has ever opened the table.
    table_id = "" if settings is None else settings.id.hex()
    for stream in streams:
        yield from _keep(call, record, table_id, stream)  # If that fails, the table stays.
    yield from catalog.replace(call, record.name, stored, None)
    yield from catalog.drop(call, record)
    if streams and not streams[-1].ended:
        yield from _keep(call, record, table_id, streams[-1])  # Until then others may have written.


def _keep(call: Call, record: TableRecord, table_id: str, stream: StreamRecord) -> Steps[None]:
    """Store the description of a stream for a day. If it is enabled, it ends here."""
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
    """Return a deleted table by its name and the label of its stream; None if there is none."""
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
    if not stream.cluster:  # An earlier release has given all its changes their numbers.
        streams = [msgspec.structs.replace(stream, ordered=stream.ends)]
        record = msgspec.structs.replace(record, streams=streams)
    return Table(record, bytes.fromhex(deleted.table_id), [], 0)


def records_of(call: Call, name: str | None) -> Steps[list[TableRecord]]:
    """Return the deleted tables of a name, or all, each with one stream."""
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
    """Return whether the stream of a deleted table is in this cluster's logs, and not restored."""
    ring, (stream,) = call.connection.turns.node.ring, record.streams
    return stream.cluster in ("", ring.cluster_id.hex()) and len(stream.starts) == ring.partitions
