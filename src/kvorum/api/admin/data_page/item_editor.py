"""Opens, saves and deletes DynamoDB items for the data page.

Items are edited as DynamoDB JSON, in which numbers are strings. An edit is an ``UpdateItem`` of the
changed attributes, so indexes and streams follow it, and all other attributes stay as they are.
"""

import os
from typing import TYPE_CHECKING, Any, Literal

import msgspec

from kvorum.api.admin.data_page import item_browser
from kvorum.api.admin.data_page.data_browser import DeleteWish
from kvorum.api.admin.data_page.element_text import refuse_repeated_names
from kvorum.api.admin.schemas import Request, TableName, check_shown_size, decoded, json_response
from kvorum.api.http.exchange import HttpResponse
from kvorum.client.async_client import AsyncClient
from kvorum.client.dynamodb import DynamoRequest, Item, ItemTable, body_of
from kvorum.errors import BadRequest, Conflict

if TYPE_CHECKING:
    from kvorum.api.admin.handlers import Api


class ItemWish(msgspec.Struct, forbid_unknown_fields=True):
    """The body of ``POST /api/item``: an item before and after an edit, as DynamoDB JSON text."""

    table: TableName
    before: str
    after: str


class ItemChanged(msgspec.Struct, forbid_unknown_fields=True):
    """The result of a successful edit or delete of an item."""

    outcome: Literal["ok"]
    attributes: list[str]  # The attributes that were written or removed.


async def item_text(client: AsyncClient, name: str, key: bytes, sort_key: bytes) -> str | None:
    """Return an item as indented DynamoDB JSON with its key attributes first, if it exists."""
    table = await item_browser.describe(client, name)
    primary_key = table.key(key, sort_key)
    item = await _read(client, table, primary_key)
    if item is None:
        return None
    check_shown_size(len(msgspec.json.encode(item)))
    lines = [
        b"  %b: %b" % (msgspec.json.encode(attribute), msgspec.json.encode(item[attribute]))
        for attribute in (*primary_key, *sorted(item.keys() - primary_key))
    ]
    return (b"{\n%b\n}" % b",\n".join(lines)).decode()


async def change_item(api: "Api", request: Request) -> HttpResponse:
    """Write the attributes that differ, unless another client has changed one of them."""
    body: ItemWish = request.body
    client = await api.cluster.client(request.credentials)
    table = await item_browser.describe(client, body.table)
    update = _update_request(table, _parse(body.before), _parse(body.after))
    conflict = "another client has deleted the item or changed an edited attribute; open it again"
    await _write(client, "UpdateItem", update, conflict)
    return json_response(ItemChanged("ok", list(update["AttributeUpdates"])))


async def delete_item(api: "Api", request: Request) -> HttpResponse:
    """Delete an item, unless it differs from the one that the request's context belongs to."""
    body: DeleteWish = request.body
    client = await api.cluster.client(request.credentials)
    table = await item_browser.describe(client, body.table)
    key = table.key(
        decoded(body.key, body.encoding, "key"), decoded(body.sort_key, body.encoding, "sort_key")
    )
    item = await _read(client, table, key)
    conflict = "another client has changed or deleted the item; read it again"
    if item is None or item_browser.context_of(item) != body.context:
        raise Conflict(conflict)
    expected = {name: {"Value": value} for name, value in item.items()}
    delete = {"TableName": table.name, "Key": key, "Expected": expected}
    await _write(client, "DeleteItem", delete, conflict)
    return json_response(ItemChanged("ok", list(item)))


async def _read(client: AsyncClient, table: ItemTable, key: Item) -> Item | None:
    request = {"TableName": table.name, "Key": key, "ConsistentRead": True}
    body = body_of(await client.runtime.run(DynamoRequest("GetItem", request)), table.name)
    item: Item | None = msgspec.json.decode(body).get("Item")
    return item


async def _write(
    client: AsyncClient, operation: str, request: dict[str, Any], conflict: str
) -> None:
    """Raise ``Conflict`` with the message ``conflict`` if the request's condition fails."""
    answer = await client.runtime.run(DynamoRequest(operation, request, os.urandom(16).hex()))
    response = msgspec.json.decode(answer.body)
    if response.get("__type", "").endswith("ConditionalCheckFailedException"):
        raise Conflict(conflict)
    body_of(answer, request["TableName"])


def _parse(text: str) -> Item:
    try:
        refuse_repeated_names(text.encode())
        return msgspec.json.decode(text, type=Item)
    except (ValueError, RecursionError) as error:
        raise BadRequest(
            f'an item must be DynamoDB JSON, such as {{"state": {{"S": "paid"}}}}: {error}'
        ) from None


def _update_request(table: ItemTable, before: Item, after: Item) -> dict[str, Any]:
    """Return an ``UpdateItem`` without expressions, which would limit the size of the edit."""
    for name, _ in table.keys:
        if name not in before or before[name] != after.get(name):
            raise BadRequest(f"the key attribute {name!r} cannot be changed or removed")
    key = {name: before[name] for name, _ in table.keys}
    changed = [name for name in before | after if before.get(name) != after.get(name)]
    if not changed:
        raise BadRequest("nothing was changed, because the attributes are the same as before")
    return {
        "TableName": table.name,
        "Key": key,
        "AttributeUpdates": {
            name: {"Value": after[name]} if name in after else {"Action": "DELETE"}
            for name in changed
        },
        "Expected": {
            name: {"Value": before[name]} if name in before else {"Exists": False}
            for name in (*key, *changed)
        },
    }
