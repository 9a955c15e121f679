"""The encoded types of ``index_maintenance.py``, which cannot be part of a compiled module."""

from typing import Final

import msgspec

from kvorum.dynamodb.operations.errors import Failure
from kvorum.dynamodb.operations.schema.attribute_values import Item
from kvorum.dynamodb.operations.schema.key_encoding import KeyAttribute, KeySchema

ENTRIES_MISSING: Final = "EntriesMissing"


class VectorKeys(msgspec.Struct, array_like=True):
    """The part of a vector index's definition that secondary indexes lack."""

    attribute: str
    dimensions: int
    distance: str
    filters: list[KeyAttribute]
    shards: int


class IndexKeys(msgspec.Struct, array_like=True):
    """The definition of an index, as the leader needs it to apply a write."""

    number: int
    name: str
    schema: KeySchema
    is_global: bool = True
    # The projected attributes, or None if all attributes are projected.
    attributes: list[str] | None = None
    # An upper bound, in gigabytes, on the total size of the items that share one partition key (an
    # item collection).
    gigabytes: int = 1
    # Set for a vector index, whose ``schema`` has only the HASH attribute, if there is one.
    vector: VectorKeys | None = None

    def has_same_vector(self, old: Item | None, new: Item | None) -> bool:
        """Return whether this is a vector index in which two items have the same entry, if any.

        An update shares the values that it has not changed with the old item, so this does not even
        read the components of their vector.
        """
        if self.vector is None or old is None or new is None:
            return False
        filters = [name for name, _ in self.vector.filters]
        names = (*self.schema.names, *filters, self.vector.attribute)
        return all(old.get(name) == new.get(name) for name in names)

    def project(self, item: Item | None) -> Item | None:
        """Return the item's projected attributes, or None if it is not in this index."""
        if item is None or not all(name in item for name in self.schema.names):
            return None
        if self.vector is not None and self.vector.attribute not in item:
            return None
        if self.attributes is None:
            return item
        return {name: item[name] for name in self.attributes if name in item}


class IndexedWrite(msgspec.Struct, array_like=True):
    """A write to a table that has indexes or a time to live."""

    function: bytes  # The name of the leader function that computes the new item.
    argument: bytes
    digest: bytes  # The digest of the item's key.
    indexes: list[IndexKeys]
    token: str
    # The index entries that this write has reserved (claimed).
    claimed: list[tuple[int, bytes, bytes]]
    expiry: str = ""  # The name of the time-to-live attribute, or "" if there is none.
    at: int = 0  # When the write was requested, in seconds since 1970.
    takes_turns: bool = False  # See ``features/atomic/key_turns.py``.
    wants_item: bool = False  # Whether ``EntriesMissing`` should include the current item.
    allows_unindexed: bool = False  # See ``ItemWrite.allows_unindexed``.


class EntriesMissing(Failure):
    """Tells the writer that it must reserve more index entries before the item is written."""

    def __init__(
        self, entry_keys: list[tuple[int, bytes, bytes]], expiry: int, contents: dict[str, str]
    ) -> None:
        """``contents`` has the contents of the entries of vector indexes, by index number."""
        encoded = [
            [number, *[part.hex() for part in storage_key]] for number, *storage_key in entry_keys
        ]
        super().__init__(ENTRIES_MISSING, "", Places=encoded, Expiry=expiry)
        if contents:
            self.fields["Contents"] = contents


class IndexEntry(msgspec.Struct, omit_defaults=True):
    """A stored index entry."""

    key: Item  # The primary key of the item.
    # The claims (reservations by writes) that keep this entry alive. Maps each claim's token to the
    # time at which it was made, in microseconds since 1970.
    claims: dict[str, int] = {}
    # In a vector index, the entry's content in Base64 (``vector_entries.py``).
    content: str = ""
