"""BatchExecuteStatement, whose statements run concurrently, and succeed or fail separately."""

from collections.abc import Sequence
from functools import partial
from typing import Any, Final

import msgspec

from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.errors import DeadlineMissed, Failure, invalid
from kvorum.dynamodb.operations.items.batch import DUPLICATES, WRITE_CHUNK_BYTES
from kvorum.dynamodb.operations.leader_functions import encode
from kvorum.dynamodb.operations.part_call import Part, run_parts
from kvorum.dynamodb.operations.partiql.execute import (
    NO_CONDITION,
    WRITES,
    encode_request,
    failure_of,
    item_request_of,
    read_statement,
    run_translated,
    selected_index,
)
from kvorum.dynamodb.operations.partiql.translate import Statement
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.schema.request_types import (
    BatchExecuteStatement,
    BatchStatementRequest,
)
from kvorum.dynamodb.operations.schema.request_validation import decode
from kvorum.dynamodb.operations.store.consumed_capacity import CapacityTotals
from kvorum.dynamodb.operations.store.late_writes import outwait_writes_in_doubt, set_write_deadline
from kvorum.model.users import AccessLevel

# The error codes for which a batch response includes the table name.
CODES_WITH_TABLE_NAME: Final = ("ConditionalCheckFailed", "DuplicateItem")
BATCH_NEEDS_KEY: Final = (
    "Select statements within BatchExecuteStatement must specify the primary key in the where"
    " clause."
)


def batch_execute_statement(call: ApiCall) -> Steps[bytes]:
    """Handle BatchExecuteStatement."""
    call.is_batch = True
    request = yield from call.compute(call.body, lambda: decode(BatchExecuteStatement, call.body))
    statements: list[Statement | Failure] = []
    for entry in request.statements:
        try:
            statements.append((yield from read_statement(call, entry)))
        except Failure as failure:
            statements.append(failure)
    kinds = {entry.kind == "SELECT" for entry in statements if isinstance(entry, Statement)}
    if len(kinds) > 1:
        raise invalid("Read and write requests together in the same batch is not supported.")
    yield from _check_items_differ(call, statements)
    if False in kinds:
        # A batch that is late already fails as a whole, because SDKs retry no single statement.
        set_write_deadline(call, call.client.identifies_retries())
    tables = [entry.table for entry in statements if isinstance(entry, Statement)]
    totals = CapacityTotals(tables, request.return_consumed_capacity, None)
    results = yield from _run_all(call, request.statements, statements, totals)
    responses = []
    for statement, result in zip(statements, results, strict=True):
        if isinstance(statement, Failure):
            responses.append({"Error": statement.summary()})
        elif isinstance(result, Failure):
            responses.append(_error_response(statement, result))
        else:
            yield from call.count_work(len(result))
            responses.append(_response(statement, msgspec.json.decode(result), totals))
    yield from outwait_writes_in_doubt(call, [one for one in results if isinstance(one, Failure)])
    return encode({"Responses": responses} | totals.response_members())


def _check_items_differ(call: ApiCall, statements: Sequence[Statement | Failure]) -> Steps[None]:
    """Reject a batch in which two statements target the same item.

    Invalid statements are skipped here, because they fail individually later.
    """
    item_keys = []
    for statement in statements:
        try:
            if isinstance(statement, Statement) and not statement.index_name:
                table = yield from call.api.catalog.find(call, statement.table, AccessLevel.READ)
                schema = table.schema
                if statement.item is not None:
                    item_keys.append((table.id, schema.key_in(statement.item)))
                else:
                    item_keys.append((table.id, schema.key_of(statement.key(schema.names))))
        except Failure as failure:
            if failure.status >= 500:
                raise
    if len(set(item_keys)) < len(item_keys):
        raise invalid(DUPLICATES)


def _run_all(
    call: ApiCall,
    entries: Sequence[BatchStatementRequest],
    statements: Sequence[Statement | Failure],
    totals: CapacityTotals,
) -> Steps[list[bytes | Failure]]:
    """Return the response or the failure of each statement's operation."""
    capacity_mode = totals.options.get("return_consumed_capacity")
    translated: list[Part | Failure] = []
    for entry, statement in zip(entries, statements, strict=True):
        try:
            if isinstance(statement, Failure):
                raise statement
            translated.append((yield from _part_of(call, entry, statement, capacity_mode)))
        except Failure as failure:
            translated.append(call.as_in_aws(failure))
    parts = [part for part in translated if isinstance(part, Part)]
    results: list[bytes | Failure] = []
    while len(results) < len(parts):
        results += yield from _run_together(call, _next_parts(call, parts[len(results) :]))
    remaining = iter(results)
    return [next(remaining) if isinstance(part, Part) else part for part in translated]


def _run_together(call: ApiCall, parts: list[Part]) -> Steps[list[bytes | Failure]]:
    """Run parts concurrently, and start those that miss their deadline again while others end.

    The deadline of a client that identifies its retries counts from the start of each statement
    (``store/late_writes.py``). A slow cluster thus completes a batch, as if it ran in sequence.
    """
    results = yield from run_parts(call, parts)
    started = len(parts)
    while call.client.identifies_retries():
        late = [number for number, one in enumerate(results) if isinstance(one, DeadlineMissed)]
        if not 0 < len(late) < started:
            break
        started = len(late)
        repeated = yield from run_parts(call, [parts[number] for number in late])
        for number, result in zip(late, repeated, strict=True):
            results[number] = result
    return results


def _part_of(
    call: ApiCall, entry: BatchStatementRequest, statement: Statement, capacity_mode: str | None
) -> Steps[Part]:
    """Translate a statement to an operation on one item. Raises ``Failure``."""
    table = yield from call.api.catalog.find(call, statement.table, AccessLevel.READ)
    capacity = {"ReturnConsumedCapacity": capacity_mode}
    if statement.kind == "EXISTS":
        raise invalid(NO_CONDITION)
    if statement.kind != "SELECT":
        body = encode_request(item_request_of(entry, statement, table) | capacity)
        # Compatibility with 0.9.0: it derives the put ids from the first translated request, and a
        # retry must get the same ids on a node of either release.
        call.body = body
        return Part(partial(run_translated, WRITES[statement.kind]), body, call.next_put_id())
    if (yield from selected_index(call, statement, table)) is not None:
        raise invalid(BATCH_NEEDS_KEY)
    try:
        key = statement.key(table.schema.names)
    except Failure:
        raise invalid(BATCH_NEEDS_KEY) from None
    get = {"TableName": table.name, "Key": key, "ConsistentRead": entry.consistent_read}
    return Part(partial(run_translated, "GetItem"), encode_request(get | capacity), b"")


def _next_parts(call: ApiCall, parts: list[Part]) -> list[Part]:
    """Return as many parts from the start of the list as may run together.

    Many large writes would delay each other until all timed out, as in BatchWriteItem.
    """
    if call.hooks is not None:
        return parts[:1]  # The emulator must charge each statement before it admits the next one.
    size = 0
    for number, part in enumerate(parts):
        size += len(part.body)
        if number and size > WRITE_CHUNK_BYTES:
            return parts[:number]
    return parts


def _response(
    statement: Statement, answer: dict[str, Any], totals: CapacityTotals
) -> dict[str, Any]:
    """Return the response to a statement whose operation has succeeded, and count its capacity."""
    totals.add(statement.table, answer)
    item = answer.get("Attributes")
    found = answer.get("Item")
    if found is not None and statement.where is not None and statement.where.holds(found):
        item = statement.row(found)
    return {"TableName": statement.table} | ({"Item": item} if item else {})


def _error_response(statement: Statement, cause: Failure) -> dict[str, Any]:
    failure = failure_of(statement, cause)
    table = {"TableName": statement.table} if failure.code in CODES_WITH_TABLE_NAME else {}
    return table | {"Error": failure.summary()}
