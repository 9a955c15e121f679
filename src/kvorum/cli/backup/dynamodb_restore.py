"""Restores DynamoDB tables from a backup, under their own names or new ones.

The items are written through the DynamoDB API, which rebuilds the indexes. The index entries in the
backup are not used, because they were copied at different times than the items.
"""

from collections.abc import Callable, Iterator
from time import time_ns
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from kvorum.backup.continuous.transactions import TransactionTables
from kvorum.backup.restoring.purpose import announce
from kvorum.backup.restoring.restore import Restored
from kvorum.backup.restoring.state import BackupState
from kvorum.cli.framework.output import out
from kvorum.client.sync_client import Client
from kvorum.client.user_types import encode_limits
from kvorum.dynamodb.native_access import run_operation
from kvorum.dynamodb.operations.leader_functions import decode_item, json_of
from kvorum.dynamodb.operations.store.catalog import DESCRIPTIONS_KEY, TableRecord
from kvorum.dynamodb.operations.store.index_maintenance import expiry_of
from kvorum.errors import BadRequest, CommandFailed, SettingsInvalid, UnknownTable
from kvorum.importer.dynamodb_items import ItemWriter
from kvorum.importer.row_mapping import Row, RowValue
from kvorum.importer.writer import ClusterFailed, ImportProgress
from kvorum.model.dynamodb_names import CATALOG_TABLE, PREFIX, is_storage_name, parse_storage_name
from kvorum.model.key_hashing import SORT_KEY_OFFSET
from kvorum.model.records.record import HEAD_BYTES, Value
from kvorum.wire.messages.backup import RESTORE

Key = tuple[bytes, bytes]  # The partition key and the sort key.
# With more tables than this, all items are copied to a temporary file, so that the backup is not
# read once for each table.
PASSES_MAX: Final = 3


def is_dynamodb_table(backup: BackupState, name: str) -> bool:
    """Return whether ``name`` is a DynamoDB table, or a native table that stores its data."""
    tables = backup.manifest.tables
    for table in tables:
        if name in (table["name"], table["id"]):
            return table["resolution"] == "atomic" and is_storage_name(table["name"])
    if name.startswith(PREFIX):
        return any(table["name"] == CATALOG_TABLE for table in tables)
    stored = (parse_storage_name(table["name"]) for table in tables)
    # Also accept the name of a DynamoDB table without the "dynamodb." prefix.
    return any(parts is not None and parts.table == name for parts in stored)


def _table_id(backup: BackupState, name: str) -> str:
    """Return the hexadecimal id of a native table, or "" if the backup lacks the table."""
    return str({table["name"]: table["id"] for table in backup.manifest.tables}.get(name, ""))


def _values(backup: BackupState, table: str) -> Iterator[tuple[Key, Value]]:
    """Yield the keys and values of an atomic table in the backup, skipping tombstones."""
    if table_id := _table_id(backup, table):
        for row in backup.rows({bytes.fromhex(table_id)}):
            value = Value(row.record[HEAD_BYTES:])
            if not value.tombstone:
                yield (row.partition_key, row.engine_key[SORT_KEY_OFFSET:]), value


def _descriptions(backup: BackupState) -> list[TableRecord]:
    backup.cache(TransactionTables.among(backup.manifest.tables).catalogs)
    records = [
        msgspec.json.decode(value.data, type=TableRecord)
        for (partition_key, _), value in _values(backup, CATALOG_TABLE)
        if partition_key == DESCRIPTIONS_KEY
    ]
    return [replace(each, expiry="") for each in records] if backup.ignores_expiry else records


def find_description(backup: BackupState, name: str) -> TableRecord:
    """Return the description of a DynamoDB table, given any of its names."""
    records = _descriptions(backup)
    for record in records:
        if name in (PREFIX + record.name, record.stored_in, _table_id(backup, record.stored_in)):
            return record
    for record in records:
        if name == record.name:
            return record
    if backup.damaged:
        raise CommandFailed(
            f"the definition of table {name} was not found in the readable parts of the "
            "backup: " + backup.damaged[0]
        )
    names = ", ".join(sorted(PREFIX + record.name for record in records)) or "none"
    raise SettingsInvalid(
        f"--table {name}: the backup has no such DynamoDB table. Indexes are restored with "
        f"their table and cannot be selected. The DynamoDB tables in the backup are: {names}"
    )


class TableRestore:
    """Restores DynamoDB tables. The API serves a table only after all of its items are written."""

    def __init__(
        self, client: Client, backup: BackupState, progress: Callable[[int], None]
    ) -> None:
        self._client = client
        self._backup = backup
        self._progress = progress
        self.expired = 0  # The number of items that were left out, because they have expired.

    def run(self, name: str, new_name: str) -> Restored:
        """Restore one table."""
        record = find_description(self._backup, name)
        target = new_name.removeprefix(PREFIX) or record.name
        request = self._request(record, target, keeps_id=False)
        try:
            self._begin(request)
        except BadRequest as error:
            raise SettingsInvalid(
                f"{PREFIX}{target}: {error}. Use --as to restore the table under another name"
            ) from None
        announce(self._client, RESTORE, {PREFIX + target: PREFIX + record.name})
        written = self._load(record, request)
        self._finish(record, request)
        return Restored([PREFIX + target], written, self._backup.damaged, self.expired)

    def run_all(self) -> dict[str, int]:
        """Restore all tables into a new cluster, and count the written items by storage table."""
        records = _descriptions(self._backup)
        if len(records) > PASSES_MAX:
            self._backup.cache(TransactionTables.among(self._backup.manifest.tables).items)
        written = {record.stored_in: 0 for record in records}
        for record in records:
            request = self._request(record, record.name, keeps_id=True)
            # If an interrupted restore has completed the table, finishing it again succeeds. If
            # somebody else has created the table, that fails.
            if not self._exists(record.name):
                self._begin(request)
                written[record.stored_in] = self._load(record, request)
            self._finish(record, request)
        return written

    def _exists(self, name: str) -> bool:
        try:
            run_operation(self._client, "DescribeKeys", {"TableName": name})
        except UnknownTable:
            return False
        return True

    def _request(self, record: TableRecord, target: str, keeps_id: bool) -> dict[str, Any]:
        token = f"{self._backup.manifest.checksum} {record.id}"
        restoring = {"description": record, "token": token, "keeps_id": keeps_id}
        return {"TableName": target, "Restoring": restoring}

    def _begin(self, request: dict[str, Any]) -> None:
        response = run_operation(self._client, "BeginRestore", request, writes=True)
        request["Restoring"]["storage"] = msgspec.json.decode(response)["Storage"]

    def _load(self, record: TableRecord, request: dict[str, Any]) -> int:
        done = ImportProgress()
        loading = ItemWriter(self._client, request, done, self._progress, out.note)
        rows = self._rows(record)
        retry_advice = "The table is not visible yet; run the same command again to retry"
        try:
            while loading.write(rows) and not done.failed:
                pass
        except ClusterFailed as error:
            raise CommandFailed(f"{error.reason}. {retry_advice}") from None
        if done.failed:
            raise CommandFailed(
                f"an item cannot be restored: {done.problems[0][1]}. {retry_advice}"
            )
        return done.written

    def _finish(self, record: TableRecord, request: dict[str, Any]) -> None:
        run_operation(self._client, "FinishRestore", request, writes=True)
        table_id = _table_id(self._backup, record.stored_in)
        if limits := self._backup.manifest.table_limits.get(table_id):
            limits_request = {"TableName": request["TableName"], "Limits": encode_limits(limits)}
            run_operation(self._client, "ConfigureStorage", limits_request, writes=True)

    def _rows(self, record: TableRecord) -> Iterator[Row]:
        """Yield the items of a table that have not expired."""
        for number, (key, value) in enumerate(_values(self._backup, record.stored_in), 1):
            item, wall = json_of(value.data), time_ns() // 1000
            # An item's stored expiry time lags behind a change of the table's time to live.
            if is_past_ttl(item, record.expiry, wall) or 0 < value.expiry <= wall:
                self.expired += 1
            else:
                yield Row(number, *key, [RowValue(item, "", 0)])


def is_past_ttl(item: bytes, attribute: str, wall: int) -> bool:
    """Return whether a time to live on ``attribute`` deletes an item that is written now."""
    if not (item and attribute):
        return False
    decoded = decode_item(item)
    # With the time 0, ``expiry_of`` does not postpone a time in the past.
    is_valid = expiry_of(decoded, attribute, wall // 1_000_000) > 0
    return is_valid and expiry_of(decoded, attribute, 0) <= wall
