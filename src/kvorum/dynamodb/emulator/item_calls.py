"""Describes a call on items in one form for all operations: the tables and keys that it uses."""

import re
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Final, NamedTuple

import msgspec

from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.errors import Failure, invalid
from kvorum.dynamodb.operations.items import batch
from kvorum.dynamodb.operations.leader_functions import json_of
from kvorum.dynamodb.operations.partiql.parser import parse_statement
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.schema import request_types
from kvorum.dynamodb.operations.schema.attribute_values import Item, checked_item
from kvorum.dynamodb.operations.schema.request_types import BatchStatementRequest
from kvorum.dynamodb.operations.schema.request_validation import decode
from kvorum.dynamodb.operations.store.catalog import DynamoTable
from kvorum.dynamodb.operations.store.commit_records import resolve_locks
from kvorum.dynamodb.operations.store.index_maintenance import StorageKey
from kvorum.dynamodb.operations.streams.records import value_in
from kvorum.features.atomic.mutations import expires_by
from kvorum.model.records.stored_record import record_of
from kvorum.model.users import AccessLevel

SINGLE_WRITES: Final = ("PutItem", "UpdateItem", "DeleteItem")
WRITES: Final = (*SINGLE_WRITES, "BatchWriteItem", "TransactWriteItems")
PAGES: Final = ("Query", "Scan")
BATCHES: Final = ("BatchGetItem", "BatchWriteItem")
TRANSACTIONS: Final = ("TransactGetItems", "TransactWriteItems")
ITEM_OPERATIONS: Final = ("GetItem", *SINGLE_WRITES, *PAGES, *BATCHES, *TRANSACTIONS)
STATEMENTS: Final = ("ExecuteStatement", "BatchExecuteStatement", "ExecuteTransaction")
NO_KEY: Final = (b"", b"")

Document = dict[str, Any]
# The members that contain the name or the ARN of a table, or the ARN of its stream or backup.
NAMING_MEMBERS: Final = (
    "TableName", "TargetTableName", "ResourceArn", "StreamArn", "ShardIterator", "BackupArn",
)  # fmt: skip
_TABLE_IN_ARN: Final = re.compile(r"arn:[^/]*:table/([^/]+)")


class Part(NamedTuple):
    """One item that a call reads or writes, or the table of a Query or Scan."""

    table: DynamoTable
    key: StorageKey  # ``NO_KEY`` for a Query or Scan.
    table_name: str  # As it is in the request, which may be an ARN.
    item: Item  # The item to put, or else the key.
    # The member of the request that describes the part. The keys of a BatchGetItem share theirs.
    member: Any


@dataclass(slots=True)
class ItemCall:
    """A call of one of the ``ITEM_OPERATIONS``."""

    name: str
    request: Any  # Of the type in ``request_types`` that has the operation's name.
    parts: list[Part]

    @property
    def is_write(self) -> bool:
        return self.name in WRITES

    @property
    def depends_on_items(self) -> bool:
        """Whether the result depends on the stored items, unlike that of a plain put or delete."""
        if self.name in ("PutItem", "DeleteItem"):
            return bool(self.request.condition_expression or self.request.expected)
        return self.name != "BatchWriteItem"

    @property
    def index_name(self) -> str:
        return (self.name in PAGES and self.request.index_name) or ""

    @property
    def subject(self) -> str:
        """The operation and its tables, with which an explanation begins."""
        tables = dict.fromkeys(part.table.name for part in self.parts)
        return f"{self.name} on {', '.join(tables)}"


def read_call(call: ApiCall, name: str) -> Steps[ItemCall | None]:
    """Describe a call, or return None if it is invalid, which its operation will report.

    A batch is validated completely, because its operation may receive only a part of it.
    """
    try:
        request: Any
        if name == "BatchWriteItem":
            request = batch.checked_writes(call.body)
        elif name == "BatchGetItem":
            request, _ = batch.checked_gets(call.body)
        else:
            request = decode(getattr(request_types, name), call.body)
        parts = []
        for table_name, item, member in _members(name, request):
            table = yield from call.api.catalog.find(call, table_name, AccessLevel.READ)
            if name == "BatchWriteItem":
                key = batch.item_write(table, member, {}).storage_key
            elif name == "BatchGetItem":
                key = table.schema.key_of(item)
            else:
                key = NO_KEY if name in PAGES else storage_key(table, item)
            parts.append(Part(table, key, table_name, item, member))
    except Failure as failure:
        if failure.status >= 500:
            raise
        return None
    has_duplicates = len({(part.table.id, part.key) for part in parts}) < len(parts)
    return None if has_duplicates else ItemCall(name, request, parts)


def _members(name: str, request: Any) -> Iterator[tuple[str, Item, Any]]:
    """Yield the table name, the item or key, and the member of each part of a request."""
    if name == "BatchGetItem":
        for table_name, reads in request.request_items.items():
            yield from ((table_name, key, reads) for key in reads.keys)
    elif name == "BatchWriteItem":
        for table_name, writes in request.request_items.items():
            for write in writes:
                yield table_name, _item_in(write.put_request or write.delete_request), write
    elif name in TRANSACTIONS:
        for entry in request.transact_items:
            member = next(
                filter(None, (getattr(entry, one) for one in entry.__struct_fields__)), None
            )
            if member is None:
                raise invalid("A part of the transaction is empty")
            yield member.table_name, _item_in(member), member
    else:
        yield request.table_name, {} if name in PAGES else _item_in(request), request


def _item_in(member: Any) -> Item:
    item: Item = member.item if hasattr(member, "item") else member.key
    return item


def storage_key(table: DynamoTable, item: Item) -> StorageKey:
    """Return the storage key of an item from a request. Raises ``Failure`` if it has none."""
    key = {name: item[name] for name in table.schema.names if name in item}
    return table.schema.key_of(checked_item(key))


def current_items(call: ApiCall, parts: list[Part]) -> Steps[list[bytes | None]]:
    """Return the JSON of each part's item, or None if it does not exist.

    The only node has every acknowledged write in its store. Reading it there is much cheaper than a
    request, which would double the cost of each write in strict mode.
    """
    node = call.node
    values: list[bytes | None] = []
    for part in parts:
        stored = node.records.get(node.requests.locator.engine_key(part.table.id, *part.key))
        if not stored or expires_by(record_of(stored), node.peer_clocks.wall):
            values.append(None)
        else:
            values.append(value_in(stored))
    return [value and json_of(value) for value in (yield from resolve_locks(call, values))]


def tables_in(body: bytes) -> list[str]:
    """Return the table of each part of a request. The list is empty if the request is malformed."""
    try:
        names = list(_names(msgspec.json.decode(body)))
        return [match[1] if (match := _TABLE_IN_ARN.match(name)) else name for name in names]
    except (msgspec.DecodeError, ValueError, RecursionError, TypeError, AttributeError, Failure):
        return []  # The operation reports the error.


def _names(request: dict[str, Any]) -> Iterator[str]:
    yield from [request[member] for member in NAMING_MEMBERS if request.get(member)][:1]
    yield from request.get("RequestItems") or ()
    for entry in request.get("TransactItems") or ():
        yield from [member.get("TableName") for member in entry.values() if member][:1]
    for entry in (request, *(request.get("Statements") or request.get("TransactStatements") or ())):
        if "Statement" in entry:
            statement = decode(BatchStatementRequest, msgspec.json.encode(entry))
            yield parse_statement(statement.statement, statement.parameters).table
