"""The tables and records that a restore writes: a backup, with or without a log on top of it."""

from collections.abc import Iterator, Set
from itertools import zip_longest
from typing import Final, Self

from msgspec.structs import replace

from kvorum.backup.continuous.log_reader import LogFiles
from kvorum.backup.continuous.overlay import Overlay
from kvorum.backup.continuous.replay import replay
from kvorum.backup.continuous.timeline import RestorePoint
from kvorum.backup.continuous.transactions import (
    TransactionTables,
    has_transaction_state,
    resolved_item,
)
from kvorum.backup.formats.data_file import BackupDamaged, BackupRow
from kvorum.backup.repository import Backup
from kvorum.backup.restoring.expired_values import merge_keeping_expired, without_expiry
from kvorum.backup.scratch import Scratch
from kvorum.backup.stores.location import BackupPath
from kvorum.model.key_hashing import SECOND_HASH_OFFSET, TABLE_ID_OFFSET, table_id_of
from kvorum.model.records.liveness import is_live

SCHEMA: Final = """
    CREATE TABLE cached (table_id, key, partition_key, record);
    CREATE INDEX by_table ON cached (table_id, partition_key);
"""


class BackupState:
    """The contents of a backup or of a restore point. Closing the state closes the backup."""

    def __init__(
        self, backup: Backup, point: RestorePoint | None = None, ignores_expiry: bool = False
    ) -> None:
        """Open a backup by itself. Use ``at_point`` for a restore point."""
        self._backup = backup
        self.path = backup.path
        self.point = point
        self.manifest = backup.manifest if point is None else point.manifest
        self.ignores_expiry = ignores_expiry
        if ignores_expiry:
            tables = [table | {"ttl_seconds": 0} for table in self.manifest.tables]
            # With its own checksum, this restore does not continue one that kept the expiry times.
            checksum = self.manifest.checksum + "/no-expiry"
            self.manifest = replace(self.manifest, tables=tables, checksum=checksum)
        merge = merge_keeping_expired if ignores_expiry else None
        self._overlay = Overlay(backup.contents, backup.rows, merge)
        self._dynamodb = TransactionTables.among(self.manifest.tables)
        self._cache: Scratch | None = None
        self._cached: set[bytes] = set()
        self._damaged: dict[str, None] = {}

    @classmethod
    def at_point(
        cls,
        location: BackupPath,
        point: RestorePoint,
        table_ids: Set[bytes] | None = None,
        ignores_expiry: bool = False,
    ) -> Self:
        """Read and check the log up to a point. Raises ``BackupDamaged``.

        With ``table_ids``, less temporary space is needed, and only those tables may be read.
        """
        base = point.base
        state = cls(Backup(location / base.name), point, ignores_expiry)
        try:
            batches = LogFiles(location).batches(base.first_file, point.file)
            tables = state.manifest.tables
            replay(state._overlay, batches, base.start, point.number, tables, table_ids)
        except BaseException:
            state.close()
            raise
        return state

    @property
    def damaged(self) -> list[str]:
        """Error messages for the parts of the backup that ``rows`` has skipped so far."""
        return list(self._damaged)

    def rows(self, table_ids: Set[bytes]) -> Iterator[BackupRow]:
        """Yield each record of some tables once, in no particular order.

        Tombstones and expired values are included. No DynamoDB item has a transaction's lock.
        """
        rows = self._stored_rows(table_ids)
        if self._load_commit_records(table_ids):
            rows = map(self._unlocked, rows)
        if self.ignores_expiry:
            return (row._replace(record=without_expiry(row.record)) for row in rows)
        return rows

    def has_same_records(self, other: Self, table_ids: Set[bytes]) -> bool:
        """Return whether two states differ at most in tombstones. Raises ``BackupDamaged``."""
        has_items = self._load_commit_records(table_ids) | other._load_commit_records(table_ids)
        for leaf in self._overlay.leaves_with(other._overlay):
            # The value of a locked item depends on its commit record, which is in another leaf.
            if has_items or not self._overlay.shares_leaf(other._overlay, leaf):
                rows = self._live_rows(leaf, table_ids), other._live_rows(leaf, table_ids)
                if any(mine != theirs for mine, theirs in zip_longest(*rows)):
                    return False
        return not (self._damaged or other._damaged)

    def _live_rows(self, leaf: int, table_ids: Set[bytes]) -> Iterator[BackupRow]:
        rows = map(self._unlocked, self._leaf_rows(leaf, table_ids))
        return (row for row in rows if is_live(row.record, 0, 0))

    def cache(self, table_ids: Set[bytes]) -> None:
        """Copy tables to a temporary file, so that reading each needs no pass over the backup."""
        if new := table_ids - self._cached:
            self._cache = self._cache or Scratch(SCHEMA)
            rows = ((table_id_of(row.engine_key), *row) for row in self._stored_rows(new))
            self._cache.write("INSERT INTO cached VALUES (?, ?, ?, ?)", rows)
            self._cached |= new

    def _load_commit_records(self, table_ids: Set[bytes]) -> bool:
        """Return whether any of the tables has DynamoDB items, and if so, cache the commit records.

        A commit record says whether the transaction that has locked an item was committed.
        """
        has_items = bool(table_ids & self._dynamodb.items)
        if has_items:
            self.cache(self._dynamodb.catalogs)
        return has_items

    def _stored_rows(self, table_ids: Set[bytes]) -> Iterator[BackupRow]:
        if table_ids <= self._cached:
            for table_id in sorted(table_ids):
                yield from self._cached_rows("table_id = ?", table_id)
            return
        for leaf in self._overlay.leaves():
            try:
                yield from self._leaf_rows(leaf, table_ids)
            except BackupDamaged as error:
                self._damaged[str(error)] = None

    def _cached_rows(self, condition: str, *parameters: bytes) -> Iterator[BackupRow]:
        assert self._cache is not None
        query = f"SELECT key, partition_key, record FROM cached WHERE {condition}"
        return map(BackupRow._make, self._cache.read(query, *parameters))

    def _leaf_rows(self, leaf: int, table_ids: Set[bytes]) -> Iterator[BackupRow]:
        for row in self._overlay.rows(leaf):
            if row.engine_key[TABLE_ID_OFFSET:SECOND_HASH_OFFSET] in table_ids:
                yield row

    def _unlocked(self, row: BackupRow) -> BackupRow:
        is_item = table_id_of(row.engine_key) in self._dynamodb.items
        if not is_item or not has_transaction_state(row.record):
            return row
        return row._replace(record=resolved_item(row.record, self._catalog_records))

    def _catalog_records(self, key: bytes) -> list[bytes]:
        return [
            found.record
            for table_id in self._dynamodb.catalogs
            for found in self._cached_rows("table_id = ? AND partition_key = ?", table_id, key)
        ]

    def close(self) -> None:
        self._overlay.close()
        if self._cache is not None:
            self._cache.close()
        self._backup.close()
