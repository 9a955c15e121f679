"""Encodes the keys of items as bytes. The encoding of sort keys preserves their order."""

from base64 import b64decode
from typing import Final, NamedTuple

from kvorum.dynamodb.operations.errors import EmptyKeyValue, Failure, invalid, invalid_parameter
from kvorum.dynamodb.operations.schema import numbers
from kvorum.dynamodb.operations.schema.attribute_values import Item, Value, type_of
from kvorum.model.key_hashing import blake2b

HASH_BYTES_MAX: Final = 2048
RANGE_BYTES_MAX: Final = 1024
DIGEST_BYTES: Final = 16
MISMATCH: Final = "The provided key element does not match the schema"


class KeyAttribute(NamedTuple):
    """One attribute of a key."""

    name: str
    kind: str  # "S", "N" or "B"


class KeySchema(NamedTuple):
    """The key attributes of a table or index.

    In a global index, both the partition key and the sort key may consist of several attributes.
    """

    hashes: tuple[KeyAttribute, ...]  # The attributes of the partition key.
    # The attributes of the sort key. Empty if there is no sort key.
    ranges: tuple[KeyAttribute, ...]

    @property
    def attributes(self) -> tuple[KeyAttribute, ...]:
        return self.hashes + self.ranges

    @property
    def names(self) -> list[str]:
        return [attribute.name for attribute in self.attributes]

    def key_of(self, key: Item) -> tuple[bytes, bytes]:
        """Encode a Key parameter as (partition key, sort key). Raises ``Failure``."""
        attributes = self.attributes
        if len(key) != len(attributes):
            raise invalid(MISMATCH)
        for name, kind in attributes:
            value = key.get(name)
            if value is None or kind not in value:
                raise invalid(MISMATCH)
        return self._bytes_of(key)

    def key_in(self, item: Item) -> tuple[bytes, bytes]:
        """Encode the key of a whole item as (partition key, sort key). Raises ``Failure``."""
        for name, kind in self.attributes:
            value = item.get(name)
            if value is None:
                raise invalid_parameter(f"Missing the key {name} in the item")
            if kind not in value:
                raise invalid_parameter(
                    f"Type mismatch for key {name} expected: {kind} actual: {type_of(value)}"
                )
        return self._bytes_of(item)

    def _bytes_of(self, item: Item) -> tuple[bytes, bytes]:
        partition_key = self.partition_key([item[name] for name, _ in self.hashes])
        if len(partition_key) > HASH_BYTES_MAX:
            raise too_long(False)
        if not self.ranges:
            return partition_key, b""
        ((name, _),) = self.ranges
        sort_key = key_bytes(name, item[name])
        if len(sort_key) > RANGE_BYTES_MAX:
            raise too_long(True)
        return partition_key, sort_key

    def has_other_types(self, item: Item) -> bool:
        """Return whether an item has a key attribute of a different type than the schema's."""
        return any(name in item and kind not in item[name] for name, kind in self.attributes)

    def partition_key(self, values: list[Value]) -> bytes:
        """Encode values as a partition key. Raises ``Failure`` if a value is empty."""
        if len(values) == 1:
            return key_bytes(self.hashes[0].name, values[0])
        return digest(*[key_bytes(*pair) for pair in zip(self.names, values, strict=False)])

    def only(self, item: Item) -> Item:
        """Return only the key attributes of an item."""
        return {name: item[name] for name in self.names}


def key_bytes(name: str, value: Value) -> bytes:
    """Return the value of a key attribute as bytes. Raises ``Failure`` if it is empty."""
    ((kind, content),) = value.items()
    if kind == "N":
        return numbers.sortable(content)
    if not content:
        raise invalid(
            "One or more parameter values are not valid. The AttributeValue for a key attribute"
            f" cannot contain an empty {'string' if kind == 'S' else 'binary'} value. Key: {name}",
            EmptyKeyValue,
        )
    return content.encode() if kind == "S" else b64decode(content)


def digest(*parts: bytes) -> bytes:
    """Return a 16-byte hash of a sequence of byte strings."""
    hashing = blake2b(digest_size=DIGEST_BYTES)
    for part in parts:
        hashing.update(len(part).to_bytes(8, "big") + part)
    return hashing.digest()


def too_long(is_range: bool) -> Failure:
    """Return the error for a sort key (if ``is_range``) or partition key that is too long."""
    if is_range:
        return invalid_parameter(
            f"Aggregated size of all range keys has exceeded the size limit of {RANGE_BYTES_MAX}"
            " bytes"
        )
    return invalid_parameter(
        f"Size of hashkey has exceeded the maximum size limit of{HASH_BYTES_MAX} bytes"
    )
