"""Accesses DynamoDB tables through the native client, under the name ``dynamodb.NAME``."""

import os
from collections.abc import Iterator
from contextlib import suppress
from functools import partial
from itertools import groupby
from typing import Any

import msgspec

from kvorum.base.retry import retry_transient
from kvorum.client.dynamodb import DynamoRequest, Item, ItemTable, Page, body_of
from kvorum.client.inspection_results import TableDescription, describe_tables
from kvorum.client.ops.control_requests import make_table_request
from kvorum.client.sync_client import Client
from kvorum.client.user_types import encode_limits
from kvorum.errors import BadRequest, QuorumNotMet, Throttled, UnknownTable
from kvorum.model.dynamodb_names import PREFIX, parse_storage_name
from kvorum.model.quorum import Resolution
from kvorum.model.tables import TABLE_NAME
from kvorum.wire.messages import TableAnswer


def new_call_id() -> str:
    """Return a random ID that identifies a write request across retries."""
    return os.urandom(16).hex()


def run_operation(
    client: Client, operation: str, request: dict[str, Any], writes: bool = False
) -> bytes:
    """Run a DynamoDB operation, and return the JSON of its response. Raises ``KvorumError``."""
    command = DynamoRequest(operation, request, new_call_id() if writes else "")
    return body_of(client.runtime.run(command), request.get("TableName", ""))


def find_table(client: Client, name: str, by_storage_name: bool = False) -> ItemTable | None:
    """Return the DynamoDB table for a name that starts with ``dynamodb.``.

    Returns None if a native table has exactly that name. With ``by_storage_name``, the name of the
    storage table that holds the items is also accepted. Raises ``UnknownTable``.
    """
    try:
        native = (
            client.runtime.run(make_table_request(name)).tables
            if TABLE_NAME.fullmatch(name)
            else []
        )
    except UnknownTable:
        native = []
    except QuorumNotMet:
        # Only the voters can rule out a native table, but a DynamoDB table does not need them.
        with suppress(UnknownTable):
            return _describe(client, name.removeprefix(PREFIX))
        raise
    if not native:
        return _describe(client, name.removeprefix(PREFIX))
    parts = parse_storage_name(name)
    if not by_storage_name or parts is None or native[0].resolution != Resolution.ATOMIC:
        return None
    table = _describe(client, parts.table)
    if table.storage != name:
        raise BadRequest(
            f"{name} is internal to the DynamoDB API; use the table name {PREFIX}{table.name}"
        )
    return table


def _describe(client: Client, name: str) -> ItemTable:
    body = run_operation(client, "DescribeKeys", {"TableName": name})
    return msgspec.json.decode(body, type=ItemTable)


def get_item(client: Client, table: ItemTable, key: bytes, sort_key: bytes) -> Item | None:
    """Return an item, or None if there is none with this key."""
    request = {"TableName": table.name, "Key": table.key(key, sort_key)}
    item: Item | None = msgspec.json.decode(run_operation(client, "GetItem", request)).get("Item")
    return item


def _items(client: Client, operation: str, request: dict[str, Any]) -> Iterator[Item]:
    """Yield the items of all pages of a Scan or Query, retrying throttled requests."""
    while True:
        read = partial(run_operation, client, operation, request)
        page = msgspec.json.decode(retry_transient(read, retried=(Throttled,)), type=Page)
        yield from page.items
        if page.last_evaluated_key is None:
            return
        request = request | {"ExclusiveStartKey": page.last_evaluated_key}


def scan(
    client: Client, table: ItemTable, prefix: bytes, keys_only: bool = False
) -> Iterator[Item]:
    """Yield the items whose partition keys start with ``prefix``."""
    for item in _items(client, "Scan", table.scan_request(keys_only)):
        if table.key_bytes(0, item).startswith(prefix):
            yield item


def partition_keys(client: Client, table: ItemTable, prefix: bytes) -> Iterator[bytes]:
    """Yield each partition key once. A Scan returns the items of one key next to each other."""
    keys = (table.key_bytes(0, item) for item in scan(client, table, prefix, keys_only=True))
    return (key for key, _ in groupby(keys))


def query(
    client: Client,
    table: ItemTable,
    key: bytes,
    bounds: tuple[bytes | None, bytes | None],
    reverse: bool,
) -> Iterator[Item]:
    """Yield the items of one partition key within ``bounds``. The upper bound is exclusive."""
    for item in _items(client, "Query", table.query_request(key, *bounds, reverse)):
        if not table.has_sort_key(item, bounds[1]):
            yield item


def item_line(item: Item) -> bytes:
    """Return an item as a line of an export, in the same format as DynamoDB's exports to S3."""
    return msgspec.json.encode({"Item": item}) + b"\n"


def configure(client: Client, table: ItemTable, limits: dict[str, int]) -> TableDescription:
    """Set a DynamoDB table's rate limits, and return the settings of its underlying table."""
    request = {"TableName": table.name, "Limits": encode_limits(limits)}
    body = run_operation(client, "ConfigureStorage", request, writes=bool(limits))
    return describe_tables(msgspec.json.decode(body, type=TableAnswer))[0]
