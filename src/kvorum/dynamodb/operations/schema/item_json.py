"""Works on the compact JSON of a stored item without decoding all of its values."""

import re
from collections.abc import Container
from typing import Final

import msgspec

from kvorum.dynamodb.operations.schema.attribute_values import QUOTES_MAX, Item, has_many_values
from kvorum.dynamodb.operations.schema.incremental_json import decode_item

_BINARY: Final = re.compile(rb'\{"B(?:":"([^"]*)|S":\[([^\]]*))')
_split: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_decode: Final = msgspec.json.Decoder().decode


def attributes_in(json: bytes, names: Container[str | int]) -> Item:
    """Decode only the named attributes of an item."""
    if len(json) > QUOTES_MAX and has_many_values(json):
        return {name: value for name, value in decode_item(json).items() if name in names}
    return {name: _decode(raw) for name, raw in _split(json).items() if name in names}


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
