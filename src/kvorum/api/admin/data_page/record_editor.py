"""Request handlers for the editors of the data page: open a record, and save an edit.

An edit changes only what the operator has changed. The page therefore gets exact expiry times to
send back, and exchanges sets, maps and counters as text, which JavaScript cannot round.
"""

from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

import msgspec

from kvorum.api.admin.data_page import element_text, item_editor
from kvorum.api.admin.data_page.data_browser import condition_flags
from kvorum.api.admin.schemas import (
    Encoding,
    Key,
    PutWish,
    Request,
    TableName,
    check_shown_size,
    decoded,
    json_response,
    requested_key,
)
from kvorum.api.http.exchange import HttpResponse
from kvorum.api.openapi_schemas import Bytes, bytes_document
from kvorum.client.arguments import (
    CURRENT_VALUES,
    PutOptions,
    content_type_bytes,
    put_ttl,
    table_name,
)
from kvorum.client.ops.requests import Put, make_change, make_put
from kvorum.client.results import live_versions, oldest_first
from kvorum.errors import BadContext, BadRequest, Conflict
from kvorum.model.quorum import Resolution
from kvorum.model.table_options import LONGEST_TTL_US
from kvorum.status.json_views import context_from_text, context_text, stored_document
from kvorum.wire.client_frames import ABSOLUTE_EXPIRY

if TYPE_CHECKING:
    from kvorum.api.admin.handlers import Api
    from kvorum.client.async_client import AsyncClient

# How often the edit of a map is checked and sent, if its fields are written between the two steps.
CHANGE_ATTEMPTS: Final = 3


class EditableValue(msgspec.Struct, forbid_unknown_fields=True):
    """A complete value, with the metadata that an edit must keep."""

    value: Bytes
    content_type: str
    expiry_us: int  # Unix time in microseconds, or 0 if the value never expires.


class Editable(msgspec.Struct, forbid_unknown_fields=True):
    """A record as an editor needs it."""

    exists: bool  # False if the record was never written, was deleted, or has expired.
    context: str = ""
    values: list[EditableValue] = []  # The oldest value comes first.
    # A set, map, counter or DynamoDB item as JSON text. ``values`` is empty in that case.
    text: str | msgspec.UnsetType = msgspec.UNSET


class ChangeWish(msgspec.Struct, forbid_unknown_fields=True):
    """The body of ``POST /api/elements``: a map, set or counter before and after an edit.

    Each is a JSON value, or a string with JSON text. Only the differences are written, so the
    lifetime and concurrent changes by other clients are preserved.
    """

    table: TableName
    key: Key
    before: dict[str, msgspec.Raw] | list[msgspec.Raw] | int | str
    after: dict[str, msgspec.Raw] | list[msgspec.Raw] | int | str
    sort_key: str = ""
    encoding: Encoding = "text"
    # Fail with ``conflict`` if an edited field of a map is no longer as in ``before``.
    if_unchanged: bool = False


async def open_record(api: "Api", request: Request) -> HttpResponse:
    """Return the complete contents of a record."""
    table, key, sort_key, _ = requested_key(request)
    client = await api.cluster.client(request.credentials)
    if api.means_dynamodb_table(table):
        text = await item_editor.item_text(client, table, key, sort_key)
        return json_response(Editable(False) if text is None else Editable(True, text=text))
    found = await client.table(table).get(key, sort_key=sort_key, sloppy=api.sloppy_for(table))
    resolution = api.resolution_of(table)
    if resolution >= Resolution.SET:
        check_shown_size(sum(map(len, found.data)))
        text = element_text.text_of(found, resolution)
        return json_response(Editable(bool(found.data), text=text))
    check_shown_size(max(map(len, found.data), default=0))
    values = [
        EditableValue(bytes_document(version.value), version.content_type, version.expiry)
        for version in oldest_first(found)
        if version.value is not None
    ]
    return json_response(Editable(bool(values), context_text(found.context), values))


async def put_value(api: "Api", request: Request) -> HttpResponse:
    """Write a value that replaces the versions in the request's context, or the current values."""
    body: PutWish = request.body
    client = await api.cluster.client(request.credentials)
    key = decoded(body.key, body.key_encoding, "key")
    value = decoded(body.value, body.value_encoding, "value")
    sort_key = decoded(body.sort_key, body.key_encoding, "sort_key")
    context = CURRENT_VALUES if body.context is msgspec.UNSET else _decoded_context(body.context)
    if body.expiry_us is msgspec.UNSET:
        ttl = put_ttl(body.ttl_seconds)
    else:
        _check_expiry(body.expiry_us, body.ttl_seconds, api.cluster_time_us)
        ttl = ABSOLUTE_EXPIRY + body.expiry_us
    if body.if_unchanged and body.context is msgspec.UNSET:
        raise BadRequest("`if_unchanged` needs the `context` that a read of this key returned")
    options = PutOptions(ttl=ttl, content_type=content_type_bytes(body.content_type))
    flags = condition_flags(api, body.table, body.if_unchanged)
    put = make_put(table_name(body.table), key, value, context, sort_key, options, flags)
    stored = await client.runtime.run(put)
    return json_response(stored_document(body.key, stored, client.topology))


async def change_elements(api: "Api", request: Request) -> HttpResponse:
    """Apply the difference between ``before`` and ``after`` to a map, set or counter."""
    body: ChangeWish = request.body
    client = await api.cluster.client(request.credentials)
    for _ in range(CHANGE_ATTEMPTS - 1):
        put = await _checked_change(api, client, body)
        # The next check tells whether a field has another value, or was only written again.
        with suppress(Conflict):
            stored = await client.runtime.run(put)
            break
    else:
        stored = await client.runtime.run(await _checked_change(api, client, body))
    return json_response(stored_document(body.key, stored, client.topology))


async def _checked_change(api: "Api", client: "AsyncClient", body: ChangeWish) -> Put[Any]:
    """Read the record, and return the put that applies an edit to it. Raises ``Conflict``."""
    key = decoded(body.key, body.encoding, "key")
    sort_key = decoded(body.sort_key, body.encoding, "sort_key")
    sloppy = api.sloppy_for(body.table)
    found = await client.table(body.table).get(key, sort_key=sort_key, sloppy=sloppy)
    resolution = api.resolution_of(body.table)
    if resolution < Resolution.SET:
        raise BadRequest(
            f"table {body.table!r} has plain values, not sets, maps or counters; write a value "
            "with POST /api/key"
        )
    change = element_text.change_of(found, resolution, _text(body.before), _text(body.after))
    if not change:
        raise BadRequest("nothing was changed, because the elements are the same as before")
    if not found.data and not element_text.is_empty(_text(body.before), resolution):
        # The change alone would bring the record back without its other elements and its lifetime.
        raise Conflict(
            f"the {resolution.name.lower()} has been deleted or has expired in the meantime; "
            "open it again"
        )
    condition = b""
    if body.if_unchanged and resolution is Resolution.MAP:
        condition = element_text.condition_of(found, change)
        fields = element_text.conflicting_fields(found, _text(body.before), _text(body.after))
        if fields:
            raise Conflict(f"another client has changed the field {fields[0]!r} in the meantime")
    # Without a time to live, a change would extend the lifetime to the table's default.
    ends = [version.expiry for version in live_versions(found)]
    ttl = ABSOLUTE_EXPIRY + max(ends) if ends and all(ends) else 0
    options = PutOptions(ttl=ttl, content_type=resolution.name.lower().encode())
    put = make_change(body.table, key, sort_key, change, options)
    put.context = condition
    return put


def _text(contents: object) -> bytes:
    return contents.encode() if isinstance(contents, str) else msgspec.json.encode(contents)


def _check_expiry(expiry_us: int, ttl_seconds: int | None, now_us: int) -> None:
    if ttl_seconds is not None:
        raise BadRequest("`expiry_us` and `ttl_seconds` cannot be combined; send only one of them")
    if not 0 <= expiry_us <= now_us + LONGEST_TTL_US:
        raise BadRequest("`expiry_us` must be 0, or a Unix time in microseconds within 100 years")
    if 0 < expiry_us <= now_us:
        raise BadRequest("the value has expired in the meantime; give it a new time to live")


def _decoded_context(text: str) -> bytes:
    if not text:
        raise BadContext(
            "the context is empty; send the context that a read of this key returned, or "
            "omit it to replace the key's current values"
        )
    return context_from_text(text)
