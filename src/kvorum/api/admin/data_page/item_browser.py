"""Reads DynamoDB tables for the data page. ``item_editor.py`` changes their items."""

from dataclasses import replace
from hashlib import blake2b
from itertools import groupby
from typing import Any, Final

import msgspec

from kvorum.client.async_client import AsyncClient
from kvorum.client.dynamodb import DynamoRequest, Item, ItemTable, Page, body_of
from kvorum.client.inspection_results import TableDescription
from kvorum.errors import BadRequest
from kvorum.model.dynamodb_names import PREFIX, parse_storage_name

ITEMS_SCANNED: Final = 1000  # The number of items that are scanned for one page of keys.


async def _run(client: AsyncClient, operation: str, request: dict[str, Any]) -> bytes:
    answer = await client.runtime.run(DynamoRequest(operation, request))
    return body_of(answer, request.get("TableName", ""))


def under_own_names(tables: list[TableDescription]) -> list[TableDescription]:
    """Return the DynamoDB tables among ``tables``, under names such as ``dynamodb.carts``."""
    native_names = {table.name for table in tables}
    renamed: dict[str, TableDescription] = {}
    for table in tables:
        parts = parse_storage_name(table.name) if table.resolution == "atomic" else None
        if parts is not None and not parts.is_index and PREFIX + parts.table not in native_names:
            renamed[parts.table] = replace(table, name=PREFIX + parts.table)
    return list(renamed.values())


async def describe(client: AsyncClient, name: str) -> ItemTable:
    """Return the DynamoDB table for a name such as ``dynamodb.carts``. Raises ``UnknownTable``."""
    body = await _run(client, "DescribeKeys", {"TableName": name.removeprefix(PREFIX)})
    return msgspec.json.decode(body, type=ItemTable)


def context_of(item: Item) -> str:
    """Return a digest of an item, by which a delete recognizes the item that the user saw."""
    return blake2b(msgspec.json.encode(item, order="sorted"), digest_size=16).hexdigest()


async def count_keys(
    client: AsyncClient, table: ItemTable, prefix: bytes, cursor: bytes
) -> tuple[dict[bytes, int], bytes]:
    """Return the next page of partition keys with their item counts, and a cursor."""
    request = table.scan_request(keys_only=True) | {"Limit": ITEMS_SCANNED}
    if cursor:
        try:
            request["ExclusiveStartKey"] = msgspec.json.decode(cursor, type=Item)
        except (msgspec.DecodeError, UnicodeDecodeError):
            raise BadRequest("`after` must be a cursor from an earlier response") from None
    page = msgspec.json.decode(await _run(client, "Scan", request), type=Page)
    keys = groupby(table.key_bytes(0, item) for item in page.items)
    counts = {key: len(list(items)) for key, items in keys if key.startswith(prefix)}
    last = page.last_evaluated_key
    return counts, b"" if last is None else msgspec.json.encode(last)


async def read_items(
    client: AsyncClient,
    table: ItemTable,
    key: bytes,
    bounds: tuple[bytes | None, bytes | None],
    reverse: bool,
    limit: int,
) -> list[Item]:
    """Return up to ``limit`` items of a partition key, within a range of sort keys.

    The range includes its start and excludes its end.
    """
    start, end = bounds
    after = None
    if start and start.endswith(b"\0") and table.keys[-1][1] == "N":
        # To continue after a sort key, the admin page sends that key with a zero byte appended.
        # Remove the byte to get the real key.
        start = after = start[:-1]
    request = table.query_request(key, start, end, reverse) | {"Limit": limit + 2}
    # Operators edit and delete what the page shows, so it must not show an outdated item.
    request["ConsistentRead"] = True
    items: list[Item] = []
    while len(items) < limit:
        page = msgspec.json.decode(await _run(client, "Query", request), type=Page)
        items += [
            item
            for item in page.items
            if not table.has_sort_key(item, end) and not table.has_sort_key(item, after)
        ]
        if page.last_evaluated_key is None:
            break
        request["ExclusiveStartKey"] = page.last_evaluated_key
    return items[:limit]
