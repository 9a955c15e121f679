"""The entries of vector indexes, which are claimed and released like those of any other index.

An entry's *content* is the item's vector as little-endian 32-bit floats, followed by the JSON of
its inline filter attributes. The entry's sort key is the digest of the item's key, followed by a
digest of the content. The content of an entry therefore never changes: an item with a new vector
needs a new entry, just as an item with a new index key does.

The partition key is the value of the search schema's HASH attribute. An index without that
attribute spreads its entries over a few *shards*, and the partition key is the shard's number.
"""

import struct
from collections.abc import Sequence
from typing import Final

import msgspec
from xxhash import xxh3_128_digest

from kvorum.dynamodb.operations.errors import Failure, invalid, invalid_parameter
from kvorum.dynamodb.operations.schema.attribute_values import Item, Value, size_of, type_of
from kvorum.dynamodb.operations.schema.key_encoding import HASH_BYTES_MAX
from kvorum.dynamodb.operations.store.index_types import IndexKeys, VectorKeys

FLOAT_BYTES: Final = 4
_encode: Final = msgspec.json.Encoder().encode


def packed(components: list[Value]) -> bytes | None:
    """Return valid numbers as 32-bit floats, or None if one is too large or of another type."""
    try:
        return struct.pack(f"<{len(components)}f", *[float(one["N"]) for one in components])
    except (KeyError, OverflowError):
        return None


def unpacked(vector: bytes | bytearray) -> tuple[float, ...]:
    return struct.unpack(f"<{len(vector) // FLOAT_BYTES}f", vector)


def check_vector(index_name: str, keys: VectorKeys, item: Item) -> None:
    """Raise ``Failure`` if the item's vector or one of its inline filter attributes is invalid."""
    for name, kind in keys.filters:
        if name in item and kind not in item[name]:
            raise invalid_parameter(
                f"Type mismatch for Index Key {name} Expected: {kind} Actual:"
                f" {type_of(item[name])} IndexName: {index_name}"
            )
    name = keys.attribute
    if name not in item:
        return
    components = item[name].get("L")
    if components is None:
        fault = f"type for parameter {name}, Expected: 32-bit floating point number list"
        raise _invalid_vector(fault, index_name)
    if len(components) != keys.dimensions:
        fault = f"size for parameter {name}, Expected: {keys.dimensions}, Actual: {len(components)}"
        raise _invalid_vector(fault, index_name)
    if packed(components) is not None:
        return
    for position, component in enumerate(components):
        if packed([component]) is None:
            raise _invalid_vector(
                f"{'value' if 'N' in component else 'type'} for parameter {name}[{position}],"
                " Expected: 32-bit floating point number, Actual:"
                f" {component.get('N', type_of(component))}.",
                index_name,
            )


def _invalid_vector(fault: str, index_name: str) -> Failure:
    return invalid(
        f"One or more parameter values were invalid. Invalid {fault} IndexName: {index_name}"
    )


def content_of(keys: VectorKeys, item: Item) -> bytes | None:
    """Return the content of an item's entry, or None if the item has no valid vector or filters."""
    components = item.get(keys.attribute, {}).get("L")
    if components is None or len(components) != keys.dimensions:
        return None
    filters: Item = {}
    for name, kind in keys.filters:
        if name in item:
            if kind not in item[name]:
                return None
            filters[name] = item[name]
    vector = packed(components)
    return None if vector is None else vector + _encode(filters)


def charged_size(item: Item | None, indexes: Sequence[IndexKeys]) -> int:
    """Return the size for which a write is charged, in which indexed vectors count as floats."""
    if item is None:
        return 0
    vectors = {
        keys.attribute: len(keys.attribute.encode()) + keys.dimensions * FLOAT_BYTES
        for keys in (index.vector for index in indexes)
        if keys is not None and len(item.get(keys.attribute, {}).get("L", ())) == keys.dimensions
    }
    if not vectors:
        return size_of(item)
    others = {name: value for name, value in item.items() if name not in vectors}
    return size_of(others) + sum(vectors.values())


def shard_key(number: int) -> bytes:
    """Return the partition key of a shard."""
    return str(number).encode()


def vector_entry_key(
    index: IndexKeys, item: Item, content: bytes, digest: bytes
) -> tuple[bytes, bytes] | None:
    """Return the key of an item's entry, or None if the item has no valid HASH attribute."""
    assert index.vector is not None
    partition_key = shard_key(digest[0] % index.vector.shards)
    for name, kind in index.schema.hashes:
        if not item.get(name, {}).get(kind):
            return None
        partition_key = index.schema.partition_key([item[name]])
    if len(partition_key) > HASH_BYTES_MAX:
        return None
    return partition_key, digest + xxh3_128_digest(content)
