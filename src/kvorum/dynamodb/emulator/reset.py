"""Deletes what a test has stored on the node."""

from collections.abc import Collection
from contextlib import suppress
from typing import Final

from kvorum.dynamodb.emulator.records import (
    BACKUP_ITEMS_KEY,
    BACKUPS_KEY,
    all_items,
    all_tables,
    delete_records,
    write_items,
)
from kvorum.dynamodb.emulator.settings_store import SettingsStore
from kvorum.dynamodb.operations.api_call import ApiCall
from kvorum.dynamodb.operations.errors import Failure
from kvorum.dynamodb.operations.items.single_item import write_of
from kvorum.dynamodb.operations.leader_functions import decode_item
from kvorum.dynamodb.operations.runtime import Steps
from kvorum.dynamodb.operations.schema.request_types import DeleteItem
from kvorum.dynamodb.operations.store.catalog import CATALOG
from kvorum.dynamodb.operations.store.index_maintenance import StorageKey
from kvorum.dynamodb.operations.tables import deleted_tables
from kvorum.errors import KvorumError, UnknownTable
from kvorum.model.dynamodb_locks import COMMIT_RECORD_PREFIX
from kvorum.model.dynamodb_names import is_storage_name
from kvorum.model.tables import DEFAULT_TABLE
from kvorum.model.users import AccessLevel

# The beginnings of the partition keys in the catalog table that belong to no existing table.
LEFTOVERS: Final = (
    COMMIT_RECORD_PREFIX, deleted_tables.DELETED_TABLES_KEY, BACKUPS_KEY, BACKUP_ITEMS_KEY,
)  # fmt: skip


def delete_data(
    call: ApiCall, address: str, settings: SettingsStore, keep: Collection[str]
) -> Steps[None]:
    """Delete everything but the tables in ``keep``. ``address`` is the node's native address."""
    names = [record.name for record in (yield from all_tables(call))]
    keeps_tables = any(name in keep for name in names)
    yield from delete_tables(call, settings, [name for name in names if name not in keep])
    leftovers = yield from call.in_thread(lambda: _delete_native_data(address, keeps_tables))
    if leftovers:
        yield from delete_records(call, leftovers)
    settings.forget()


def delete_tables(call: ApiCall, settings: SettingsStore, names: list[str]) -> Steps[None]:
    """Delete those of the tables that exist, even if they are protected."""
    for name in names:
        stored, record = yield from call.api.catalog.read(call, name, AccessLevel.ADMIN)
        if record is not None:
            yield from deleted_tables.delete(call, stored, record)
            yield from settings.delete(call, record.id)


def _delete_native_data(address: str, keeps_tables: bool) -> list[StorageKey]:
    """Drop the native tables, with the state of triggers and locks, and empty the default table.

    Unless DynamoDB tables are kept, this drops the catalog table too. Otherwise, it returns the
    keys of the records that must be deleted from that table, which native clients cannot do.
    """
    from kvorum.client.sync_client import Client  # Imported here, so that the node starts faster.

    try:
        with Client(address, secure="") as client:
            for table in client.tables():
                if table.name != DEFAULT_TABLE and not (
                    keeps_tables and is_storage_name(table.name)
                ):
                    with suppress(UnknownTable):  # A trigger's cleanup may have dropped it since.
                        client.drop_table(table.name)
            for consumer in client.consumers():
                client.drop_consumer(consumer.table, consumer.name)
            default = client.table(DEFAULT_TABLE)
            default.delete_many([(record.key, record.sort_key) for record in default.records()])
            records = client.table(CATALOG).records() if keeps_tables else ()
            return [(one.key, one.sort_key) for one in records if one.key.startswith(LEFTOVERS)]
    except KvorumError as error:
        raise Failure("InternalServerError", f"The reset is incomplete: {error}") from None


def delete_items(call: ApiCall, name: str) -> Steps[None]:
    """Delete all items of a table. Raises ``Failure``."""
    table = yield from call.api.catalog.find(call, name, AccessLevel.WRITE)
    keys = [table.schema.only(decode_item(value)) for value in (yield from all_items(call, table))]
    deletes = [write_of(table, DeleteItem(table_name=table.name, key=key)) for key in keys]
    yield from write_items(call, deletes)
