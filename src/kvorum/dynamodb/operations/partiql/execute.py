"""Executes PartiQL statements by translating them to the operations on items."""

from base64 import urlsafe_b64decode, urlsafe_b64encode
from collections.abc import Collection
from functools import partial
from hashlib import sha256
from typing import Any, Final

import msgspec

from kvorum.base.thresholds import ITEM_PAGE_BYTES
from kvorum.dynamodb.operations.api_call import ApiCall, Operation
from kvorum.dynamodb.operations.errors import Failure, invalid, invalid_parameter
from kvorum.dynamodb.operations.expressions.parser import OperatorCall as Test
from kvorum.dynamodb.operations.items import query, single_item, transactions
from kvorum.dynamodb.operations.leader_functions import encode, encode_in_order
from kvorum.dynamodb.operations.partiql.key_reads import KeyRead, key_reads
from kvorum.dynamodb.operations.partiql.parser import parse_statement
from kvorum.dynamodb.operations.partiql.translate import Expressions, Statement
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.schema.attribute_values import Item
from kvorum.dynamodb.operations.schema.comparisons import sort_key
from kvorum.dynamodb.operations.schema.key_encoding import KeySchema
from kvorum.dynamodb.operations.schema.request_types import (
    BatchStatementRequest,
    DeleteItem,
    ExecuteStatement,
    ExecuteTransaction,
    PutItem,
    UpdateItem,
)
from kvorum.dynamodb.operations.schema.request_validation import decode
from kvorum.dynamodb.operations.store.catalog import DynamoTable, SecondaryIndex
from kvorum.dynamodb.operations.tables.backfill import index_of
from kvorum.model.users import AccessLevel

# The operations to which statements are translated.
OPERATIONS: Final[dict[str, Operation]] = {
    "DeleteItem": partial(single_item.write_item, kind=DeleteItem),
    "GetItem": single_item.get_item,
    "PutItem": partial(single_item.write_item, kind=PutItem),
    "Query": query.query,
    "Scan": query.scan,
    "TransactGetItems": transactions.transact_get_items,
    "TransactWriteItems": transactions.transact_write_items,
    "UpdateItem": partial(single_item.write_item, kind=UpdateItem),
}
WRITES: Final = {"INSERT": "PutItem", "UPDATE": "UpdateItem", "DELETE": "DeleteItem"}
DUPLICATE: Final = "Duplicate primary key exists in table"
# The member of TransactWriteItem that corresponds to each kind of statement.
TRANSACT_MEMBERS: Final = {
    "INSERT": "Put",
    "UPDATE": "Update",
    "DELETE": "Delete",
    "EXISTS": "ConditionCheck",
}
# Statements longer than this are parsed in a thread, because parsing them would block the event
# loop.
INLINE_STATEMENT_CHARS_MAX: Final = 2000
MULTI_ATTRIBUTE_KEYS: Final = (
    "PartiQL statements cannot be executed on tables with multi-attribute HASH keys or"
    " multi-attribute RANGE keys."
)
WRONG_TOKEN: Final = "Invalid NextToken"
NO_CONDITION: Final = "EXISTS can only be used in transactions"


def execute_statement(call: ApiCall) -> Steps[bytes]:
    """Handle ExecuteStatement."""
    request = yield from call.compute(call.body, lambda: decode(ExecuteStatement, call.body))
    statement = yield from read_statement(call, request)
    if statement.kind == "EXISTS":
        raise invalid(NO_CONDITION)
    table = yield from call.api.catalog.find(
        call, statement.table, AccessLevel.READ, statement.index_name
    )
    if statement.kind == "SELECT":
        return encode((yield from _select(call, request, statement, table)))
    answer = yield from _write(call, request, statement, table, request.return_consumed_capacity)
    response: dict[str, Any] = {"Items": [answer["Attributes"]] if answer.get("Attributes") else []}
    if "ConsumedCapacity" in answer:
        response["ConsumedCapacity"] = answer["ConsumedCapacity"]
    return encode(response)


def read_statement(call: ApiCall, request: BatchStatementRequest) -> Steps[Statement]:
    """Parse the statement of a request. Raises ``Failure`` if it is invalid."""

    def read() -> Statement:
        return parse_statement(request.statement, request.parameters)

    is_long = len(request.statement) > INLINE_STATEMENT_CHARS_MAX
    return (yield from call.in_thread(read) if is_long else call.compute(call.body, read))


def encode_request(request: dict[str, Any]) -> bytes:
    """Encode the request of an operation, without the members that are None or {}."""
    return encode({key: value for key, value in request.items() if value not in (None, {})})


def run_translated(name: str, call: ApiCall) -> Steps[bytes]:
    """Run one of the ``OPERATIONS`` on the call's body, and return its response."""
    operation, hooks = OPERATIONS[name], call.hooks
    return operation(call) if hooks is None else hooks.run_statement(call, name, operation)


def _run_operation(call: ApiCall, name: str, request: dict[str, Any]) -> Steps[bytes]:
    call.body = encode_request(request)
    return run_translated(name, call)


# Writes.


def _write(
    call: ApiCall,
    request: BatchStatementRequest,
    statement: Statement,
    table: DynamoTable,
    capacity: str | None,
) -> Steps[dict[str, Any]]:
    """Run a statement as PutItem, UpdateItem or DeleteItem, and return the response."""
    item_request = item_request_of(request, statement, table)
    item_request["ReturnConsumedCapacity"] = capacity
    try:
        answer: dict[str, Any] = msgspec.json.decode(
            (yield from _run_operation(call, WRITES[statement.kind], item_request))
        )
    except Failure as failure:
        raise failure_of(statement, failure) from None
    return answer


def failure_of(statement: Statement, failure: Failure) -> Failure:
    """Return the error of a statement whose operation has failed."""
    if statement.kind == "INSERT" and failure.name == "ConditionalCheckFailedException":
        return Failure("DuplicateItemException", DUPLICATE, **failure.fields)
    return failure


def item_request_of(
    request: BatchStatementRequest, statement: Statement, table: DynamoTable
) -> dict[str, Any]:
    """Translate a write statement to the request of the equivalent item operation."""
    keys = table.schema.names
    expressions = Expressions()
    condition = absent = Test("attribute_not_exists", ((keys[0],),))
    item_request: dict[str, Any] = {"TableName": table.name}
    if statement.kind == "INSERT":
        item_request["Item"] = statement.item
    else:
        item_request["Key"] = statement.key(keys)
        assert statement.where is not None
        condition = statement.where.root
        if statement.kind == "DELETE":  # Deleting an item that does not exist is not an error.
            condition = Test("OR", (absent, condition))
        elif statement.kind == "UPDATE":
            item_request["UpdateExpression"] = expressions.update(statement.changes)
        item_request["ReturnValues"] = statement.returning
    item_request["ConditionExpression"] = expressions.text(condition)
    item_request["ExpressionAttributeNames"] = expressions.names
    item_request["ExpressionAttributeValues"] = expressions.values
    item_request["ReturnValuesOnConditionCheckFailure"] = (
        request.return_values_on_condition_check_failure
    )
    return item_request


# Reads.


class _PagePosition(msgspec.Struct, array_like=True):
    """The position at which a page starts. It is encoded in NextToken."""

    # A digest of the statement, because a pagination token is valid only for the statement that
    # produced the token.
    statement: bytes
    read: int = 0  # The position in the statement's list of key conditions.
    start: Item | None = None


def _reads_and_position(
    request: ExecuteStatement, statement: Statement, schema: KeySchema
) -> tuple[list[KeyRead] | None, _PagePosition]:
    """Return the Queries of a SELECT (None for a Scan), and where its page starts.

    Raises ``Failure`` for an invalid token.
    """
    digest = sha256(encode_in_order([request.statement, request.parameters])).digest()
    # The two ways to read have different digests, so that a token fits only the way that made it.
    reads = key_reads(statement, schema)
    if reads is None:
        sort_name = schema.ranges[0].name if schema.ranges else None
        partitions = statement.partitions(schema.names[0], sort_name)
        reads, digest = None if partitions is None else [*map(KeyRead, partitions)], digest[:8]
    else:
        digest = digest[8:16]
    position = _PagePosition(digest)
    if request.next_token is not None:
        try:
            token = urlsafe_b64decode(request.next_token)
            position = msgspec.msgpack.decode(token, type=_PagePosition)
        except (ValueError, msgspec.DecodeError):
            raise invalid(WRONG_TOKEN) from None
    if position.statement != digest:
        raise invalid("NextToken does not match request")
    _apply_order(statement, schema, reads)
    if not 0 <= position.read < len(reads or [None]):
        raise invalid(WRONG_TOKEN)  # The table's key schema has changed since the token was issued.
    return reads, position


def selected_index(
    call: ApiCall, statement: Statement, table: DynamoTable
) -> Steps[SecondaryIndex | None]:
    """Return the index that a SELECT names, if any. Raises ``Failure`` if it cannot be read."""
    if not statement.index_name:
        return None
    try:
        index = yield from index_of(call, table, statement.index_name, "Scan")
    except Failure as failure:
        if failure.status >= 500:
            raise
        raise invalid(failure.message.removesuffix(f": {statement.index_name}")) from None
    if len(index.schema.hashes) > 1 or len(index.schema.ranges) > 1:
        raise invalid(MULTI_ATTRIBUTE_KEYS)
    return index


def _check_filter(statement: Statement, index: SecondaryIndex | None) -> None:
    """Reject a filter on attributes that an index lacks, if the statement names partition keys.

    In other statements, the filter treats these attributes as missing.
    """
    if index is None or index.attributes is None:
        return
    missing = [name for name in statement.tested_attributes if name not in index.attributes]
    if missing and statement.partitions(index.schema.names[0], None) is not None:
        raise invalid_parameter(
            f"Secondary index {index.name} does not project one or more filter attributes:"
            f" [{', '.join(missing)}]"
        )


def _select(
    call: ApiCall, request: ExecuteStatement, statement: Statement, table: DynamoTable
) -> Steps[dict[str, Any]]:
    """Return one page of a SELECT. Uses Query if WHERE names partition keys, and Scan otherwise."""
    index = yield from selected_index(call, statement, table)
    _check_filter(statement, index)
    schema = table.schema if index is None else index.schema
    projected = None if index is None else index.attributes
    reads, position = _reads_and_position(request, statement, schema)
    rows: list[msgspec.Raw] = []
    response: dict[str, Any] = {"Items": rows}
    remaining, size = request.limit, 0
    while True:
        page_request: dict[str, Any] = {
            "TableName": table.name,
            "IndexName": statement.index_name or None,
            "Limit": remaining,
            "ConsistentRead": request.consistent_read,
            "ExclusiveStartKey": position.start,
            "ReturnConsumedCapacity": request.return_consumed_capacity,
        }
        expressions = Expressions()
        if projected is not None:
            attribute_names = statement.attributes(projected)
            page_request["ProjectionExpression"] = ", ".join(
                [expressions.text((n,)) for n in attribute_names]
            )
        if reads is not None:
            descending = dict(statement.order).get(schema.names[-1], False)
            page_request["ScanIndexForward"] = not descending
            page_request["KeyConditionExpression"] = expressions.text(
                reads[position.read].condition
            )
        page_request["ExpressionAttributeNames"] = expressions.names
        page_request["ExpressionAttributeValues"] = expressions.values
        raw = yield from _run_operation(call, "Scan" if reads is None else "Query", page_request)
        page = yield from call.compute(raw, partial(_read, raw, statement, projected))
        rows += page.items
        size += len(raw)
        is_single_item = index is None and reads is not None and reads[position.read].is_full_key
        position.start = None if is_single_item else page.last_evaluated_key
        if page.consumed_capacity is not None:
            response["ConsumedCapacity"] = _sum(
                page.consumed_capacity, response.get("ConsumedCapacity")
            )
        if position.start is None:
            position.read += 1
            if reads is None or position.read == len(reads):
                return response
        if remaining is not None:
            remaining -= page.scanned_count
        if position.start is not None or remaining == 0 or ITEM_PAGE_BYTES.is_reached_by(size):
            response["NextToken"] = urlsafe_b64encode(msgspec.msgpack.encode(position)).decode()
            if position.start is not None:
                response["LastEvaluatedKey"] = position.start
            return response


def _sum(one: dict[str, Any], other: dict[str, Any] | None) -> dict[str, Any]:
    """Add up the ConsumedCapacity of two reads of the same table."""
    if other is None:
        return one
    return {
        name: _sum(value, other[name])
        if isinstance(value, dict)
        else value
        if isinstance(value, str)
        else value + other[name]
        for name, value in one.items()
    }


class _Page(msgspec.Struct, rename="pascal"):
    """The response of a Query or Scan."""

    scanned_count: int
    items: list[msgspec.Raw]
    last_evaluated_key: Item | None = None
    consumed_capacity: dict[str, Any] | None = None


def _read(raw: bytes, statement: Statement, projected: Collection[str] | None) -> _Page:
    """Decode a Query or Scan response, and apply the statement's WHERE clause and columns.

    WHERE sees only the ``projected`` attributes, even if a local index has fetched further columns.
    """
    page = msgspec.json.decode(raw, type=_Page)
    raw_items, page.items = page.items, []
    for raw_item in raw_items:
        item: Item = msgspec.json.decode(raw_item)
        tested = item if projected is None else {n: v for n, v in item.items() if n in projected}
        if statement.where is None or statement.where.holds(tested):
            page.items.append(msgspec.Raw(encode(statement.row(item))))
    return page


def _apply_order(statement: Statement, schema: KeySchema, reads: list[KeyRead] | None) -> None:
    """Validate the ORDER BY clause, and sort the reads if it names the partition key."""
    keys = schema.names
    for name, descending in statement.order:
        if reads is None:
            raise invalid(
                "Must have at least one non-optional hash key condition in WHERE clause when using"
                " ORDER BY clause."
            )
        if name not in keys:
            raise invalid(
                f"Variable reference {name} in ORDER BY clause must be part of the primary key"
            )
        if name == keys[0]:
            reads.sort(key=_partition_value, reverse=descending)


def _partition_value(read: KeyRead) -> Any:
    equal = read.condition.operands[0]
    assert isinstance(equal, Test)
    value = equal.operands[1]
    assert isinstance(value, dict)
    return sort_key(value)


# Transactions.


def execute_transaction(call: ApiCall) -> Steps[bytes]:
    """Handle ExecuteTransaction, which reads or writes up to 100 items atomically."""
    request = yield from call.compute(call.body, lambda: decode(ExecuteTransaction, call.body))
    transact_items: list[dict[str, Any]] = []
    statements: list[Statement] = []
    for number, entry in enumerate(request.transact_statements):
        statement = yield from read_statement(call, entry)
        if statement.returning != "NONE":
            raise invalid(
                f"Validation failed in TransactStatements[{number}]: RETURNING clause is not"
                " supported in ExecuteTransaction."
            )
        table = yield from call.api.catalog.find(call, statement.table, AccessLevel.READ)
        if statement.index_name:
            raise invalid(
                f"Validation failed in TransactStatements[{number}]: Reads on indices are not"
                " supported within transactions."
            )
        statements.append(statement)
        if statement.kind == "SELECT":
            get = {"TableName": table.name, "Key": statement.key(table.schema.names)}
            transact_items.append({"Get": get})
        else:
            members = item_request_of(entry, statement, table)
            members.pop("ReturnValues", None)
            part = {name: value for name, value in members.items() if value not in (None, {})}
            transact_items.append({TRANSACT_MEMBERS[statement.kind]: part})
    reads = [statement.kind == "SELECT" for statement in statements]
    if any(reads) and not all(reads):
        raise invalid(
            "ExecuteTransaction API does not support both read and write operations in the same"
            " request."
        )
    members = {
        "TransactItems": transact_items,
        "ReturnConsumedCapacity": request.return_consumed_capacity,
        "ClientRequestToken": None if all(reads) else request.client_request_token,
    }
    operation = "TransactGetItems" if all(reads) else "TransactWriteItems"
    try:
        answer = msgspec.json.decode((yield from _run_operation(call, operation, members)))
    except Failure as failure:
        reasons = failure.fields.get("CancellationReasons", [])
        for statement, reason in zip(statements, reasons, strict=False):
            if statement.kind == "INSERT" and reason["Code"] == "ConditionalCheckFailed":
                reason |= {"Code": "DuplicateItem", "Message": DUPLICATE}
        raise transactions.cancelled(reasons) if reasons else failure from None
    rows: list[dict[str, Any]] = [{} for entry in reads if entry]
    for row, statement, response in zip(
        rows, statements, answer.get("Responses", []), strict=False
    ):
        item = response.get("Item")
        if item and statement.where is not None and statement.where.holds(item):
            row["Item"] = statement.row(item)
    return encode(answer | {"Responses": rows})
