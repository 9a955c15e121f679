"""Reverts the items of a DynamoDB table through its API, so that indexes and streams follow."""

from typing import Any, Final

import msgspec

from kvorum.backup.continuous.transactions import lock_in, without_undo_values
from kvorum.backup.restoring.expired_values import is_expiry_tombstone
from kvorum.backup.undo.contents import NO_CONTENTS, Contents, Entry, visible_in
from kvorum.backup.undo.later_writes import has_unseen_write
from kvorum.backup.undo.reverter import KeyChange, TableUndo
from kvorum.base.overrides import override
from kvorum.cli.backup.dynamodb_restore import is_past_ttl
from kvorum.cli.framework.output import shown
from kvorum.client.dynamodb import DynamoRequest, ItemTable, body_of
from kvorum.client.ops.requests import Request
from kvorum.client.sync_client import Client
from kvorum.dynamodb.native_access import new_call_id, run_operation
from kvorum.dynamodb.operations.errors import Failure
from kvorum.dynamodb.operations.leader_functions import (
    decode_item,
    encode_in_order,
    item_digest,
    json_of,
)
from kvorum.dynamodb.operations.schema.attribute_values import checked_item
from kvorum.dynamodb.operations.schema.key_encoding import key_bytes
from kvorum.errors import BadRequest, KvorumError, Overloaded, SettingsInvalid
from kvorum.model.dynamodb_names import PREFIX
from kvorum.model.quorum import Resolution
from kvorum.wire.messages.dynamodb import DynamoAnswer

BEFORE_ANY_EXPIRY: Final = 0
_decode_response: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode


class ItemUndo(TableUndo):
    """Replaces or deletes an item on the condition that it has not changed since it was read."""

    def __init__(self, client: Client, table: ItemTable, table_id: bytes) -> None:
        super().__init__(PREFIX + table.name, table_id, Resolution.ATOMIC)
        self._table = table
        response = run_operation(client, "DescribeTimeToLive", {"TableName": table.name})
        description = msgspec.json.decode(response)["TimeToLiveDescription"]
        self._ttl_attribute: str = description.get("AttributeName", "")

    @override
    def with_typed_keys(self, change: KeyChange) -> KeyChange:
        item = decode_item(
            _item_in(change.before, BEFORE_ANY_EXPIRY) or _item_in(change.after, BEFORE_ANY_EXPIRY)
        )
        key, sort_key = (self._table.key_bytes(position, item) for position in (0, 1))
        return change._replace(key=key, sort_key=sort_key)

    @override
    def stored_key(self, canonical: bytes) -> bytes:
        return key_bytes(self._table.keys[0][0], self._table.key_value(0, canonical))

    @override
    def canonical_key(self, position: int, typed: bytes) -> bytes:
        if position == len(self._table.keys):
            raise SettingsInvalid(f"--sort-key: {self.name} has no sort key")
        item = {self._table.keys[position][0]: self._table.key_value(position, typed)}
        try:
            checked_item(item)
        except Failure as failure:
            raise SettingsInvalid(
                f"{shown(typed)!r} is not a key of {self.name}: {failure.message}"
            ) from None
        return self._table.key_bytes(position, item)

    @override
    def contents(self, change: KeyChange, wall: int) -> tuple[Contents, Contents]:
        return _contents(self._earlier(change, wall)), _contents(_item_in(change.after, wall))

    @override
    def read_request(self, change: KeyChange) -> Request[Any]:
        return DynamoRequest("GetItem", self._request(change) | {"ConsistentRead": True})

    @override
    def current(self, read: DynamoAnswer, wall: int) -> Contents:
        return _contents(self._item_read(read))

    @override
    def was_written_again(self, change: KeyChange, read: DynamoAnswer, wall: int) -> bool:
        return change.has_later_write

    @override
    def needs_log(self, after: Contents) -> bool:
        return True  # The API does not show an item's version.

    @override
    def is_later_write(self, logged: bytes, after: bytes | None) -> bool:
        if lock_in(logged):
            return False
        logged = without_undo_values(logged)
        if is_expiry_tombstone(logged) or not has_unseen_write(logged, after):
            return False
        # Backfills and aborted transactions write an item without changing it.
        old, new = (_contents(_item_in(record, BEFORE_ANY_EXPIRY)) for record in (after, logged))
        return old != new

    @override
    def obstacle(self, change: KeyChange, wall: int) -> KvorumError | None:
        if not is_past_ttl(self._earlier(change, wall), self._ttl_attribute, wall):
            return None
        return BadRequest(
            f"the item would expire at once, because the time to live is on {self._ttl_attribute!r}"
            f". To disable it, run `kvorum table set {self.name} --ttl 0`"
        )

    @override
    def write_request(self, change: KeyChange, read: DynamoAnswer, wall: int) -> Request[Any]:
        request = self._request(change)
        request |= {"StorageId": self.table_id, "Digest": item_digest(self._item_read(read))}
        if earlier := self._earlier(change, wall):
            request["Items"] = [msgspec.Raw(earlier)]
        return DynamoRequest("SwapItem", request, new_call_id())

    @override
    def check_written(self, response: DynamoAnswer) -> None:
        if not msgspec.json.decode(body_of(response, self._table.name))["Swapped"]:
            raise Overloaded(f"other clients keep changing an item of {self.name}")

    def _earlier(self, change: KeyChange, wall: int) -> bytes:
        # If the time to live has been disabled, the item's former expiry time no longer applies.
        return _item_in(change.before, wall if self._ttl_attribute else BEFORE_ANY_EXPIRY)

    def _request(self, change: KeyChange) -> dict[str, Any]:
        return {"TableName": self._table.name, "Key": self._table.key(change.key, change.sort_key)}

    def _item_read(self, read: DynamoAnswer) -> bytes:
        return bytes(_decode_response(body_of(read, self._table.name)).get("Item", b""))


def _item_in(record: bytes | None, wall: int) -> bytes:
    """Return the JSON of the item in a record, or empty bytes if it is deleted or has expired."""
    values = visible_in(record, Resolution.ATOMIC, wall)
    return json_of(values[0].data) if values else b""


def _contents(item: bytes) -> Contents:
    return (Entry(encode_in_order(decode_item(item))),) if item else NO_CONTENTS
