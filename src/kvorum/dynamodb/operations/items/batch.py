"""BatchGetItem and BatchWriteItem, which run many unconditional reads or writes.

If any part of a batch is invalid, the whole batch is rejected. Operations that the node cannot
perform at the moment are returned as unprocessed, and SDKs resend those immediately. A batch that
has achieved nothing therefore fails with an error, which makes SDKs back off and finally give up.
"""

from collections import deque
from collections.abc import Iterable
from functools import partial
from typing import Annotated, Any, Final

import msgspec

from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.errors import (
    CAPACITY_EXCEEDED,
    CONFLICT,
    THROTTLED,
    Failure,
    invalid,
)
from kvorum.dynamodb.operations.items.single_item import (
    ReadProjection,
    check_kinds,
    check_read,
    check_size,
    copied_write_of,
    read_item,
    write_of,
)
from kvorum.dynamodb.operations.key_reports import report_reads, report_writes
from kvorum.dynamodb.operations.leader_functions import encode
from kvorum.dynamodb.operations.node_call import LARGE_WORK_BYTES
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.schema.attribute_values import Item, checked_item
from kvorum.dynamodb.operations.schema.key_encoding import MISMATCH
from kvorum.dynamodb.operations.schema.request_types import (
    BatchGetItem,
    BatchWriteItem,
    DeleteItem,
    KeysAndAttributes,
    Name,
    PutItem,
    WriteRequest,
)
from kvorum.dynamodb.operations.schema.request_validation import (
    decode,
    table_named,
    validation_error,
)
from kvorum.dynamodb.operations.store.bulk_reads import BulkRead, ReadResult, bulk_get
from kvorum.dynamodb.operations.store.catalog import DynamoTable
from kvorum.dynamodb.operations.store.commit_records import resolve_locks
from kvorum.dynamodb.operations.store.consumed_capacity import (
    CapacityTotals,
    consumed_capacity_of,
    read_units,
)
from kvorum.dynamodb.operations.store.late_writes import outwait_writes_in_doubt, set_write_deadline
from kvorum.dynamodb.operations.store.pending_write import ItemWrite
from kvorum.dynamodb.operations.store.writes import write_all
from kvorum.model.dynamodb_names import COPY_HEADER, COPY_WRITES_MAX
from kvorum.model.users import AccessLevel

GETS_MAX: Final = 100
WRITES_MAX: Final = 25
RESPONSE_BYTES_MAX: Final = 16 << 20
WRITE_CHUNK_BYTES: Final = 1 << 20  # The total size in bytes of the writes that are sent together.
DUPLICATES: Final = "Provided list of item keys contains duplicates"


class _CopiedItems(BatchWriteItem):
    """A BatchWriteItem with ``COPY_HEADER``, which can have more than 25 writes for a table."""

    request_items: dict[Name, Annotated[list[WriteRequest], msgspec.Meta(min_length=1)]] = (
        msgspec.field(default_factory=dict)
    )


def batch_get_item(call: ApiCall) -> Steps[bytes]:
    """Handle BatchGetItem."""
    call.is_batch = True
    body = call.body
    request, checked = yield from call.compute(body, partial(checked_gets, body))
    reads: dict[str, BulkRead] = {}
    for name, table_request in request.request_items.items():
        reads[name] = yield from _reads_of(call, name, table_request, checked[name])
    items_by_table: dict[str, list[msgspec.Raw]] = {name: [] for name in request.request_items}
    units: dict[str, float] = dict.fromkeys(items_by_table, 0.0)
    unprocessed_keys: dict[str, list[Item]] = {}
    failures: list[Failure] = []
    size = 0
    is_counted = request.return_consumed_capacity is not None
    for name, table_request in request.request_items.items():
        projection, _ = checked[name]
        buffered: deque[ReadResult] = deque()
        for key in table_request.keys:
            if not buffered and size < RESPONSE_BYTES_MAX:
                buffered += yield from _next_items(call, reads[name])
            # Once the response is full, the remaining keys are returned as unprocessed.
            result = buffered.popleft() if buffered else Failure("", "")
            if not isinstance(result, Failure) and size + len(result or b"") > RESPONSE_BYTES_MAX:
                size, result = RESPONSE_BYTES_MAX, Failure("", "")
            if isinstance(result, Failure):
                unprocessed_keys.setdefault(name, []).append(key)
                failures.append(call.as_in_aws(result, table_named(name)))
                continue
            item, item_size = yield from read_item(call, result, projection, is_counted)
            if item is not None:
                items_by_table[name].append(item)
            size += len(result or b"")
            units[name] += read_units(item_size, table_request.consistent_read)
    _check_some_done(failures, sum(len(one.keys) for one in request.request_items.values()))
    unprocessed = {}
    for name, keys in unprocessed_keys.items():
        unprocessed[name] = msgspec.structs.replace(request.request_items[name], keys=keys)
    others = {"UnprocessedKeys": unprocessed} | _capacity(request.return_consumed_capacity, units)
    if size <= LARGE_WORK_BYTES:
        return encode({"Responses": items_by_table} | others)
    parts = _parts_of(items_by_table, others)
    return (yield from call.client.send_parts(parts, call.count_work))


def _check_some_done(failures: list[Failure], count: int) -> None:
    """Raise ``Failure`` if all ``count`` operations have failed."""
    if not failures or len(failures) < count:
        return
    for failure in failures:
        if failure.name not in (THROTTLED, CAPACITY_EXCEEDED, CONFLICT):
            raise failure
    # A locked item counts as throttled, because SDKs do not retry a transaction conflict.
    raise batch_throttled(failures[0])


def batch_throttled(cause: Failure) -> Failure:
    """Return the error of a batch that has processed nothing, which is the same for all tables."""
    reasons = cause.fields.get("ThrottlingReasons") or cause.fields.get("throttlingReasons")
    fields = {"ThrottlingReasons": reasons} if reasons else {}
    return Failure(CAPACITY_EXCEEDED, cause.message, **fields)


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


def checked_gets(body: bytes) -> tuple[BatchGetItem, dict[str, ReadProjection]]:
    """Validate a BatchGetItem as far as possible without its tables."""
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


def _reads_of(
    call: ApiCall, name: str, table_request: KeysAndAttributes, checked: ReadProjection
) -> Steps[BulkRead]:
    """Prepare to read the keys that a BatchGetItem request lists for the table ``name``."""
    _, nested = checked
    table = yield from call.api.catalog.find(call, name, AccessLevel.READ)
    storage_keys = [table.schema.key_of(key) for key in table_request.keys]
    table.check_scalars(nested)
    if call.node.key_observers:
        report_reads(call, table, table_request.keys)
    return bulk_get(call, table.id, storage_keys)


def _next_items(call: ApiCall, reads: BulkRead) -> Steps[list[ReadResult]]:
    """Return the next results, in which locked items are replaced by their committed versions."""
    results = yield from reads.try_next()
    values = [None if isinstance(result, Failure) else result for result in results]
    return [
        result if isinstance(result, Failure) else value
        for result, value in zip(results, (yield from resolve_locks(call, values)), strict=True)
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
    call.is_batch = True
    body = call.body
    is_copy = bool(call.client.header(COPY_HEADER))
    request = yield from call.compute(body, partial(checked_writes, body, is_copy))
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
        return [item_write(tables[name], one, totals.options, is_copy) for name, one in requested]

    item_writes = yield from call.compute(body, orders)
    if len({(entry.table.id, entry.storage_key) for entry in item_writes}) < len(item_writes):
        raise invalid(DUPLICATES)
    answers: list[bytes | Failure] = []
    while len(answers) < len(item_writes):
        chunk = _next_writes(item_writes[len(answers) :])
        if call.node.key_observers:
            report_writes(call, chunk)
        set_write_deadline(call, call.client.identifies_retries())
        done = yield from write_all(call, chunk)
        answers += done
        if any(isinstance(entry, Failure) and entry.status >= 500 for entry in done):
            answers += [Failure("ServiceUnavailable", "")] * (len(item_writes) - len(answers))
    failures = [
        call.as_in_aws(answer, write.table.name)
        for write, answer in zip(item_writes, answers, strict=True)
        if isinstance(answer, Failure)
    ]
    yield from outwait_writes_in_doubt(call, failures)
    _check_some_done(failures, len(answers))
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


def checked_writes(body: bytes, is_copy: bool = False) -> BatchWriteItem:
    """Validate a BatchWriteItem as far as possible without its tables."""
    request: BatchWriteItem = decode(_CopiedItems if is_copy else BatchWriteItem, body)
    limit = COPY_WRITES_MAX if is_copy else WRITES_MAX
    if not request.request_items:
        raise invalid("The requestItems parameter is required for BatchWriteItem")
    if sum([len(table_writes) for table_writes in request.request_items.values()]) > limit:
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


def item_write(
    table: DynamoTable, write: WriteRequest, options: dict[str, Any], is_copy: bool = False
) -> ItemWrite:
    """Convert one write of a batch to the request for the item's Raft leader."""
    if write.delete_request is not None:
        delete = DeleteItem(table_name=table.name, key=write.delete_request.key, **options)
        return write_of(table, delete)
    assert write.put_request is not None
    item = write.put_request.item
    if any(kind not in item.get(name, {}) for name, kind in table.schema.attributes):
        # Unlike PutItem, BatchWriteItem does not report which key attribute is missing or wrong.
        raise invalid(MISMATCH)
    put = PutItem(table_name=table.name, item=item, **options)
    return copied_write_of(table, put) if is_copy else write_of(table, put)


def _capacity(mode: str | None, units: dict[str, float]) -> dict[str, Any]:
    capacities = [
        consumed_capacity_of(mode, name, table_units) for name, table_units in units.items()
    ]
    return {} if mode in (None, "NONE") else {"ConsumedCapacity": capacities}
