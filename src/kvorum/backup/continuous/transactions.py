"""Keeps DynamoDB transactions whole in a restore point, and resolves their locks.

A poll reads the nodes at slightly different times, so it can see a transaction's commit record or
one unlocked item, and still miss the lock of another item. All locks precede the commit, and the
next poll begins after this one has ended, so the next point has the missing locks.

A restore does the following:

1. It includes each committed transaction whose commit record is in the cut, or one of whose items
   is unlocked in the cut.
2. It advances every item of those transactions to at least its locked version.
3. It repeats both steps, because advancing an item can expose an earlier transaction.
4. It replaces each lock by the new value if the transaction is included, and otherwise by the old
   value.

Everything added had happened before the poll ended, so the point still has no later write. No lock
is restored, so it does not matter that commit records expire. A client token can be reused after
that expiry, so a commit record counts only for the locks that precede its expiry. The items are
written through the DynamoDB API, which builds the indexes before the table becomes visible.
"""

from collections.abc import Callable, Iterable, Set
from contextlib import suppress
from itertools import chain
from typing import Final, NamedTuple

import msgspec

from kvorum.backup.continuous.log_file import Row
from kvorum.backup.continuous.overlay import Overlay
from kvorum.backup.formats.data_file import BackupDamaged
from kvorum.backup.formats.manifest import BackupTable
from kvorum.backup.scratch import Scratch
from kvorum.model.dynamodb_cuts import (
    CUT_RECORD_KEY,
    CutRecord,
    after_failovers,
    undo_of,
    without_undo,
)
from kvorum.model.dynamodb_locks import (
    COMMIT_RECORD_PREFIX,
    LOCK_SEPARATOR,
    TOKEN_LIFETIME_US,
    Lock,
    commit_record_key,
    cut_of,
    is_committed,
    lock_of,
    unlocked,
)
from kvorum.model.dynamodb_names import CATALOG_TABLE, parse_storage_name
from kvorum.model.key_hashing import SORT_KEY_OFFSET, table_id_of
from kvorum.model.merkle import leaf_of
from kvorum.model.records.record import HEAD_BYTES, Value, lww_record, pack_value

# The column ``decision`` has the id of the transaction for locked items and for commit records.
SCHEMA: Final = """
    CREATE TABLE versions (key, partition_key, record, decision, is_in_cut);
    CREATE INDEX by_decision ON versions (decision);
    CREATE TABLE keys (key PRIMARY KEY);
"""
VERSIONS: Final = "SELECT key, partition_key, record FROM versions"


class TransactionTables(NamedTuple):
    """The ids of the tables that transactions write to, apart from indexes."""

    catalogs: set[bytes]  # The tables with commit records. Normally there is at most one.
    items: set[bytes]

    @classmethod
    def among(cls, tables: list[BackupTable]) -> "TransactionTables":
        found = cls(set(), set())
        for table in tables:
            if table["resolution"] != "atomic":
                continue
            if table["name"] == CATALOG_TABLE:
                found.catalogs.add(bytes.fromhex(table["id"]))
            elif (parts := parse_storage_name(table["name"])) and not parts.is_index:
                found.items.add(bytes.fromhex(table["id"]))
        return found

    @property
    def all(self) -> set[bytes]:
        return self.catalogs | self.items


def _value(record: bytes) -> Value:
    """Return the value of an atomic record. Its ``clock`` is the record's version number."""
    return Value(record[HEAD_BYTES:])


def lock_in(record: bytes) -> Lock | None:
    return lock_of(_value(record).data)


def _commit_of(lock: Lock, commit_records: Iterable[bytes]) -> bytes | None:
    """Return the first version of a commit record that commits this lock, if there is one.

    A client token, and thus the key of the commit record, can be used again when the record has
    expired. The expiry time therefore tells which transaction a version belongs to.
    """
    commit = None
    for record in sorted(commit_records, key=lambda record: _value(record).clock):
        value = _value(record)
        if commit is None and is_committed(value.data):
            commit = record
        if value.expiry:
            # The margin allows for clock skew in both directions.
            if lock.at < value.expiry - TOKEN_LIFETIME_US // 2:
                break
            commit = None
    return commit


def has_transaction_state(record: bytes) -> bool:
    """Return whether an item has a lock or undo values, which the catalog must resolve."""
    return LOCK_SEPARATOR in _value(record).data


def without_undo_values(record: bytes) -> bytes:
    """Return the record of an unlocked item as it was written, ignoring any later failover."""
    return record if undo_of(_value(record).data) is None else resolved_item(record, lambda _: [])


def only_removes_undo_values(earlier: bytes, later: bytes) -> bool:
    """Return whether an item's later record differs from the earlier one only by a cleanup."""
    old, new = _value(earlier).data, _value(later).data
    return undo_of(old) is not None and (without_undo(old) or b"") == (without_undo(new) or b"")


def resolved_item(record: bytes, in_catalog: Callable[[bytes], list[bytes]]) -> bytes:
    """Return the record of an item as clients see it, without a lock and without undo values.

    ``in_catalog`` returns the catalog's records with a partition key.
    """
    value = _value(record)
    item: bytes | None = value.data
    expiry = value.expiry
    cuts = CutRecord(0, "", 0)
    for found in in_catalog(CUT_RECORD_KEY[0]):
        cuts = msgspec.json.decode(_value(found).data, type=CutRecord)
    if (undo := undo_of(item)) is not None:
        undo = after_failovers(undo, cuts)
        item, expiry = undo.current, undo.expiry
    if item is not None and (lock := lock_of(item)) is not None:
        commit = _commit_of(lock, in_catalog(commit_record_key(lock.decision)[0]))
        has_committed = commit is not None and not cuts.is_reverted(cut_of(_value(commit).data))
        item = unlocked(item, has_committed)
        expiry = lock.new_expiry if has_committed else lock.old_expiry
    return lww_record(
        pack_value(
            value.dot,
            value.clock,
            expiry,
            value.put_id,
            item is None,
            value.content_type,
            item or b"",
        )
    )


class TransactionWindow:
    """The versions of items and commit records in a restore point and in the following point.

    A transaction that was visible in an earlier point is already whole in this one.
    """

    def __init__(self, overlay: Overlay, tables: TransactionTables) -> None:
        self._overlay = overlay
        self._tables = tables
        self._scratch = Scratch(SCHEMA)

    def add(self, rows: list[Row], is_in_cut: bool) -> None:
        self._scratch.write("INSERT OR IGNORE INTO keys VALUES (?)", [row[:1] for row in rows])
        self._add_versions(rows, is_in_cut)

    def _add_versions(self, rows: Iterable[Row], is_in_cut: bool) -> None:
        versions = ((*row, self._decision_of(row), is_in_cut) for row in rows)
        self._scratch.write("INSERT INTO versions VALUES (?, ?, ?, ?, ?)", versions)

    def _decision_of(self, row: Row) -> bytes | None:
        key, partition_key, record = row
        if table_id_of(key) in self._tables.items:
            lock = lock_in(record)
            return None if lock is None else lock.decision
        is_commit_record = partition_key.startswith(COMMIT_RECORD_PREFIX)
        return partition_key.removeprefix(COMMIT_RECORD_PREFIX) if is_commit_record else None

    def may_affect(self, keys: Set[bytes]) -> bool:
        """Return whether an item with one of some partition keys is locked in or before the window.

        Completing transactions changes no other item. ``keys`` are engine keys without a sort key.
        """
        items = {key for key in keys if table_id_of(key) in self._tables.items}
        earlier = (row for leaf in {*map(leaf_of, items)} for row in self._overlay.rows(leaf))
        return any(
            key[:SORT_KEY_OFFSET] in items and lock_in(record)
            for key, _, record in chain(self._scratch.read(VERSIONS), earlier)
        )

    def apply_cut(self) -> None:
        """Note each key's version from before the window, and add the cut to the overlay."""
        overlay, read = self._overlay, self._scratch.read
        leaves = set()
        for (key,) in read("SELECT key FROM keys"):
            leaves.add(leaf_of(key))
            if (row := overlay.logged(key)) is not None:
                self._add_versions([row], True)
        for leaf in overlay.in_file_order(leaves):
            # The damage is reported when the leaf is read for its records.
            with suppress(BackupDamaged):
                for row in overlay.base_rows(leaf):
                    if any(read("SELECT 1 FROM keys WHERE key = ?", row.engine_key)):
                        self._add_versions([row], True)
        for version in self._scratch.read(f"{VERSIONS} WHERE is_in_cut"):
            self._overlay.add([version])

    def add_visible_transactions(self) -> bool:
        """Complete the committed transactions of which the restored state shows only a part.

        A transaction is visible if the state has its commit record, or an item that it has written
        and unlocked. Its missing locks and commit record are added. Returns whether there were any.
        """
        has_changed = False
        query = "SELECT DISTINCT decision FROM versions WHERE decision IS NOT NULL"
        for (decision,) in self._scratch.read(query):
            for commit, locks in self._committed(decision).items():
                missing = [row for row in (commit, *locks) if not self._has_reached(row)]
                if missing and (commit not in missing or any(map(self._is_unlocked, locks))):
                    self._overlay.add(missing)
                    has_changed = True
        return has_changed

    def _committed(self, decision: bytes) -> dict[Row, list[Row]]:
        """Return the locked items of the committed transactions with an id, by commit record."""
        rows: list[Row] = list(self._scratch.read(f"{VERSIONS} WHERE decision = ?", decision))
        commits = {row[2]: row for row in rows if table_id_of(row[0]) in self._tables.catalogs}
        locks: dict[Row, list[Row]] = {}
        for row in rows:
            lock = None if row[2] in commits else lock_in(row[2])
            if lock is not None and (commit := _commit_of(lock, commits)) is not None:
                locks.setdefault(commits[commit], []).append(row)
        return locks

    def _has_reached(self, version: Row) -> bool:
        current = self._overlay.logged(version[0])
        return current is not None and _value(current.record).clock >= _value(version[2]).clock

    def _is_unlocked(self, locked: Row) -> bool:
        """Return whether the cut has an item at a version after this lock was removed."""
        current = self._overlay.logged(locked[0])
        # A repeated lock request stores the same lock under a higher version number.
        return (
            current is not None
            and self._has_reached(locked)
            and lock_in(current.record) != lock_in(locked[2])
        )

    def close(self) -> None:
        self._scratch.close()
