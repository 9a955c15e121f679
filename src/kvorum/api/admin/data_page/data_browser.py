"""Request handlers for the data browser: list keys and records, and delete them.

Keys are returned in pages, with a cursor for the next page. Long values are truncated, because the
browser is meant for inspecting data and not for downloading it.
"""

from collections import Counter
from typing import TYPE_CHECKING, Annotated, Final

import msgspec

from kvorum.api.admin.data_page import item_browser
from kvorum.api.admin.data_page.item_attributes import Attribute, attributes_of
from kvorum.api.admin.schemas import Encoding, Key, Request, TableName, decoded, json_response
from kvorum.api.http.exchange import HttpResponse
from kvorum.api.http.query_string import int_parameter
from kvorum.api.openapi_schemas import Bytes, bytes_document, documented
from kvorum.base.text_encoding import cut_text, from_base64url, to_base64url
from kvorum.client.api.crdt_types import document_of
from kvorum.client.arguments import table_name
from kvorum.client.dynamodb import Item, ItemTable
from kvorum.client.listing import Record, make_keys_request
from kvorum.client.ops.requests import make_delete
from kvorum.client.results import oldest_first
from kvorum.errors import BadRequest, QuorumNotMet
from kvorum.model.dynamodb_names import is_storage_name
from kvorum.model.quorum import Resolution
from kvorum.model.tables import DEFAULT_TABLE
from kvorum.status.json_views import (
    context_from_text,
    context_text,
    instant_text,
    stored_document,
    written_text,
)
from kvorum.wire.client_frames import READ_FIRST

if TYPE_CHECKING:
    from kvorum.api.admin.handlers import Api

RECORDS_DEFAULT: Final = 50
RECORDS_MAX: Final = 200
VALUE_SHOWN_BYTES: Final = 4096


class ListedKey(msgspec.Struct, forbid_unknown_fields=True):
    """A partition key, and the number of its records that this page of the listing covers."""

    key: Bytes
    records: int


class Keys(msgspec.Struct, forbid_unknown_fields=True):
    """One page of a table's keys."""

    keys: list[ListedKey]
    after: str | None  # The cursor for the next page, or None on the last page.


class BrowsedValue(msgspec.Struct, forbid_unknown_fields=True):
    """A value, truncated if it is long."""

    value: Bytes
    bytes: int  # The size of the complete value.
    content_type: str
    written_at: str
    expires_at: str


class BrowsedRecord(msgspec.Struct, forbid_unknown_fields=True):
    """One record of a key."""

    sort_key: Bytes
    context: str
    values: list[BrowsedValue]
    # True for a set, map or counter, which is shown as one value and edited by element.
    merges: bool
    # True for records of a DynamoDB table, which cannot be written or deleted as plain values.
    read_only: bool = False
    # The attributes of a DynamoDB item, with the key attributes first.
    attributes: list[Attribute] = []
    # The number of the item's attributes that were omitted from ``attributes``.
    attributes_left_out: int = 0


class Records(msgspec.Struct, forbid_unknown_fields=True):
    """One page of the records of a partition key."""

    records: list[BrowsedRecord]
    more: bool


class DeleteWish(msgspec.Struct, forbid_unknown_fields=True):
    """The body of a delete: a key, and the context of the versions or the item to delete."""

    table: TableName
    key: Key
    context: Annotated[str, documented(minLength=1)]
    sort_key: str = ""
    encoding: Encoding = "text"
    # In a last-write-wins table, fail with ``conflict`` if the key has changed since the context.
    if_unchanged: bool = False


def condition_flags(api: "Api", table: str, if_unchanged: bool) -> int:
    """Return the flags that keep a write with a context from replacing a later write.

    Only a last-write-wins table needs any. Other tables keep the later write, or always check.
    """
    return READ_FIRST if if_unchanged and api.resolution_of(table) is Resolution.LWW else 0


async def show_keys(api: "Api", request: Request) -> HttpResponse:
    """Return one page of a table's partition keys with their record counts."""
    query = request.query
    prefix = decoded(query.get("prefix", ""), query.get("encoding", "text"), "prefix")
    start = _decode_cursor(query["after"]) if query.get("after") else b""
    client = await api.cluster.client(request.credentials)
    name = query.get("table", DEFAULT_TABLE)
    if api.means_dynamodb_table(name):
        items = await item_browser.describe(client, name)
        counts, cursor = await item_browser.count_keys(client, items, prefix, start)
    else:
        answer = await client.runtime.run(make_keys_request(name, prefix, start))
        if answer.text and not answer.keys:
            raise QuorumNotMet(answer.text)
        counts, cursor = Counter(key for key, _ in answer.keys), answer.start
    keys = [ListedKey(bytes_document(key), count) for key, count in counts.items()]
    after = to_base64url(cursor).decode() if cursor else None
    return json_response(Keys(keys, after))


async def show_records(api: "Api", request: Request) -> HttpResponse:
    """Return one page of a partition key's records, ordered by sort key."""
    query = request.query
    encoding = query.get("encoding", "text")
    limit = int_parameter("limit", query, 1, RECORDS_MAX, RECORDS_DEFAULT)
    reverse = int_parameter("reverse", query, 0, 1, 0)
    client = await api.cluster.client(request.credentials)
    start, end = (
        decoded(query[bound], encoding, bound) if query.get(bound) else None
        for bound in ("start", "end")
    )
    name, key = query.get("table", DEFAULT_TABLE), decoded(query["key"], encoding, "key")
    if api.means_dynamodb_table(name):
        table = await item_browser.describe(client, name)
        items = await item_browser.read_items(
            client, table, key, (start, end), reverse == 1, limit + 1
        )
        documents = [_item_document(table, item) for item in items]
    else:
        records = client.table(name).range(
            key,
            start=start,
            end=end,
            reverse=reverse == 1,
            limit=limit + 1,
            sloppy=api.sloppy_for(name),
        )
        resolution = api.resolution_of(name)
        read_only = resolution == Resolution.ATOMIC and is_storage_name(name)
        documents = [_record_document(record, resolution, read_only) async for record in records]
    return json_response(Records(documents[:limit], len(documents) > limit))


async def delete(api: "Api", request: Request) -> HttpResponse:
    """Delete the versions of a key that the browser has read, or reset a counter."""
    body: DeleteWish = request.body
    client = await api.cluster.client(request.credentials)
    context = context_from_text(body.context)
    write = make_delete(
        table_name(body.table),
        decoded(body.key, body.encoding, "key"),
        None if api.resolution_of(body.table) is Resolution.COUNTER else context,
        decoded(body.sort_key, body.encoding, "sort_key"),
    )
    write.flags |= condition_flags(api, body.table, body.if_unchanged)
    stored = await client.runtime.run(write)
    return json_response(stored_document(body.key, stored, client.topology))


def _decode_cursor(after: str) -> bytes:
    try:
        return from_base64url(after.encode())
    except ValueError:
        raise BadRequest("`after` must be a cursor from an earlier response") from None


def _item_document(table: ItemTable, item: Item) -> BrowsedRecord:
    json = msgspec.json.encode(item)
    shown = bytes_document(cut_text(json, VALUE_SHOWN_BYTES))
    value = BrowsedValue(shown, len(json), "application/json", written_at="", expires_at="")
    sort_key = bytes_document(table.key_bytes(1, item))
    attributes = attributes_of(item, [name for name, _ in table.keys])
    return BrowsedRecord(
        sort_key,
        item_browser.context_of(item),
        [value],
        merges=False,
        read_only=True,
        attributes=attributes,
        attributes_left_out=len(item) - len(attributes),
    )


def _record_document(
    record: Record[bytes], resolution: Resolution, read_only: bool
) -> BrowsedRecord:
    found = record.found
    versions = [
        (version, version.value) for version in oldest_first(found) if version.value is not None
    ]
    merges = resolution >= Resolution.SET
    if versions and resolution in (Resolution.SET, Resolution.MAP):
        versions = [(versions[-1][0], msgspec.json.encode(document_of(found)))]
    return BrowsedRecord(
        bytes_document(record.sort_key),
        context_text(found.context),
        [
            BrowsedValue(
                value=bytes_document(cut_text(value, VALUE_SHOWN_BYTES)),
                bytes=len(value),
                content_type="" if merges else version.content_type,
                written_at=written_text(version.clock, resolution),
                expires_at=instant_text(version.expiry),
            )
            for version, value in versions
        ],
        merges,
        read_only,
    )
