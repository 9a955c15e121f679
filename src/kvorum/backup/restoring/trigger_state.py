"""Keeps the state of triggers with their tables, which get new ids in a restore."""

from collections.abc import Iterable, Iterator

from kvorum.backup.formats.data_file import BackupRow
from kvorum.backup.formats.manifest import BackupTable
from kvorum.client.inspection_results import TableDescription
from kvorum.model.trigger_state import STATE_TABLES, state_key


def with_new_table_ids(
    existing: list[TableDescription],
    tables: list[BackupTable],
    targets: dict[str, str],
    rows: Iterable[tuple[str, BackupRow]],
) -> Iterator[tuple[str, BackupRow]]:
    """Yield ``rows``, with the state of triggers under the keys for the restored tables.

    ``targets`` maps the ids of the backup's ``tables`` to the tables that are being written. Any
    other table has its final name already, or is not restored. ``existing`` lists the cluster's
    tables.
    """
    state_tables = {targets.get(table["id"]) for table in tables if table["name"] in STATE_TABLES}
    ids = {table.name: table.table_id for table in existing}
    new_keys = {
        state_key(bytes.fromhex(table["id"])).encode(): state_key(ids[name]).encode()
        for table in tables
        if (name := targets.get(table["id"], table["name"])) in ids
    }
    for name, row in rows:
        if name in state_tables and row.partition_key in new_keys:
            yield name, row._replace(partition_key=new_keys[row.partition_key])
        else:
            yield name, row
