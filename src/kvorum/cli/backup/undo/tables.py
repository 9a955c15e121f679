"""Finds the tables of an undo, and checks that each is the table that the backup has."""

from kvorum.backup.formats.manifest import Manifest
from kvorum.backup.undo.native_tables import native_undo
from kvorum.backup.undo.reverter import TableUndo
from kvorum.cli.backup.undo.dynamodb_items import ItemUndo
from kvorum.cli.framework.output import printed_warnings
from kvorum.cli.framework.parser import nearest
from kvorum.client.inspection_results import TableDescription
from kvorum.client.sync_client import Client
from kvorum.dynamodb.native_access import find_table
from kvorum.errors import SettingsInvalid, UnknownTable
from kvorum.model.dynamodb_names import PREFIX, is_storage_name, public_names


def live_tables(client: Client, names: list[str]) -> dict[str, TableUndo]:
    """Return the undo for each table, by the name of the native table that has its records."""
    with printed_warnings():
        existing = client.tables()
    return dict(_live_table(client, existing, name) for name in names)


def _live_table(
    client: Client, existing: list[TableDescription], name: str
) -> tuple[str, TableUndo]:
    try:
        items = find_table(client, name) if name.startswith(PREFIX) else None
    except UnknownTable:
        raise _no_such_table(name, existing) from None
    stored_in = name if items is None else items.storage
    matches = [table for table in existing if table.name == stored_in]
    if not matches:
        raise _no_such_table(name, existing)
    if len(matches) > 1:
        raise SettingsInvalid(
            f"--table {name}: {len(matches)} tables have this name, because they were created "
            "during a network partition. `kvorum table list` shows them; drop one of them first"
        )
    (table,) = matches
    if items is not None:
        return stored_in, ItemUndo(client, items, table.table_id)
    if table.resolution == "atomic" and is_storage_name(name):
        raise SettingsInvalid(
            f"--table {name}: this table is internal to the DynamoDB API. Name a DynamoDB table "
            f"as {PREFIX}NAME; its indexes are reverted with it"
        )
    return stored_in, native_undo(table, client.topology.n)


def _no_such_table(name: str, existing: list[TableDescription]) -> SettingsInvalid:
    names = public_names(table.name for table in existing)
    hint = nearest(PREFIX + name if PREFIX + name in names else name, names)
    return SettingsInvalid(
        f"--table {name}: the cluster has no such table{hint or '.'} If the table was dropped, "
        f"bring it back with `kvorum restore SRC --at TIME --table {name}`"
    )


def check_existed(table: TableUndo, manifest: Manifest) -> None:
    """Raise ``SettingsInvalid`` unless a restore point has the live table.

    Otherwise all records of the table would look new, and the undo would delete them.
    """
    if any(saved["id"] == table.table_id.hex() for saved in manifest.tables):
        return
    if table.name in public_names(saved["name"] for saved in manifest.tables):
        raise SettingsInvalid(
            f"--table {table.name}: the table was dropped and created again after --since, which "
            "an undo cannot revert. Bring the earlier table back with "
            f"`kvorum restore SRC --at TIME --table {table.name} --as NEW_NAME`"
        )
    raise SettingsInvalid(
        f"--table {table.name}: the table did not exist yet at --since. Choose a later time, or "
        f"remove the whole table with `kvorum table drop {table.name}`"
    )
