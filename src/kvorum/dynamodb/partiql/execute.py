"""Executes PartiQL statements by translating them to the operations on items."""

from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Sequence
from functools import partial
from hashlib import sha256
from typing import Any, Final

import msgspec

from kvorum.dynamodb.api_call import ApiCall, Operation, Steps
from kvorum.dynamodb.errors import Failure, invalid
from kvorum.dynamodb.expressions.parser import Call as Test
from kvorum.dynamodb.items import operations as items
from kvorum.dynamodb.items import query, transactions
from kvorum.dynamodb.items.batch import DUPLICATES
from kvorum.dynamodb.leader_functions import encode, encode_in_order
from kvorum.dynamodb.partiql.parser import parse_statement
from kvorum.dynamodb.partiql.translate import Expressions, Statement
from kvorum.dynamodb.schema.attribute_values import Item
from kvorum.dynamodb.schema.comparisons import sort_key
from kvorum.dynamodb.schema.key_encoding import KeySchema
from kvorum.dynamodb.schema.request_types import (
    BatchExecuteStatement,
    BatchStatementRequest,
    DeleteItem,
    ExecuteStatement,
    ExecuteTransaction,
    PutItem,
    UpdateItem,
    Write,
)
from kvorum.dynamodb.schema.request_validation import decode
from kvorum.dynamodb.store.catalog import DynamoTable
from kvorum.dynamodb.store.consumed_capacity import CapacityTotals
from kvorum.dynamodb.tables.backfill import index_of
from kvorum.model.users import AccessLevel

WRITES: Final[dict[str, type[Write]]] = {
    "INSERT": PutItem,
    "UPDATE": UpdateItem,
    "DELETE": DeleteItem,
}
DUPLICATE: Final = "Duplicate primary key exists in table"
# The member of TransactWriteItem that corresponds to each kind of statement.
PARTS: Final = {"INSERT": "Put", "UPDATE": "Update", "DELETE": "Delete", "EXISTS": "ConditionCheck"}
# The error codes for which a batch response includes the table name.
NAMING_TABLES: Final = ("ConditionalCheckFailed", "DuplicateItem")
# Statements with more characters are parsed in a thread, because they would block the event loop.
READ_AT_ONCE: Final = 2000
WRONG_TOKEN: Final = "Invalid NextToken"
NO_CONDITION: Final = "EXISTS can only be used in transactions"


def execute_statement(call: ApiCall) -> Steps[bytes]:
    """Handle ExecuteStatement."""
    request = yield from call.compute(call.body, lambda: decode(ExecuteStatement, call.body))
    statement = yield from _read_statement(call, request)
    if statement.kind == "EXISTS":
        raise invalid(NO_CONDITION)
    table = yield from call.api.catalog.find(
        call, statement.table, AccessLevel.READ, statement.index_name
    )
    if statement.kind == "SELECT":
        return encode((yield from _select(call, request, statement, table)))
    answer = yield from _write(call, request, statement, table, request.return_consumed_capacity)
    told: dict[str, Any] = {"Items": [answer["Attributes"]] if answer.get("Attributes") else []}
    if "ConsumedCapacity" in answer:
        told["ConsumedCapacity"] = answer["ConsumedCapacity"]
    return encode(told)


def _read_statement(call: ApiCall, request: BatchStatementRequest) -> Steps[Statement]:
    """Parse the statement of a request. Raises ``Failure`` if it is invalid."""

    def read() -> Statement:
        return parse_statement(request.statement, request.parameters)

    is_long = len(request.statement) > READ_AT_ONCE
    return (yield from call.in_thread(read) if is_long else call.compute(call.body, read))


def _ask(call: ApiCall, operation: Operation, request: dict[str, Any]) -> Steps[bytes]:
    """Run another API operation and return its response. Members that are None or
    {} are omitted.
    """
    call.body = encode({name: each for name, each in request.items() if each not in (None, {})})
    return (yield from operation(call))


# Writes.


def _write(
    call: ApiCall,
    request: BatchStatementRequest,
    statement: Statement,
    table: DynamoTable,
    capacity: str | None,
) -> Steps[dict[str, Any]]:
    """Run a statement as PutItem, UpdateItem or DeleteItem, and return the response."""
    told = _asked(request, statement, table)
    told["ReturnConsumedCapacity"] = capacity
    try:
        answer: dict[str, Any] = msgspec.json.decode(
            (yield from _ask(call, partial(items.write_item, kind=WRITES[statement.kind]), told))
        )
    except Failure as failure:
        if statement.kind != "INSERT" or failure.name != "ConditionalCheckFailedException":
            raise
        raise Failure("DuplicateItemException", DUPLICATE, **failure.fields) from None
    return answer


def _asked(
    request: BatchStatementRequest, statement: Statement, table: DynamoTable
) -> dict[str, Any]:
    """Translate a write statement to the request of the equivalent item operation."""
    keys = table.schema.names
    expressions = Expressions()
    condition = absent = Test("attribute_not_exists", ((keys[0],),))
    told: dict[str, Any] = {"TableName": table.name}
    if statement.kind == "INSERT":
        told["Item"] = statement.item
    else:
        told["Key"] = statement.key(keys)
        assert statement.where is not None
        condition = statement.where.root
        if statement.kind == "DELETE":  # Deleting an item that does not exist is not an error.
            condition = Test("OR", (absent, condition))
        elif statement.kind == "UPDATE":
            told["UpdateExpression"] = expressions.update(statement.changes)
        told["ReturnValues"] = statement.returning
    told["ConditionExpression"] = expressions.text(condition)
    told["ExpressionAttributeNames"] = expressions.names
    told["ExpressionAttributeValues"] = expressions.values
    told["ReturnValuesOnConditionCheckFailure"] = request.return_values_on_condition_check_failure
    return told


# Reads.


class _Place(msgspec.Struct, array_like=True):
    """The position at which a page starts. It is encoded in NextToken."""

    # A digest of the statement, because a token is valid only for the statement that produced it.
    statement: bytes
    partition: int = 0
    start: Item | None = None


def _place_of(request: ExecuteStatement) -> _Place:
    """Return the position at which a page starts. Raises ``Failure`` for an invalid token."""
    said = encode_in_order([request.statement, request.parameters])
    first = _Place(sha256(said).digest()[:8])
    if request.next_token is None:
        return first
    try:
        place = msgspec.msgpack.decode(urlsafe_b64decode(request.next_token), type=_Place)
    except (ValueError, msgspec.DecodeError):
        raise invalid(WRONG_TOKEN) from None
    if place.statement != first.statement:
        raise invalid("NextToken does not match request")
    return place


def _select(
    call: ApiCall, request: ExecuteStatement, statement: Statement, table: DynamoTable
) -> Steps[dict[str, Any]]:
    """Return one page of a SELECT. Uses Query if WHERE names partition keys, and Scan otherwise."""
    place = _place_of(request)
    index = None
    if statement.index_name:
        try:
            index = yield from index_of(call, table, statement.index_name)
        except Failure as failure:
            if failure.status >= 500:
                raise
            raise invalid(failure.message.removesuffix(f": {statement.index_name}")) from None
    schema = table.schema if index is None else index.schema
    partitions = _partitions(statement, schema)
    if not 0 <= place.partition < len(partitions or [None]):
        raise invalid(WRONG_TOKEN)  # The table's key schema has changed since the token was issued.
    rows: list[msgspec.Raw] = []
    told: dict[str, Any] = {"Items": rows}
    left, size = request.limit, 0
    while True:
        asked: dict[str, Any] = {
            "TableName": table.name,
            "IndexName": statement.index_name or None,
            "Limit": left,
            "ConsistentRead": request.consistent_read,
            "ExclusiveStartKey": place.start,
            "ReturnConsumedCapacity": request.return_consumed_capacity,
        }
        expressions = Expressions()
        if index is not None and index.attributes is not None:
            wanted = statement.attributes(index.attributes)
            asked["ProjectionExpression"] = ", ".join([expressions.text((n,)) for n in wanted])
        if partitions is not None:
            descending = dict(statement.order).get(schema.names[-1], False)
            asked["ScanIndexForward"] = not descending
            asked["KeyConditionExpression"] = expressions.text(partitions[place.partition])
        asked["ExpressionAttributeNames"] = expressions.names
        asked["ExpressionAttributeValues"] = expressions.values
        raw = yield from _ask(call, query.scan if partitions is None else query.query, asked)
        page = yield from call.compute(raw, partial(_read, raw, statement))
        rows += page.items
        size += len(raw)
        place.start = page.last_evaluated_key
        if page.consumed_capacity is not None:
            told["ConsumedCapacity"] = _sum(page.consumed_capacity, told.get("ConsumedCapacity"))
        if place.start is None:
            place.partition += 1
            if partitions is None or place.partition == len(partitions):
                return told
        if left is not None:
            left -= page.scanned_count
        if place.start is not None or left == 0 or size >= query.PAGE_BYTES_MAX:
            told["NextToken"] = urlsafe_b64encode(msgspec.msgpack.encode(place)).decode()
            if place.start is not None:
                told["LastEvaluatedKey"] = place.start
            return told


def _sum(one: dict[str, Any], other: dict[str, Any] | None) -> dict[str, Any]:
    """Add up the ConsumedCapacity of two reads of the same table."""
    if other is None:
        return one
    return {
        name: _sum(each, other[name])
        if isinstance(each, dict)
        else each
        if isinstance(each, str)
        else each + other[name]
        for name, each in one.items()
    }


class _Page(msgspec.Struct, rename="pascal"):
    """The response of a Query or Scan."""

    scanned_count: int
    items: list[msgspec.Raw]
    last_evaluated_key: Item | None = None
    consumed_capacity: dict[str, Any] | None = None


def _read(raw: bytes, statement: Statement) -> _Page:
    """Decode a Query or Scan response, and apply the statement's WHERE clause and columns."""
    page = msgspec.json.decode(raw, type=_Page)
    found, page.items = page.items, []
    for each in found:
        item: Item = msgspec.json.decode(each)
        if statement.where is None or statement.where.holds(item):
            page.items.append(msgspec.Raw(encode(statement.row(item))))
    return page


def _partitions(statement: Statement, schema: KeySchema) -> list[Test] | None:
    """Return one key condition per partition key, in reading order, or None if a Scan is needed."""
    keys = [*schema.names, None]
    partitions = None
    if len(schema.hashes) == 1:
        partitions = statement.partitions(str(keys[0]), keys[1])
    for name, descending in statement.order:
        if partitions is None:
            raise invalid(
                "Must have at least one non-optional hash key condition in WHERE clause when using"
                " ORDER BY clause."
            )
        if name not in keys:
            raise invalid(
                f"Variable reference {name} in ORDER BY clause must be part of the primary key"
            )
        if name == keys[0]:
            partitions.sort(key=_partition_value, reverse=descending)
    return partitions


def _partition_value(condition: Test) -> Any:
    equal = condition.operands[0]
    assert isinstance(equal, Test)
    value = equal.operands[1]
    assert isinstance(value, dict)
    return sort_key(value)


# Batches.


def batch_execute_statement(call: ApiCall) -> Steps[bytes]:
    """Handle BatchExecuteStatement. Each statement reads or writes one item, and may fail alone."""
    request = yield from call.compute(call.body, lambda: decode(BatchExecuteStatement, call.body))
    statements: list[Statement | Failure] = []
    for each in request.statements:
        try:
            statements.append((yield from _read_statement(call, each)))
        except Failure as failure:
            statements.append(failure)
    kinds = {each.kind == "SELECT" for each in statements if isinstance(each, Statement)}
    if len(kinds) > 1:
        raise invalid("Read and write requests together in the same batch is not supported.")
    yield from _check_items_differ(call, statements)
    tables = [each.table for each in statements if isinstance(each, Statement)]
    totals = CapacityTotals(tables, request.return_consumed_capacity, None)
    responses = []
    for each, statement in zip(request.statements, statements, strict=True):
        told: dict[str, Any] = {}
        try:
            if isinstance(statement, Failure):
                raise statement
            told["TableName"] = statement.table
            item = yield from _single(call, each, statement, totals)
            if item:
                told["Item"] = item
        except Failure as failure:
            if failure.code not in NAMING_TABLES:
                told.clear()
            told["Error"] = {"Code": failure.code, "Message": failure.message, **failure.fields}
        responses.append(told)
    return encode({"Responses": responses} | totals.response_members())


def _check_items_differ(call: ApiCall, statements: Sequence[Statement | Failure]) -> Steps[None]:
    """Reject a batch in which two statements target the same item.

    Invalid statements are skipped here, because they fail individually later.
    """
    places = []
    for statement in statements:
        try:
            if isinstance(statement, Statement):
                table = yield from call.api.catalog.find(call, statement.table, AccessLevel.READ)
                schema = table.schema
                if statement.item is not None:
                    places.append((table.id, schema.key_in(statement.item)))
                else:
                    places.append((table.id, schema.key_of(statement.key(schema.names))))
        except Failure as failure:
            if failure.status >= 500:
                raise
    if len(set(places)) < len(places):
        raise invalid(DUPLICATES)


def _single(
    call: ApiCall, request: BatchStatementRequest, statement: Statement, totals: CapacityTotals
) -> Steps[Item | None]:
    """Run one statement of a batch, and return the item that it reads or returns."""
    wanted = totals.options.get("return_consumed_capacity")
    table = yield from call.api.catalog.find(call, statement.table, AccessLevel.READ)
    if statement.kind == "EXISTS":
        raise invalid(NO_CONDITION)
    if statement.kind != "SELECT":
        answer = yield from _write(call, request, statement, table, wanted)
        totals.add(table.name, answer)
        return answer.get("Attributes")
    try:
        key = statement.key(table.schema.names)
    except Failure:
        raise invalid(
            "Select statements within BatchExecuteStatement must specify the primary key in the"
            " where clause."
        ) from None
    asked = {
        "TableName": table.name,
        "Key": key,
        "ConsistentRead": request.consistent_read,
        "ReturnConsumedCapacity": wanted,
    }
    found = msgspec.json.decode((yield from _ask(call, items.get_item, asked)))
    totals.add(table.name, found)
    item: Item | None = found.get("Item")
    if item is None or statement.where is None or not statement.where.holds(item):
        return None
    return statement.row(item)


# Transactions.


def execute_transaction(call: ApiCall) -> Steps[bytes]:
    """Handle ExecuteTransaction, which reads or writes up to 100 items atomically."""
    request = yield from call.compute(call.body, lambda: decode(ExecuteTransaction, call.body))
    asked: list[dict[str, Any]] = []
    statements: list[Statement] = []
    for number, each in enumerate(request.transact_statements):
        statement = yield from _read_statement(call, each)
        if statement.returning != "NONE":
            raise invalid(
                f"Validation failed in TransactStatements[{number}]: RETURNING clause is not"
                " supported in ExecuteTransaction."
            )
        table = yield from call.api.catalog.find(call, statement.table, AccessLevel.READ)
        statements.append(statement)
        if statement.kind == "SELECT":
            get = {"TableName": table.name, "Key": statement.key(table.schema.names)}
            asked.append({"Get": get})
        else:
            told = _asked(each, statement, table)
            told.pop("ReturnValues", None)
            part = {name: value for name, value in told.items() if value not in (None, {})}
            asked.append({PARTS[statement.kind]: part})
    reads = [statement.kind == "SELECT" for statement in statements]
    if any(reads) and not all(reads):
        raise invalid(
            "ExecuteTransaction API does not support both read and write operations in the same"
            " request."
        )
    told = {
        "TransactItems": asked,
        "ReturnConsumedCapacity": request.return_consumed_capacity,
        "ClientRequestToken": None if all(reads) else request.client_request_token,
    }
    operation = transactions.transact_get_items if all(reads) else transactions.transact_write_items
    try:
        answer = msgspec.json.decode((yield from _ask(call, operation, told)))
    except Failure as failure:
        reasons = failure.fields.get("CancellationReasons", [])
        for statement, reason in zip(statements, reasons, strict=False):
            if statement.kind == "INSERT" and reason["Code"] == "ConditionalCheckFailed":
                reason |= {"Code": "DuplicateItem", "Message": DUPLICATE}
        raise transactions.cancelled(reasons) if reasons else failure from None
    rows: list[dict[str, Any]] = [{} for each in reads if each]
    for row, statement, found in zip(rows, statements, answer.get("Responses", []), strict=False):
        item = found.get("Item")
        if item and statement.where is not None and statement.where.holds(item):
            row["Item"] = statement.row(item)
    return encode(answer | {"Responses": rows})
