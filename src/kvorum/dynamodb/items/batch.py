"""BatchGetItem and BatchWriteItem, which run many unconditional reads or writes.

If any part of a batch is invalid, the whole batch is rejected. Operations that the node cannot
perform at the moment are returned as unprocessed, and SDKs resend those immediately. If throttling
leaves the entire batch unprocessed, the batch therefore fails with an error, which makes SDKs back
off.
"""

from collections.abc import Iterable
from functools import partial
from typing import Any, Final, NamedTuple

import msgspec

from kvorum.dynamodb.api_call import LARGE_WORK_BYTES, ApiCall, NodeRequest, Steps
from kvorum.dynamodb.errors import Failure, invalid
from kvorum.dynamodb.expressions.document_paths import Projection
from kvorum.dynamodb.items.operations import (
    ReadProjection,
    check_kinds,
    check_read,
    check_size,
    read_item,
    write_of,
)
from kvorum.dynamodb.leader_functions import encode
from kvorum.dynamodb.schema.attribute_values import Item, checked_item
from kvorum.dynamodb.schema.key_encoding import MISMATCH
from kvorum.dynamodb.schema.request_types import (
    BatchGetItem,
    BatchWriteItem,
    DeleteItem,
    KeysAndAttributes,
    PutItem,
    WriteRequest,
)
from kvorum.dynamodb.schema.request_validation import decode, validation_error
from kvorum.dynamodb.store.catalog import DynamoTable
from kvorum.dynamodb.store.commit_records import resolve_locks
from kvorum.dynamodb.store.consumed_capacity import CapacityTotals, consumed_capacity_of, read_units
from kvorum.dynamodb.store.writes import ItemWrite, write_all
from kvorum.model.users import AccessLevel

GETS_MAX: Final = 100
WRITES_MAX: Final = 25
RESPONSE_BYTES_MAX: Final = 16 << 20
WRITE_CHUNK_BYTES: Final = 1 << 20  # The total size in bytes of the writes that are sent together.
# The number of keys that are read together. It is small, so that few reads are wasted when the
# response reaches its size limit.
READ_CHUNK_KEYS: Final = 25
DUPLICATES: Final = "Provided list of item keys contains duplicates"


class _Get(NamedTuple):
    """The read of one key in a batch."""

    table: str  # The table's name or ARN, as written in the request.
    key: Item
    request: NodeRequest
    projection: Projection | None
    is_consistent: bool


def batch_get_item(call: ApiCall) -> Steps[bytes]:
    """Handle BatchGetItem."""
    body = call.body
    request, checked = yield from call.compute(body, partial(_checked_gets, body))
    gets: list[_Get] = []
    for name, table_request in request.request_items.items():
        gets += yield from _gets_of(call, name, table_request, checked[name])
    items_by_table: dict[str, list[msgspec.Raw]] = {name: [] for name in request.request_items}
    units: dict[str, float] = dict.fromkeys(items_by_table, 0.0)
    unprocessed_keys: dict[str, list[Item]] = {}
    failures: list[Failure] = []
    size = 0
    for start in range(0, len(gets), READ_CHUNK_KEYS):
        chunk = gets[start : start + READ_CHUNK_KEYS]
        # Start with a failure for each key. If the response is already full, the keys are not read,
        # and the failures cause them to be returned as unprocessed.
        answers: list[Any] = [Failure("", "")] * len(chunk)
        if size < RESPONSE_BYTES_MAX:
            answers = yield from call.try_send_all([get.request for get in chunk])
            values = [None if isinstance(response, Failure) else response for response in answers]
            values = yield from resolve_locks(call, values)
            answers = [
                response if isinstance(response, Failure) else value
                for response, value in zip(answers, values, strict=True)
            ]
        for get, answer in zip(chunk, answers, strict=True):
            name = get.table
            if not isinstance(answer, Failure) and size + len(answer or b"") > RESPONSE_BYTES_MAX:
                # Mark the response as full, so that no more keys are read.
                size = RESPONSE_BYTES_MAX
                answer = Failure("", "")
            if isinstance(answer, Failure):
                unprocessed_keys.setdefault(name, []).append(get.key)
                failures.append(answer)
                continue
            is_counted = request.return_consumed_capacity is not None
            item, item_size = yield from read_item(call, answer, get.projection, is_counted)
            if item is not None:
                items_by_table[name].append(item)
            size += len(answer or b"")
            units[name] += read_units(item_size, get.is_consistent)
    _check_some_done(failures, len(gets))
    unprocessed = {}
    for name, keys in unprocessed_keys.items():
        unprocessed[name] = msgspec.structs.replace(request.request_items[name], keys=keys)
    others = {"UnprocessedKeys": unprocessed} | _capacity(request.return_consumed_capacity, units)
    if size <= LARGE_WORK_BYTES:
        return encode({"Responses": items_by_table} | others)
    return (yield from call.client.send_parts(call, _parts_of(items_by_table, others)))


def _check_some_done(failures: list[Failure], count: int) -> None:
    """Raise a throttling error if all ``count`` operations failed and any was throttled."""
    throttled = [failure for failure in failures if failure.name == "ThrottlingException"]
    if throttled and len(failures) == count:
        raise Failure("ProvisionedThroughputExceededException", throttled[0].message)


def _parts_of(items_by_table: dict[str, list[msgspec.Raw]], others: dict[str, Any]) -> list[bytes]:
    """Return a large response as a list of fragments: the items and the JSON between them."""
    parts = [b'{"Responses":{']
    for name, items in items_by_table.items():
        parts.append(encode(name) + b":[")
        for item in items:
            parts += [bytes(item), b","]
        parts[-1] = b"]," if items else parts[-1] + b"],"
    parts[-1] = parts[-1][:-1] + b"}," + encode(others)[1:]
    return parts


def _checked_gets(body: bytes) -> tuple[BatchGetItem, dict[str, ReadProjection]]:
    request = decode(BatchGetItem, body)
    if not request.request_items:
        raise validation_error(
            [
                "Value at 'RequestItems' failed to satisfy constraint: Member must have length"
                " greater than or equal to 1"
            ]
        )
    _check_together(request.request_items.values())
    if sum([len(table_read.keys) for table_read in request.request_items.values()]) > GETS_MAX:
        raise invalid("Too many items requested for the BatchGetItem call")
    checked = {
        name: check_read(table_read, table_read.keys)
        for name, table_read in request.request_items.items()
    }
    for table_request in request.request_items.values():
        if any(
            key in table_request.keys[:position] for position, key in enumerate(table_request.keys)
        ):
            raise invalid(DUPLICATES)
    return request, checked


def _gets_of(
    call: ApiCall, name: str, table_request: KeysAndAttributes, checked: ReadProjection
) -> Steps[list[_Get]]:
    """Build one read for each key that a BatchGetItem request lists for the table ``name``."""
    projection, nested = checked
    table = yield from call.api.catalog.find(call, name, AccessLevel.READ)
    storage_keys = [table.schema.key_of(key) for key in table_request.keys]
    table.check_scalars(nested)
    is_consistent = bool(table_request.consistent_read)
    return [
        _Get(name, key, call.get_request(table.id, storage_key), projection, is_consistent)
        for key, storage_key in zip(table_request.keys, storage_keys, strict=True)
    ]


def _check_together(table_requests: Iterable[KeysAndAttributes]) -> None:
    """Reject a batch that uses expressions for one table and legacy parameters for another."""
    merged = KeysAndAttributes(keys=[])
    for table_request in table_requests:
        merged.projection_expression = (
            merged.projection_expression or table_request.projection_expression
        )
        merged.attributes_to_get = merged.attributes_to_get or table_request.attributes_to_get
    check_kinds(merged, ("ProjectionExpression",), ("AttributesToGet",))


def batch_write_item(call: ApiCall) -> Steps[bytes]:
    """Handle BatchWriteItem."""
    body = call.body
    request = yield from call.compute(body, partial(_checked_writes, body))
    totals = CapacityTotals(
        request.request_items,
        request.return_consumed_capacity,
        request.return_item_collection_metrics,
    )
    requested = [
        (name, write) for name, writes in request.request_items.items() for write in writes
    ]
    tables = {}
    for name in request.request_items:
        tables[name] = yield from call.api.catalog.find(call, name, AccessLevel.WRITE)

    def orders() -> list[ItemWrite]:
        return [_item_write(tables[name], write, totals.options) for name, write in requested]

    item_writes = yield from call.compute(body, orders)
    if len({(entry.table.id, entry.storage_key) for entry in item_writes}) < len(item_writes):
        raise invalid(DUPLICATES)
    answers: list[bytes | Failure] = []
    while len(answers) < len(item_writes):
        chunk = _next_writes(item_writes[len(answers) :])
        done = yield from write_all(call, chunk)
        answers += done
        if any(isinstance(entry, Failure) and entry.status >= 500 for entry in done):
            answers += [Failure("ServiceUnavailable", "")] * (len(item_writes) - len(answers))
    _check_some_done([entry for entry in answers if isinstance(entry, Failure)], len(answers))
    unprocessed: dict[str, list[WriteRequest]] = {}
    for (name, write), answer in zip(requested, answers, strict=True):
        if isinstance(answer, Failure) and answer.name == "ValidationException":
            raise answer
        if isinstance(answer, Failure):
            unprocessed.setdefault(name, []).append(write)
        else:
            totals.add(name, answer)
    answer = encode({"UnprocessedItems": unprocessed} | totals.response_members())

    # A large request is freed piece by piece in a thread, because freeing a million values at once
    # would block the event loop.
    def forget() -> None:
        for container in (unprocessed, item_writes, request.request_items):
            container.clear()
        while requested:
            requested.pop()

    yield from call.compute(body, forget)
    return answer


def _next_writes(writes: list[ItemWrite]) -> list[ItemWrite]:
    """Return as many writes from the start of the list as may be sent together.

    If many large writes were sent together, they would delay each other until all timed out. The
    same would happen on every retry.
    """
    size = 0
    for number, write in enumerate(writes):
        size += len(write.argument)
        if number and size > WRITE_CHUNK_BYTES:
            return writes[:number]
    return writes


def _checked_writes(body: bytes) -> BatchWriteItem:
    request = decode(BatchWriteItem, body)
    if not request.request_items:
        raise invalid("The requestItems parameter is required for BatchWriteItem")
    if sum([len(table_writes) for table_writes in request.request_items.values()]) > WRITES_MAX:
        raise invalid("Too many items requested for the BatchWriteItem call")
    for writes in request.request_items.values():
        for write in writes:
            _check_write(write, len(body))
    return request


def _check_write(write: WriteRequest, size: int) -> None:
    if (write.put_request is None) == (write.delete_request is None):
        raise invalid(
            "Supplied WriteRequest must contain exactly one of PutRequest and DeleteRequest"
        )
    if write.put_request is not None:
        check_size(checked_item(write.put_request.item), size)
    if write.delete_request is not None:
        checked_item(write.delete_request.key)


def _item_write(table: DynamoTable, write: WriteRequest, options: dict[str, Any]) -> ItemWrite:
    """Convert one write of a batch to the request for the item's Raft leader."""
    if write.delete_request is not None:
        delete = DeleteItem(table_name=table.name, key=write.delete_request.key, **options)
        return write_of(table, delete)
    assert write.put_request is not None
    item = write.put_request.item
    if any(kind not in item.get(name, {}) for name, kind in table.schema.attributes):
        # Unlike PutItem, BatchWriteItem does not report which key attribute is missing or wrong.
        raise invalid(MISMATCH)
    return write_of(table, PutItem(table_name=table.name, item=item, **options))


def _capacity(mode: str | None, units: dict[str, float]) -> dict[str, Any]:
    capacities = [
        consumed_capacity_of(mode, name, table_units) for name, table_units in units.items()
    ]
    return {} if mode in (None, "NONE") else {"ConsumedCapacity": capacities}
