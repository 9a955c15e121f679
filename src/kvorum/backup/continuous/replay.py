"""Merges the log up to a restore point into a base."""

from collections.abc import Iterable, Set
from contextlib import closing
from itertools import chain

from kvorum.backup.continuous import rules
from kvorum.backup.continuous.log_file import Batch, Row
from kvorum.backup.continuous.overlay import Overlay
from kvorum.backup.continuous.transactions import TransactionTables, TransactionWindow
from kvorum.backup.formats.manifest import BackupTable
from kvorum.model.key_hashing import SECOND_HASH_OFFSET, SORT_KEY_OFFSET, TABLE_ID_OFFSET


class LockedItem(Exception):
    """A transaction has locked one of the selected keys, so the whole tables must be replayed."""


class Replay:
    """Adds the logged records from the point ``start`` to the point ``point`` to an overlay."""

    def __init__(
        self,
        overlay: Overlay,
        start: int,
        point: int,
        tables: list[BackupTable],
        table_ids: Set[bytes] | None = None,
        keys: Set[bytes] | None = None,
    ) -> None:
        """Only ``table_ids`` and ``keys`` may be read from the overlay, if they are given.

        ``keys`` are engine keys without a sort key. With them, ``finish`` can raise ``LockedItem``.
        """
        self.overlay = overlay
        self._start = start
        self.point = point
        self._keys = keys
        wanted = {bytes.fromhex(each["id"]) for each in tables} if table_ids is None else table_ids
        dynamodb = TransactionTables.among(tables)
        # Any DynamoDB table can have the item that makes a transaction visible.
        self._transactional = dynamodb.all if wanted & dynamodb.all else set()
        self._others = wanted - self._transactional
        self._window = TransactionWindow(overlay, dynamodb)

    def add(self, batch: Batch) -> None:
        rows = [
            *(batch.records if rules.is_replayed(batch, self._start, False) else ()),
            *(batch.reap_notes if rules.is_replayed(batch, self._start, True) else ()),
        ]
        if self._keys is not None:
            rows = [row for row in rows if row[0][:SORT_KEY_OFFSET] in self._keys]
        is_in_cut = rules.is_in_cut(batch, self.point)
        if 0 <= batch.point - self.point <= 1:
            self._window.add(_of_tables(rows, self._transactional), is_in_cut)
        elif is_in_cut and self._transactional:
            self.overlay.add(_of_tables(rows, self._transactional))
        if is_in_cut:
            self.overlay.add(_of_tables(rows, self._others))

    def finish(self) -> None:
        """Complete the transactions. The batches must have reached the end of the next point."""
        if self._keys is not None and self._window.may_affect(self._keys):
            raise LockedItem
        self._window.apply_cut()
        rules.complete_transactions(self._window)

    def close(self) -> None:
        self._window.close()


def replay(
    overlay: Overlay,
    batches: Iterable[Batch],
    start: int,
    point: int,
    tables: list[BackupTable],
    table_ids: Set[bytes] | None = None,
    keys: Set[bytes] | None = None,
) -> None:
    """Replay batches up to one point. ``Replay`` describes the arguments."""
    with closing(Replay(overlay, start, point, tables, table_ids, keys)) as one:
        for batch in batches:
            one.add(batch)
        one.finish()


def replay_both(
    earlier: Replay, later: Replay, shared: Iterable[Batch], rest: Iterable[Batch]
) -> None:
    """Replay up to two points of one base, merging their common records only once.

    Both must select the same records. The earlier point needs only the batches in ``shared``.
    """
    batches = iter(shared)
    for batch in batches:
        if batch.point >= earlier.point:
            batches = chain([batch], batches)
            break
        earlier.add(batch)
    later.overlay.start_from(earlier.overlay)
    for batch in batches:
        earlier.add(batch)
        later.add(batch)
    for batch in rest:
        later.add(batch)
    earlier.finish()
    later.finish()


def _of_tables(rows: list[Row], table_ids: Set[bytes]) -> list[Row]:
    return [row for row in rows if row[0][TABLE_ID_OFFSET:SECOND_HASH_OFFSET] in table_ids]
