"""Derives the ids of tables from their names, so that all nodes choose the same ones."""

from collections.abc import Iterator
from itertools import count
from typing import Final

from kvorum.errors import BadRequest
from kvorum.model.key_hashing import blake2b
from kvorum.model.table_registry import TableRegistry
from kvorum.model.tables import TableSettings, changed_at

# Derived ids begin with these bytes. If a name has several tables, the lowest id is in use, so a
# new table does not hide one that an earlier release has created or that a restore has filled.
LATE_ID_PREFIX: Final = b"\xff\xff"


def _derived_ids(hash_key: bytes, name: str) -> Iterator[bytes]:
    for number in count():
        yield blake2b(name.encode(), digest_size=8, key=hash_key, salt=b"%d" % number).digest()


def new_id(registry: TableRegistry, hash_key: bytes, settings: TableSettings) -> bytes:
    """Return the id that every node gives to the next table of this name and resolution."""
    derived = _derived_ids(hash_key, f"{settings.name}/{int(settings.resolution)}")
    ids = (LATE_ID_PREFIX + table_id[len(LATE_ID_PREFIX) :] for table_id in derived)
    return next(table_id for table_id in ids if registry.by_id(table_id) is None)


def ids_from_name(registry: TableRegistry, hash_key: bytes, name: str) -> Iterator[bytes]:
    """Yield the ids with which the current and future atomic tables of a name are created."""
    for table_id in _derived_ids(hash_key, name):
        current = registry.by_id(table_id)
        if current is None or (current.name == name and not current.dropped):
            yield table_id


def check_not_restored(
    registry: TableRegistry, hash_key: bytes, name: str, began_at: int, wall: int
) -> None:
    """Keep a late or repeated request from creating a restore's temporary table again."""
    for table in map(registry.by_id, _derived_ids(hash_key, name)):
        if table is None:
            return
        if not table.dropped and table.name != name:
            raise BadRequest(
                f"an earlier attempt has already restored the table {table.name!r}; if other "
                "tables remain to be restored, run the same command again"
            )
        if table.dropped and 0 < began_at < changed_at(table) <= wall:
            raise BadRequest(
                f"the table {name!r} was dropped after this restore began; if the restore has "
                "not finished, run the same command again"
            )
