"""The native names of DynamoDB tables.

Users call the DynamoDB table ``carts`` by the name ``dynamodb.carts``, in rights and in commands.
No native table has that name. The data is in *storage tables*, which are atomic:

- ``dynamodb`` has the descriptions of all tables, the decisions of transactions, and the order of
  the records in each stream.
- ``dynamodb.carts.<12 hexadecimal digits>`` has the items.
- ``dynamodb.carts.<12 hexadecimal digits>.<number>`` has the entries of one index.
"""

import re
from collections.abc import Iterable
from typing import Final, NamedTuple

CATALOG_TABLE: Final = "dynamodb"
PREFIX: Final = "dynamodb."
# The DynamoDB API makes all of its writes through named functions that run on the Raft leader.
# Their names have this prefix.
FUNCTION_PREFIX: Final = b"dynamodb."
# The prefix of the catalog table's keys that store the order of a stream's records.
STREAM_ORDER_PREFIX: Final = b"order "
# The HTTP header of commands that copy tables. With it, BatchWriteItem accepts larger batches, and
# items that do not fit an index. DescribeEndpoints says so. Other endpoints ignore the header.
COPY_HEADER: Final = b"x-kvorum-copy"
COPY_WRITES_MAX: Final = 100
STORED_NAME_MAX: Final = 95  # The name of a storage table has only this much of a longer name.
_STORAGE: Final = re.compile(r"dynamodb\.(.{3,95})\.[0-9a-f]{12}(\.[0-9]{1,9})?")


class StorageName(NamedTuple):
    """The parts of the name of a storage table that holds items or index entries."""

    table: str  # The name of the DynamoDB table, truncated to 95 characters.
    is_index: bool


def parse_storage_name(name: str) -> StorageName | None:
    """Return the parts of a storage table's name, or None for any other name."""
    match = _STORAGE.fullmatch(name)
    return None if match is None else StorageName(match[1], match[2] is not None)


def is_storage_name(name: str) -> bool:
    """Return whether an atomic table with this name belongs to the DynamoDB API."""
    return name == CATALOG_TABLE or _STORAGE.fullmatch(name) is not None


def public_names(names: Iterable[str]) -> list[str]:
    """Convert internal table names to the names that users know, such as ``dynamodb.carts``.

    Duplicates are removed. The catalog table is left out if the list contains a DynamoDB table,
    because the catalog only exists to describe those tables.
    """
    parsed = {name: parse_storage_name(name) for name in names}
    if any(parsed.values()):
        parsed.pop(CATALOG_TABLE, None)
    renamed = (PREFIX + parts.table if parts else name for name, parts in parsed.items())
    return list(dict.fromkeys(renamed))


def native_write_refusal(name: str) -> str:
    """Return the error for a write to a DynamoDB table that does not use the DynamoDB API."""
    parts = parse_storage_name(name)
    if parts is None:
        return (
            f"table {name!r} stores the definitions of the DynamoDB tables, and writing to it "
            "directly would corrupt them; nothing was written. Use the DynamoDB API"
        )
    return (
        f"table {name!r} stores the DynamoDB table {parts.table}, and writing to it directly "
        "would corrupt its items or indexes; nothing was written. Use the DynamoDB API, or "
        f"`kvorum import FILE --table {PREFIX}{parts.table}`"
    )
