"""Finds the records that differ between two restore points, reading as little as possible."""

from collections.abc import Iterator, Set
from contextlib import ExitStack, closing
from heapq import merge as merge_sorted
from itertools import groupby
from typing import NamedTuple

from kvorum.backup.continuous.log_reader import LogFiles
from kvorum.backup.continuous.overlay import Overlay
from kvorum.backup.continuous.replay import LockedItem, Replay, replay, replay_both
from kvorum.backup.continuous.timeline import RestorePoint
from kvorum.backup.continuous.transactions import (
    TransactionTables,
    has_transaction_state,
    resolved_item,
)
from kvorum.backup.formats.data_file import BackupRow
from kvorum.backup.repository import Backup
from kvorum.backup.restoring.expired_values import expires, merge_keeping_expired
from kvorum.backup.stores.location import BackupPath
from kvorum.model.key_hashing import SORT_KEY_OFFSET, engine_key, table_id_of
from kvorum.model.merkle import leaf_of


class Change(NamedTuple):
    """The records of one key at two points. A record is None if the point lacks the key."""

    engine_key: bytes
    partition_key: bytes
    before: bytes | None
    after: bytes | None


class Scope(NamedTuple):
    """The records to compare."""

    hash_key: bytes  # From the topology of the cluster that was backed up.
    table_ids: Set[bytes]
    keys: Set[bytes] | None = None  # Engine keys without a sort key, or None for all keys.
    # Whether to keep expired values, and to yield all records that expire, even unchanged ones.
    with_expired: bool = False

    @property
    def leaves(self) -> Set[int] | None:
        return None if self.keys is None else {*map(leaf_of, self.keys)}

    def includes(self, key: bytes) -> bool:
        return table_id_of(key) in self.table_ids and (
            self.keys is None or key[:SORT_KEY_OFFSET] in self.keys
        )


class _Records:
    """The records of a scope at one point."""

    def __init__(self, base: Backup, point: RestorePoint, scope: Scope) -> None:
        merge = merge_keeping_expired if scope.with_expired else None
        self.overlay = Overlay(base.contents, base.rows, merge)
        self._scope = scope
        self._dynamodb = TransactionTables.among(point.manifest.tables)
        self._items = self._dynamodb.items & scope.table_ids

    def has_locks(self, leaf: int) -> bool:
        return bool(self._items) and any(
            table_id_of(row.engine_key) in self._items and has_transaction_state(row.record)
            for row in self.overlay.rows(leaf)
        )

    def rows(self, leaf: int) -> Iterator[BackupRow]:
        """Yield the records of a leaf, with the locks of transactions resolved."""
        for row in self.overlay.rows(leaf):
            if not self._scope.includes(row.engine_key):
                continue
            if table_id_of(row.engine_key) in self._items and has_transaction_state(row.record):
                yield row._replace(record=resolved_item(row.record, self._catalog_records))
            else:
                yield row

    def _catalog_records(self, partition_key: bytes) -> list[bytes]:
        records: list[bytes] = []
        for catalog in self._dynamodb.catalogs:
            key = engine_key(self._scope.hash_key, catalog, partition_key, b"")
            rows = self.overlay.rows(leaf_of(key))
            records += [row.record for row in rows if row.engine_key == key]
        return records

    def close(self) -> None:
        self.overlay.close()


def changes_between(
    location: BackupPath, start: RestorePoint, end: RestorePoint, scope: Scope
) -> Iterator[Change]:
    """Yield the records whose bytes differ between two points. Raises ``BackupDamaged``."""
    with ExitStack() as stack:
        names = {start.base.name, end.base.name}
        bases = {name: stack.enter_context(closing(Backup(location / name))) for name in names}
        earlier = stack.enter_context(closing(_Records(bases[start.base.name], start, scope)))
        later = stack.enter_context(closing(_Records(bases[end.base.name], end, scope)))
        log, targets = LogFiles(location), ((start, earlier.overlay), (end, later.overlay))
        try:
            _replay(log, *targets, scope)
        except LockedItem:
            earlier.overlay.clear()
            later.overlay.clear()
            _replay(log, *targets, scope._replace(keys=None))
        leaves = (
            later.overlay.leaves_with(earlier.overlay)
            if scope.leaves is None
            else later.overlay.in_file_order(scope.leaves)
        )
        for leaf in leaves:
            # The value of a locked item changes with its commit record, which is in another leaf.
            is_shared = earlier.overlay.shares_leaf(later.overlay, leaf)
            if scope.with_expired or not is_shared or later.has_locks(leaf):
                yield from _differences(earlier.rows(leaf), later.rows(leaf), scope)


def _replay(
    log: LogFiles,
    earlier: tuple[RestorePoint, Overlay],
    later: tuple[RestorePoint, Overlay],
    scope: Scope,
) -> None:
    (start, old), (end, new) = earlier, later
    selected = start.manifest.tables + end.manifest.tables, scope.table_ids, scope.keys
    if start.base != end.base:
        for point, overlay in (earlier, later):
            batches = log.batches(point.base.first_file, point.file, scope.leaves)
            replay(overlay, batches, point.base.start, point.number, *selected)
        return
    with (
        closing(Replay(old, start.base.start, start.number, *selected)) as first,
        closing(Replay(new, end.base.start, end.number, *selected)) as second,
    ):
        shared = log.batches(start.base.first_file, start.file, scope.leaves)
        replay_both(first, second, shared, log.batches(start.file + 1, end.file, scope.leaves))


def _differences(
    earlier: Iterator[BackupRow], later: Iterator[BackupRow], scope: Scope
) -> Iterator[Change]:
    entries = merge_sorted(((row, False) for row in earlier), ((row, True) for row in later))
    for (key, partition_key), rows in groupby(entries, lambda entry: entry[0][:2]):
        records = {is_later: row.record for row, is_later in rows}
        if records.get(False) != records.get(True) or (
            scope.with_expired and expires(records[False])
        ):
            yield Change(key, partition_key, records.get(False), records.get(True))
