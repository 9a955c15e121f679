"""Opens and saves DynamoDB items for the data page.

Items are edited as DynamoDB JSON, in which numbers are strings. An edit is an ``UpdateItem`` of the
changed attributes, so indexes and streams follow it, and all other attributes stay as they are.
"""

import os
from typing import TYPE_CHECKING, Any, Literal

import msgspec

from kvorum.api.admin.data_page import item_browser
from kvorum.api.admin.data_page.element_text import refuse_repeated_names
from kvorum.api.admin.schemas import Request, TableName, check_shown_size, json_response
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
    """The result of a successful edit of an item."""

    outcome: Literal["ok"]
    attributes: list[str]  # The attributes that were written or removed.


async def item_text(client: AsyncClient, name: str, key: bytes, sort_key: bytes) -> str:
    """Return an item as indented DynamoDB JSON, with its key attributes first."""
    table = await item_browser.describe(client, name)
    primary_key = table.key(key, sort_key)
    request = {"TableName": table.name, "Key": primary_key, "ConsistentRead": True}
    body = body_of(await client.runtime.run(DynamoRequest("GetItem", request)), table.name)
    check_shown_size(len(body))
    item = msgspec.json.decode(body).get("Item")
    if item is None:
        raise BadRequest("the item does not exist; it may have been deleted in the meantime")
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
    answer = await client.runtime.run(DynamoRequest("UpdateItem", update, os.urandom(16).hex()))
    response = msgspec.json.decode(answer.body)
    if response.get("__type", "").endswith("ConditionalCheckFailedException"):
        raise Conflict(
            "another client has deleted the item or changed an edited attribute; open it again"
        )
    body_of(answer, table.name)
    return json_response(ItemChanged("ok", list(update["AttributeUpdates"])))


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
