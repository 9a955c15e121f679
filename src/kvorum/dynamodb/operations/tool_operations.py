"""Additional operations for kvorum's own commands, which are served only on the native port.

A table is restored in three steps: ``BeginRestore`` creates its storage tables, ``LoadItems`` fills
them, and ``FinishRestore`` stores the description. The table is invisible to the API until the last
step. The node keeps no state between the steps, so each request includes the complete
``Restoring``.
"""

from functools import partial
from typing import Final
from uuid import UUID

import msgspec
from msgspec.structs import replace

from kvorum.dynamodb.operations.api_call import ApiCall, Operation
from kvorum.dynamodb.operations.errors import Failure, invalid
from kvorum.dynamodb.operations.items.single_item import check_write, copied_write_of, write_of
from kvorum.dynamodb.operations.key_reports import report_writes
from kvorum.dynamodb.operations.leader_functions import ITEM_CHANGED, encode
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.schema.key_encoding import digest
from kvorum.dynamodb.operations.schema.request_types import DeleteItem, PutItem, StreamSpecification
from kvorum.dynamodb.operations.schema.request_validation import decode
from kvorum.dynamodb.operations.store.catalog import (
    CATALOG,
    NAME_PREFIX_LENGTH,
    DynamoTable,
    TableRecord,
    not_found,
)
from kvorum.dynamodb.operations.store.fences import raise_fences
from kvorum.dynamodb.operations.store.pending_write import ItemWrite
from kvorum.dynamodb.operations.store.writes import write_all
from kvorum.dynamodb.operations.tables.backfill import fill_if_small
from kvorum.dynamodb.operations.tables.control_plane import change, checked_name
from kvorum.dynamodb.operations.tables.deleted_tables import check_name_reusable
from kvorum.dynamodb.operations.tables.stream_specification import with_stream
from kvorum.dynamodb.operations.vectors.requirements import check_cluster
from kvorum.model.dynamodb_names import PREFIX, parse_storage_name
from kvorum.model.users import AccessLevel
from kvorum.wire.messages import TableQuery, TableSet

LOAD_ITEMS_MAX: Final = 100  # Maximum number of items in one LoadItems request.
DESCRIPTIONS_AT_ONCE: Final = 100
# The fields of a description that a restore copies. The other fields record the table's history or
# work in progress.
RESTORED_SETTINGS: Final = (
    "billing",
    "definitions",
    "expiry",
    "is_protected",
    "key_arn",
    "keys",
    "last_index",
    "on_demand",
    "read_units",
    "recovery_days",
    "table_class",
    "tags",
    "warm",
    "write_units",
)


class Restoring(msgspec.Struct):
    """Identifies a restore of one table."""

    description: TableRecord  # The table's description from the backup.
    # Identifies the backup, so that a repeated restore continues in the same storage tables.
    token: str
    # The value that ``BeginRestore`` returned, which identifies the storage tables.
    storage: str = ""
    # Set in the restore of a whole cluster, where a table keeps its id and its creation time.
    keeps_id: bool = False


class TableRequest(msgspec.Struct, rename="pascal"):
    """The request of any operation in this module."""

    table_name: str
    items: list[msgspec.Raw] = []
    allows_unindexed: bool = False  # Whether the items may be older than the table's indexes.
    restoring: Restoring | None = None
    limits: list[tuple[str, int]] = []
    # For ``SwapItem``: the item's key, its expected digest, and the expected storage table.
    key: dict[str, msgspec.Raw] = {}
    digest: bytes = b""
    storage_id: bytes = b""


def _request_of(call: ApiCall) -> TableRequest:
    try:
        request = msgspec.json.decode(call.body, type=TableRequest)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise Failure("SerializationException", str(error)) from None
    request.table_name = checked_name(request.table_name)
    return request


def describe_keys(call: ApiCall) -> Steps[bytes]:
    """DescribeKeys: return the key attributes of a table, and the name of its storage table."""
    name = _request_of(call).table_name
    record = yield from call.api.catalog.last_known(call, name)
    keys = [[key, record.definitions[key]] for key in record.keys]
    return encode({"Name": name, "Keys": keys, "Storage": record.stored_in})


def configure_storage(call: ApiCall) -> Steps[bytes]:
    """ConfigureStorage: set any given rate limits, and return the storage table's settings."""
    request = _request_of(call)
    level = AccessLevel.ADMIN if request.limits else AccessLevel.READ
    _, record = yield from call.api.catalog.read(call, request.table_name, level)
    if record is None:
        raise not_found(request.table_name)
    yield from call.api.catalog.open(call, record)
    if request.limits:
        return encode(
            (yield from call.send_control(TableSet.of(record.stored_in, {}, request.limits)))
        )
    return encode((yield from call.send_control(TableQuery(0, record.stored_in))))


def disable_time_to_live(call: ApiCall) -> Steps[bytes]:
    """DisableTimeToLive: like UpdateTimeToLive, but also within an hour of the last change."""

    def changed(record: TableRecord) -> TableRecord:
        if not record.expiry:
            return record
        return replace(record, expiry="", expiry_set=call.env.wall / 1_000_000, expiry_filled_to="")

    record = yield from change(call, _request_of(call).table_name, changed)
    if record.expiry_filled_to is not None:
        yield from raise_fences(call, record)  # The caller's next writes must not expire.
    yield from fill_if_small(call, record)
    return b"{}"


def load_items(call: ApiCall) -> Steps[bytes]:
    """LoadItems: put items with different keys, and return null or an error for each of them.

    Unlike BatchWriteItem, one invalid item does not prevent the others from being written.
    """
    request = _request_of(call)
    if len(request.items) > LOAD_ITEMS_MAX:
        raise invalid(f"At most {LOAD_ITEMS_MAX} items can be loaded at once")
    if request.restoring is None:
        table = yield from call.api.catalog.find(call, request.table_name, AccessLevel.WRITE)
        outcomes = yield from _put_items(call, table, request.items, request.allows_unindexed)
    else:
        _, table = yield from _open_restored(call, request)
        outcomes = yield from _put_items(call, table, request.items, allows_unindexed=True)
    return encode([None if error is None else error.document() for error in outcomes])


def swap_item(call: ApiCall) -> Steps[bytes]:
    """SwapItem: put the given item, or delete the key, if the current item has the given digest.

    A condition expression cannot do this, because it would not notice an added attribute.
    """
    request = _request_of(call)
    table = yield from call.api.catalog.find(call, request.table_name, AccessLevel.WRITE)
    if table.id != request.storage_id:
        raise not_found(request.table_name)
    write = yield from call.compute(call.body, partial(_swap_of, table, request))
    if call.node.key_observers:
        report_writes(call, [write])
    (answer,) = yield from write_all(call, [write._replace(expected_digest=request.digest)])
    if isinstance(answer, Failure) and answer.name != ITEM_CHANGED:
        raise answer
    return encode({"Swapped": not isinstance(answer, Failure)})


def _swap_of(table: DynamoTable, request: TableRequest) -> ItemWrite:
    if not request.items:
        body = encode({"TableName": table.name, "Key": request.key})
        delete = decode(DeleteItem, body)
        return write_of(table, delete, check_write(delete, len(body)))
    put = _put_of(table, request.items[0])
    if isinstance(put, Failure):
        raise put
    return put


def _put_items(
    call: ApiCall, table: DynamoTable, items: list[msgspec.Raw], allows_unindexed: bool
) -> Steps[list[Failure | None]]:
    prepared = yield from call.compute(
        call.body, lambda: [_put_of(table, item, allows_unindexed) for item in items]
    )
    writes = [put for put in prepared if isinstance(put, ItemWrite)]
    if len({write.storage_key for write in writes}) < len(writes):
        raise invalid("Provided list of item keys contains duplicates")
    if call.node.key_observers:
        report_writes(call, writes)
    answers = iter((yield from write_all(call, writes)))
    outcomes = [next(answers) if isinstance(put, ItemWrite) else put for put in prepared]
    return [outcome if isinstance(outcome, Failure) else None for outcome in outcomes]


def _put_of(
    table: DynamoTable, item: msgspec.Raw, allows_unindexed: bool = False
) -> ItemWrite | Failure:
    """Validate an item as PutItem does, and return its write or the reason to refuse it."""
    body = encode({"TableName": table.name, "Item": item})
    try:
        request = decode(PutItem, body)
        check_write(request, len(body))
        return copied_write_of(table, request) if allows_unindexed else write_of(table, request)
    except Failure as failure:
        return failure


def _restored_record(call: ApiCall, request: TableRequest) -> TableRecord:
    """Return the description of a restored table, which has no stream yet."""
    restoring = request.restoring
    if restoring is None:
        raise invalid("The parameter 'Restoring' is required")
    # The node chooses the id, so that a caller cannot reach the storage of another table.
    table_id = UUID(bytes=digest(request.table_name.encode(), restoring.token.encode()), version=4)
    old = restoring.description
    record = TableRecord(
        name=request.table_name,
        id=str(table_id),
        created=call.env.wall // 1000 / 1000,
        indexes=[replace(index, filled_to=None) for index in old.indexes],
        **{setting: getattr(old, setting) for setting in RESTORED_SETTINGS},
    )
    same = replace(record, id=old.id, created=old.created)
    return same if restoring.keeps_id and _owns_storage_names(same) else record


def _owns_storage_names(record: TableRecord) -> bool:
    """Return whether no table with another name can have the same storage tables."""
    names = [record.stored_in, *map(record.entries_in, record.indexes)]
    owners = {parts and parts.table for parts in map(parse_storage_name, names)}
    return owners == {record.name} and len(record.name) < NAME_PREFIX_LENGTH


def _storage_fingerprint(call: ApiCall, table: DynamoTable) -> str:
    """Return a value that changes if the items that were restored so far may have been lost."""
    ids = b"".join([table.id, *(index.id for index in table.indexes)])
    lost_regions = len(call.node.ring.topology.removals)
    return f"{ids.hex()}/{lost_regions}"


def _open_restored(call: ApiCall, request: TableRequest) -> Steps[tuple[TableRecord, DynamoTable]]:
    """Open the storage tables of a restore, which the API does not serve yet."""
    catalog, name = call.api.catalog, request.table_name
    record = _restored_record(call, request)
    _, existing = yield from catalog.read(call, name, AccessLevel.ADMIN)
    if existing is not None:
        raise Failure("ResourceInUseException", f"Table already exists: {name}")
    if any(index.vector for index in record.indexes):
        check_cluster(call.node)
    table = yield from catalog.open(call, record)
    assert request.restoring is not None
    if request.restoring.storage not in ("", _storage_fingerprint(call, table)):
        raise invalid("A storage table was dropped or a region was lost during the restore")
    return record, table


def begin_restore(call: ApiCall) -> Steps[bytes]:
    """BeginRestore: create the storage tables of a restored table, and return their ids."""
    _, table = yield from _open_restored(call, _request_of(call))
    return encode({"Storage": _storage_fingerprint(call, table)})


def finish_restore(call: ApiCall) -> Steps[bytes]:
    """FinishRestore: store the table's description, which makes the table visible.

    If the table has a stream, the stream starts now and does not include the restored items.
    """
    request = _request_of(call)
    catalog = call.api.catalog
    _, existing = yield from catalog.read(call, request.table_name, AccessLevel.ADMIN)
    if existing is not None and existing.id == _restored_record(call, request).id:
        return b"{}"  # An earlier attempt of this call has succeeded.
    record, _ = yield from _open_restored(call, request)
    assert request.restoring is not None
    streams = request.restoring.description.streams
    if streams and not streams[-1].ended:
        specification = decode(
            StreamSpecification, encode({"StreamEnabled": True, "StreamViewType": streams[-1].view})
        )
        ends = yield from call.api.catalog.log_ends(call)
        record = with_stream(call, record, specification, ends)
    yield from check_name_reusable(call, record.name)
    yield from catalog.replace(call, record.name, None, record)
    return b"{}"


def check_unused(call: ApiCall) -> Steps[bytes]:
    """Raise ``Failure`` if the native table in the request stores a DynamoDB table's data."""
    name = call.body.decode()
    parts = parse_storage_name(name)
    # Start listing just before the first DynamoDB table that could own this native table, judging
    # by its name.
    after = "" if parts is None else parts.table[:-1]
    while records := (yield from call.api.catalog.records(call, after, DESCRIPTIONS_AT_ONCE)):
        for record in records:
            if name in (CATALOG, record.stored_in, *map(record.entries_in, record.indexes)):
                raise invalid(
                    f"the DynamoDB table {record.name} needs it. To delete that table with its "
                    f"indexes, use kvorum table drop {PREFIX}{record.name}, or DeleteTable"
                )
        after = records[-1].name
    return b"{}"


OPERATIONS: Final[dict[bytes, Operation]] = {
    b"BeginRestore": begin_restore,
    b"ConfigureStorage": configure_storage,
    b"DescribeKeys": describe_keys,
    b"DisableTimeToLive": disable_time_to_live,
    b"FinishRestore": finish_restore,
    b"LoadItems": load_items,
    b"SwapItem": swap_item,
}
