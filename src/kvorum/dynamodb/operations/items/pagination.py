"""Validates ExclusiveStartKey, the key after which a Query or Scan continues."""

from base64 import b64decode, b64encode
from typing import Final

from kvorum.dynamodb.operations.errors import AmbiguousType, Failure, invalid
from kvorum.dynamodb.operations.expressions.key_conditions import KeyCondition
from kvorum.dynamodb.operations.schema.attribute_values import Item, checked_item
from kvorum.dynamodb.operations.schema.key_encoding import MISMATCH, KeySchema
from kvorum.dynamodb.operations.store.catalog import DynamoTable, SecondaryIndex
from kvorum.dynamodb.operations.store.index_maintenance import StorageKey, digest_of, index_position
from kvorum.storage.engine import MAX_KEY_BYTES

START_INVALID: Final = "The provided starting key is invalid"
# The only attribute in the LastEvaluatedKey of a page that has ended before it found any item.
POSITION: Final = "kvorum:position"
POSITION_BYTES_MIN: Final = 3  # The key space and the partition.


def position_key(position: bytes) -> Item:
    """Return a LastEvaluatedKey that stands for an engine key instead of an item."""
    return {POSITION: {"B": b64encode(position).decode()}}


def position_in(table: DynamoTable, start: Item | None) -> bytes | None:
    """Decode a result of ``position_key``, or return None for any other starting key."""
    if start is None or start.keys() != {POSITION} or POSITION in table.schema.names:
        return None
    return b64decode(start[POSITION].get("B", ""))


def check_position(position: bytes, low: bytes, high: bytes) -> None:
    """Reject a position outside the range of engine keys that the request covers."""
    if not low <= position <= high or not POSITION_BYTES_MIN <= len(position) <= MAX_KEY_BYTES + 1:
        raise invalid(START_INVALID)


def checked_start(start: Item) -> Item:
    """Normalize a starting key. Raises ``Failure`` if one of its values is invalid."""
    try:
        return checked_item(start)
    except AmbiguousType as failure:
        raise invalid(f"{START_INVALID}: {failure.message}") from None


def storage_key_of_start(
    table: DynamoTable, index: SecondaryIndex | None, start: Item, is_scan: bool = False
) -> StorageKey:
    """Return a starting key's storage key, or its ``index_position``. Raises ``Failure``."""
    schema = table.schema if index is None else index.schema
    is_plain_scan = is_scan and index is None
    if len(start) != len(dict.fromkeys(table.schema.names + schema.names)):
        raise invalid(f"{START_INVALID}: {MISMATCH}" if is_plain_scan else START_INVALID)
    for name, kind in () if is_plain_scan else schema.attributes:
        if name not in start:
            raise invalid(START_INVALID)
        if not start[name].get(kind):
            raise invalid(MISMATCH)
    try:
        item_key = table.schema.key_of(
            {name: start[name] for name in table.schema.names if name in start}
        )
    except Failure as failure:
        raise invalid(f"{START_INVALID}: {failure.message}") from None
    if index is None:
        return item_key
    position = index_position(schema, start, digest_of(item_key))
    if position is None:
        raise invalid(START_INVALID)
    return position


def check_start(start: Item, schema: KeySchema, condition: KeyCondition) -> None:
    """Reject a starting key that lies outside the range of a Query's key conditions."""
    hashes = schema.names[: len(schema.hashes)]
    if not condition.holds(start, schema.names[len(hashes) :]):
        raise invalid("The provided starting key does not match the range key predicate")
    if condition.holds(start, hashes):
        return
    if len(condition.tests) > len(hashes):
        raise invalid("The query can return at most one row and cannot be restarted")
    raise invalid(
        "The provided starting key is outside query boundaries based on provided conditions"
    )
