"""Works on the compact JSON of a stored item without decoding all of its values."""

import re
from collections.abc import Container
from typing import Any, Final, TypedDict

import msgspec

from kvorum.dynamodb.operations.schema.attribute_values import Item
from kvorum.dynamodb.operations.schema.incremental_json import is_long, read


class _Collection(TypedDict, total=False):
    M: dict[str, msgspec.Raw]
    L: list[msgspec.Raw]


_BINARY: Final = re.compile(rb'\{"B(?:":"([^"]*)|S":\[([^\]]*))')
# Returns the attributes of an item, each as JSON.
split_item: Final = msgspec.json.Decoder[Any](dict[str, msgspec.Raw]).decode
# Returns a map or list whose members are still JSON, and an empty value for any other type.
split_value: Final = msgspec.json.Decoder[Any](_Collection).decode
_decode: Final = msgspec.json.Decoder().decode


def attributes_in(json: bytes, names: Container[str | int]) -> Item:
    """Decode only the named attributes of an item."""
    decode = _decode_long if is_long(json) else _decode
    return {name: decode(raw) for name, raw in split_item(json).items() if name in names}


def _decode_long(raw: msgspec.Raw) -> Any:
    return read(bytes(raw))


def estimated_size(json: bytes) -> int:
    """Return about the size that DynamoDB counts for an item.

    JSON adds two bytes for each quote to a string attribute, as in ``"name":{"S":"text"},``. For
    other types, the result is off by a few bytes for each value.
    """
    size = len(json) - 1 - 2 * json.count(b'"')
    if b"\\" in json:
        unpaired = json.replace(b"\\\\", b"")
        size += 2 * unpaired.count(b'\\"') - unpaired.count(b"\\")
        size -= (len(json) - len(unpaired)) // 2
    if b'{"B"' in json or b'{"BS"' in json:
        size -= sum([len(one or many) for one, many in _BINARY.findall(json)]) // 4
    return size
