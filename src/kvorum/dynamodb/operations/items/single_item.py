"""GetItem, PutItem, UpdateItem and DeleteItem.

The node that receives a request validates it, and the Raft leader of the item's partition executes
it.
"""

from collections.abc import Callable, Collection
from functools import cache, partial
from operator import attrgetter
from typing import Any, Final, NamedTuple, TypeAlias

import msgspec

from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.errors import (
    Failure,
    invalid,
    invalid_parameter,
    malformed,
    with_error_count,
)
from kvorum.dynamodb.operations.expressions import legacy_parameters
from kvorum.dynamodb.operations.expressions.document_paths import Projection, parse_projection
from kvorum.dynamodb.operations.expressions.placeholders import (
    Placeholders,
    check_parameters,
    check_placeholders,
)
from kvorum.dynamodb.operations.expressions.updates import ItemUpdate
from kvorum.dynamodb.operations.key_reports import report_reads, report_writes
from kvorum.dynamodb.operations.leader_functions import (
    DELETE_ITEM,
    PUT_ITEM,
    REPLACE_ITEM,
    UPDATE_ITEM,
    condition_of,
    decode_item,
    encode,
    json_of,
    update_of,
)
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.schema import request_types
from kvorum.dynamodb.operations.schema.attribute_values import (
    ITEM_BYTES_MAX,
    Item,
    checked_item,
    size_of,
)
from kvorum.dynamodb.operations.schema.item_json import split_item
from kvorum.dynamodb.operations.schema.request_types import Projected, Shape
from kvorum.dynamodb.operations.schema.request_validation import decode
from kvorum.dynamodb.operations.store.catalog import DynamoTable
from kvorum.dynamodb.operations.store.commit_records import resolve_locks
from kvorum.dynamodb.operations.store.consumed_capacity import consumed_capacity_of, read_units
from kvorum.dynamodb.operations.store.pending_write import ItemWrite
from kvorum.dynamodb.operations.store.writes import write_one
from kvorum.model.dynamodb_locks import LOCK_SEPARATOR
from kvorum.model.users import AccessLevel

OPTIONS: Final = (
    "condition_expression", "expected", "conditional_operator", "return_values",
    "return_consumed_capacity", "return_item_collection_metrics",
)  # fmt: skip
# The projection of a read (None for all attributes), and the top-level attributes that the
# projection treats as maps or lists, such as "a" in "a.b".
ReadProjection: TypeAlias = tuple[Projection | None, Collection[str]]
_options_of: Final = attrgetter(*OPTIONS)
PLACEHOLDERS: Final = ("ExpressionAttributeNames", "ExpressionAttributeValues")


@cache
def _members(
    kind: type[Shape], names: tuple[str, ...]
) -> tuple[list[str], Callable[[Shape], tuple[Any, ...]]]:
    """Return the fields in ``names`` that a request type has, and a getter for their values."""
    fields = dict(zip(kind.__struct_encode_fields__, kind.__struct_fields__, strict=True))
    present = [name for name in names if name in fields]
    return present, attrgetter(*[fields[name] for name in present])


def check_kinds(request: Shape, expressions: tuple[str, ...], others: tuple[str, ...]) -> None:
    """Reject expressions mixed with legacy parameters, and placeholders without expressions."""
    names, members_of = _members(type(request), expressions + others + PLACEHOLDERS)
    members = members_of(request)
    if members.count(None) < len(members):
        check_parameters(dict(zip(names, members, strict=True)), expressions, others)


def placeholders_of(
    names: dict[str, str] | None, values: Item | None, size: int | None = None
) -> Placeholders:
    """Validate and return the placeholders of a request. Raises ``Failure``."""
    if names is not None or values is not None:
        check_placeholders(names, values, size)
    return Placeholders(names, values)


def projection_of(request: Projected, placeholders: Placeholders) -> Projection | None:
    """Return the projection of a read, or None for all attributes. Raises ``Failure``."""
    if request.projection_expression is not None:
        return parse_projection(request.projection_expression, placeholders)
    if request.attributes_to_get is not None:
        return legacy_parameters.attributes_to_get(request.attributes_to_get)
    return None


def get_item(call: ApiCall) -> Steps[bytes]:
    """Handle GetItem."""
    body = call.body
    request, (projection, nested) = yield from call.compute(body, partial(_checked_get, body))
    table = yield from call.api.catalog.find(call, request.table_name, AccessLevel.READ)
    storage_key = table.schema.key_of(request.key)
    table.check_scalars(nested)
    if call.node.key_observers:
        report_reads(call, table, [request.key])
    (stored,) = yield from call.send_all([call.get_request(table.id, storage_key)])
    if stored is not None and LOCK_SEPARATOR in stored:
        (stored,) = yield from resolve_locks(call, [stored])
    if request.return_consumed_capacity is None and (projection is None or stored is None):
        return b"{}" if stored is None else b'{"Item":%b}' % json_of(stored)
    is_counted = request.return_consumed_capacity is not None
    item, size = yield from read_item(call, stored, projection, is_counted)
    answer: dict[str, Any] = {} if item is None else {"Item": item}
    units = read_units(size, request.consistent_read)
    capacity = consumed_capacity_of(request.return_consumed_capacity, request.table_name, units)
    if capacity is not None:
        answer["ConsumedCapacity"] = capacity
    return encode(answer)


def _checked_get(body: bytes) -> tuple[request_types.GetItem, ReadProjection]:
    request = decode(request_types.GetItem, body)
    return request, check_read(request, [request.key])


def check_read(request: Projected, keys: list[Item]) -> ReadProjection:
    """Validate a read as far as possible without its table, and return its projection."""
    check_kinds(request, ("ProjectionExpression",), ("AttributesToGet",))
    for key in keys:
        checked_item(key)
    if request.projection_expression is None and request.attributes_to_get is None:
        return None, ()
    placeholders = placeholders_of(request.expression_attribute_names, None)
    projection = projection_of(request, placeholders)
    placeholders.check_all_used()
    return projection, placeholders.nested


def read_item(
    call: ApiCall, stored: bytes | None, projection: Projection | None, is_counted: bool
) -> Steps[tuple[msgspec.Raw | None, int]]:
    """Return the projected JSON of a stored item, and the item's size if ``is_counted``."""
    if stored is None:
        return None, 0
    json, size = json_of(stored), 0
    if is_counted:
        size = yield from call.compute(json, partial(_size_of_stored, json))
    if projection is not None:
        work = partial(_projected, json, projection)
        json = yield from call.compute_bytes(projection.depth * len(json), work)
    return msgspec.Raw(json), size


def _size_of_stored(json: bytes) -> int:
    return size_of(decode_item(json))


def _projected(json: bytes, projection: Projection) -> bytes:
    return encode(projection.of(split_item(json)))


def put_item(call: ApiCall) -> Steps[bytes]:
    """Handle PutItem."""
    return _write_counted(call, request_types.PutItem)


def delete_item(call: ApiCall) -> Steps[bytes]:
    """Handle DeleteItem."""
    return _write_counted(call, request_types.DeleteItem)


def update_item(call: ApiCall) -> Steps[bytes]:
    """Handle UpdateItem."""
    return _write_counted(call, request_types.UpdateItem)


def _write_counted(call: ApiCall, kind: type[request_types.Write]) -> Steps[bytes]:
    try:
        return (yield from write_item(call, kind))
    except Failure as failure:
        raise with_error_count(failure) from None


def write_item(call: ApiCall, kind: type[request_types.Write]) -> Steps[bytes]:
    """Decode the call's body as a write request of type ``kind``, and execute it."""
    body = call.body
    request, expressions = yield from call.compute(body, partial(_checked, kind, body))
    table = yield from call.api.catalog.find(call, request.table_name, AccessLevel.WRITE)
    write = yield from call.compute(body, partial(write_of, table, request, expressions))
    if call.node.key_observers:
        report_writes(call, [write])
    return (yield from write_one(call, write))


def _checked(
    kind: type[request_types.Write], body: bytes
) -> tuple[request_types.Write, "WriteExpressions"]:
    request = decode(kind, body)
    return request, check_write(request, len(body))


class WriteExpressions(NamedTuple):
    """The parts of a write's expressions that must still be checked against the table's keys."""

    update: ItemUpdate | None = None
    # The top-level attributes that the expressions use as maps or lists, such as "a" in "a.b".
    nested: Collection[str] = ()


def check_write(request: request_types.Write, size: int) -> WriteExpressions:
    """Validate a write as far as possible without its table, and return what remains to check.

    ``size`` is the size of the request in bytes.
    """
    if isinstance(request, request_types.UpdateItem):
        check_kinds(
            request, ("UpdateExpression", "ConditionExpression"), ("AttributeUpdates", "Expected")
        )
        checked_item(request.key)
        placeholders = placeholders_of(
            request.expression_attribute_names, request.expression_attribute_values, size
        )
        update = update_of(request, placeholders)
        condition_of(request, placeholders)
        placeholders.check_all_used()
        return WriteExpressions(update, placeholders.nested)
    check_kinds(request, ("ConditionExpression",), ("Expected",))
    if isinstance(request, request_types.PutItem):
        checked_item(request.item)
    elif isinstance(request, request_types.DeleteItem):
        checked_item(request.key)
    _check_returned(request)
    if isinstance(request, request_types.PutItem):
        check_size(request.item, size)
    if (
        request.condition_expression is None
        and request.expected is None
        and request.conditional_operator is None
    ):
        return WriteExpressions()
    placeholders = placeholders_of(
        request.expression_attribute_names, request.expression_attribute_values, size
    )
    condition_of(request, placeholders)
    placeholders.check_all_used()
    return WriteExpressions(None, placeholders.nested)


def write_of(
    table: DynamoTable, request: request_types.Write, expressions: WriteExpressions | None = None
) -> ItemWrite:
    """Build the request for the item's Raft leader. Raises ``Failure`` for an invalid key."""
    update, nested = expressions or WriteExpressions()
    if isinstance(request, request_types.PutItem):
        item = request.item
        storage_key = table.schema.key_in(item)
        table.check_indexed(item)
        table.check_scalars(nested)
        if _options_of(request).count(None) < len(OPTIONS):
            return ItemWrite(table, storage_key, item, PUT_ITEM, encode(request))
        return ItemWrite(table, storage_key, item, REPLACE_ITEM, encode(item))
    assert isinstance(request, request_types.DeleteItem | request_types.UpdateItem)
    key = request.key
    storage_key = table.schema.key_of(key)
    for name in update.touched.attributes if update is not None else ():
        if name in key:
            raise invalid_parameter(
                f"Cannot update attribute {name}. This attribute is part of the key"
            )
    if update is not None and table.indexes:
        table.check_indexed(update.known_values(), is_update=True)
    table.check_scalars(nested)
    function = UPDATE_ITEM if isinstance(request, request_types.UpdateItem) else DELETE_ITEM
    return ItemWrite(table, storage_key, key, function, encode(request))


def copied_write_of(table: DynamoTable, put: request_types.PutItem) -> ItemWrite:
    """Like ``write_of``, for an item of another table, which may be older than an index."""
    try:
        return write_of(table, put)
    except Failure:
        storage_key = table.schema.key_in(put.item)
        return ItemWrite(table, storage_key, put.item, PUT_ITEM, encode(put), allows_unindexed=True)


def _check_returned(request: request_types.Write) -> None:
    if request.return_values not in (None, "NONE", "ALL_OLD"):
        raise malformed("ReturnValues can only be ALL_OLD or NONE")


def check_size(item: Item, json_size: int) -> None:
    """Reject an item that is too large.

    ``json_size`` is the size of a JSON document that contains the item. The item cannot be larger
    than that document, so it is measured only if the document exceeds the limit.
    """
    if json_size > ITEM_BYTES_MAX and size_of(item, ITEM_BYTES_MAX) > ITEM_BYTES_MAX:
        raise invalid("Item size has exceeded the maximum allowed size")
