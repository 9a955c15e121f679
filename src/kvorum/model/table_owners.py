"""Maps internal tables to the names against which rights are checked.

Rights refer only to the names that users gave their tables. kvorum derives the names of internal
tables from those, so a pattern for one team can match an internal table of another:
``dynamodb.shop.*`` matches the table that stores the items of ``dynamodb.shop``.

The *owner* of a table is the name that a right must cover. If an internal name does not identify
one table, the owner is a pattern, and a right must cover every table that the pattern matches.

The internal tables of consumers need two rights, so ``connections/authorization.py`` handles them.
"""

import re
from functools import lru_cache
from typing import Final

from kvorum.model.dynamodb_names import (
    CATALOG_TABLE,
    PREFIX,
    STORED_NAME_MAX,
    is_storage_name,
    parse_storage_name,
)
from kvorum.model.quorum import Resolution
from kvorum.model.tables import TableSettings

RESTORED_NAME_MAX: Final = 90  # The temporary table of a restore has this much of a longer name.
_RESTORING: Final = re.compile(r"(?:(.*)\.)?restoring-[0-9a-f]{16}")


def owner_of(table: TableSettings) -> str:
    """Return the owner of a table. For a table that a user has named, that is its own name."""
    name = table.name
    owner = owner_of_name(name)
    # The DynamoDB API uses only atomic tables, but dropping a table resets its resolution.
    if owner == name or table.resolution == Resolution.ATOMIC or table.dropped:
        return owner
    return name if is_storage_name(name) else owner


def is_truncated(owner: str) -> bool:
    """Return whether an owner stands for the DynamoDB tables whose long names begin alike."""
    return len(owner) == len(PREFIX) + STORED_NAME_MAX + 1 and owner.endswith("*")


@lru_cache(maxsize=1024)
def restored_table(name: str) -> str:
    """Return the final name of a restore's temporary table, as far as known, or else ""."""
    restoring = _RESTORING.fullmatch(name)
    return "" if restoring is None else restoring[1] or ""


@lru_cache(maxsize=1024)
def owner_of_name(name: str) -> str:
    """Return the owner that an internal table with this name would have, or else the name."""
    if name == CATALOG_TABLE:
        return PREFIX + "*"
    if (storage := parse_storage_name(name)) is not None:
        return PREFIX + storage.table + ("*" if len(storage.table) == STORED_NAME_MAX else "")
    if (restoring := _RESTORING.fullmatch(name)) is None:
        return name
    restored = restoring[1] or ""
    if 0 < len(restored) < RESTORED_NAME_MAX:
        return owner_of_name(restored)
    # The truncated name may end within an internal suffix, so ignore everything from the first dot.
    return restored.partition(".")[0] + "*"
