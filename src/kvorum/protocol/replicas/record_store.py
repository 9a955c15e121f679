"""This node's records, together with the indexes that every write updates.

Every write of a record goes through ``RecordStore.write``, and every removal through ``forget``.
Both receive the previously stored record, so that they can incrementally update three things that
would otherwise need a scan of all records:

- the Merkle trees for anti-entropy (``model/merkle.py``);
- the statistics of each table (``table_stats.py``);
- the due index (``due_index.py``), which lists the records that need work at some time.

**A record with a due time (``due_at``) has a row at or before that time.** The row is in the same
frame of the write-ahead log as the record, so both survive a crash together. A write that postpones
the due time adds no row, because the old row is moved when it becomes due.

Nothing can be reaped while another region is unavailable. To bound disk use during that time, each
owner drops the **data** of values that expired more than an hour ago, which leaves about as much as
a tombstone. The record still wins and loses against other versions as before (``without_data`` in
``model/records/merge.py``), so the owners need not agree on this step. If the other region has
extended the value's expiry, its version is newer and includes the data.
"""

from collections.abc import Callable
from typing import Final

from mypy_extensions import i64

from kvorum.base.thresholds import AMENDMENT_WRITES, EXPIRED_DATA_GRACE_US
from kvorum.model.key_hashing import SPACE_HINTS, partition_range, table_id_of
from kvorum.model.keyspace import KEY_AMENDMENT
from kvorum.model.merkle import MerkleTrees
from kvorum.model.records.hint import stored_record_of_hint
from kvorum.model.records.liveness import NEVER, is_live, next_expiry
from kvorum.model.records.merge import without_data
from kvorum.model.records.reapable import is_reapable, reapable_at
from kvorum.model.records.record import EXPIRES, HAS_TOMBSTONE, LWW, actor_count, record_flags
from kvorum.model.records.stored_record import (
    ENTRIES_SHIFT,
    FLAGS_SHIFT,
    VALUES_SHIFT,
    is_damaged,
    record_head,
    record_offset,
)
from kvorum.protocol.clock_monitor import PeerClocks
from kvorum.protocol.replicas.catch_up import CatchUp
from kvorum.protocol.replicas.due_index import EXAMINE, EXPIRE, REAP, RETIRE, DueIndex, DueRow
from kvorum.protocol.replicas.lost_leaves import LostLeaves
from kvorum.protocol.replicas.record_summary import encode_amendment
from kvorum.protocol.replicas.table_stats import TableStatsIndex
from kvorum.protocol.shared_state import SharedState

NOT_DUE: Final = -1  # Takes the place of a queue for a record that needs no work.
# A record that is unreadable, or whose table is not known yet, is examined again after this time.
EXAMINE_AGAIN_US: Final = 2_000_000
TYPE_LENGTH_OFFSET: Final = 61  # Where a last-write-wins record has the length of its content type.
# Record flags which indicate that the record can be removed, either now or when it expires.
REAPABLE_FLAGS: Final = EXPIRES | HAS_TOMBSTONE


class RecordStore:
    """The records of one store, and their indexes."""

    __slots__ = (
        "_actors_usual",
        "_all_tables_observer",
        "_buffer",
        "_catch_up",
        "_clocks",
        "_has_observers",
        "_is_watched",
        "_max_clock_skew",
        "_observers",
        "_put",
        "_shared",
        "_store",
        "_unamended",
        "due",
        "lost_leaves",
        "table_stats",
        "trees",
    )

    def __init__(self, shared: SharedState, catch_up: CatchUp, clocks: PeerClocks) -> None:
        store, ring = shared.store, shared.ring
        self._shared = shared
        self._catch_up = catch_up
        self._clocks = clocks
        self._store = store
        self._max_clock_skew = shared.config.max_clock_skew_ms * 1000
        self.trees = MerkleTrees()
        self.table_stats = TableStatsIndex()
        self._actors_usual: i64 = ring.n
        self._buffer = store.buffer
        self._put = store.put  # The simulator replaces ``Store.put`` to observe writes.
        # Whether the simulator has replaced ``Store.put`` to observe writes. If it has not,
        # ``write`` bypasses ``Store.put`` and calls the write buffer directly, which is faster.
        self._is_watched = store.put != store.buffer.put
        # The callbacks that are told of each written key, by table id.
        self._observers: dict[bytes, list[Callable[[bytes], None]]] = {}
        self._all_tables_observer: Callable[[bytes], None] | None = None
        # This flag mirrors ``_observers``, because compiled code tests a flag faster.
        self._has_observers = False
        self.due = DueIndex(store, ring)
        self.lost_leaves = LostLeaves(store)
        # The keys that were written since the stored summary was last amended.
        self._unamended: list[bytes] = []

    def add_observer(self, table_id: bytes, observer: Callable[[bytes], None]) -> None:
        """Have a function receive the key of each record of a table that is written or removed.

        It is also called when a value expires, but not when a whole partition is dropped.
        """
        self._observers.setdefault(table_id, []).append(observer)
        self._has_observers = True

    def remove_observer(self, table_id: bytes, observer: Callable[[bytes], None]) -> None:
        self._observers[table_id].remove(observer)
        if not self._observers[table_id]:
            del self._observers[table_id]
        self._has_observers = bool(self._observers) or self._all_tables_observer is not None

    def observe_all_tables(self, observer: Callable[[bytes], None] | None) -> None:
        """Set or remove the function that receives the key of every record that is written."""
        self._all_tables_observer = observer
        self._has_observers = bool(self._observers) or observer is not None

    def notify(self, key: bytes) -> None:
        """Pass a key to the observers of its table."""
        observers = self._observers.get(table_id_of(key))
        if observers is not None:
            for observer in observers:
                observer(key)

    def get(self, key: bytes) -> bytes | None:
        """Return the stored record, None if there is none, or ``b""`` if it is damaged."""
        stored = self._buffer.get(key)
        if stored is None and self.lost_leaves.numbers and self.lost_leaves.may_have_lost(key):
            return b""
        return stored

    def get_hinted(self, key: bytes) -> bytes | None:
        """Return the record in a key's hint, None if there is no hint, or ``b""``
        if it is damaged.
        """
        stored = self._store.get(SPACE_HINTS + key[1:])
        return stored_record_of_hint(stored) if stored else stored

    def write(self, key: bytes, held: bytes | None, copy: bytes) -> None:
        """Replace the stored record ``held`` with the record ``copy``.

        ``held`` must be the result of ``get``.
        """
        replaces_damage = is_damaged(held)
        if replaces_damage and self._shared.kind_of(key) is not None:
            # ``copy`` may be an old version. The mark must precede it in the write-ahead log,
            # because a crash can keep only the first of the two.
            self._catch_up.on_record_damaged(self._shared.ring.partition_of_engine_key(key))
        head = record_head(copy)
        if self._may_need_work(head, copy):
            self.add_due_rows(key, held, copy)
        self.trees.change(key, held, copy)
        if held:
            self._buffer.removed_values.add(held)
        # Most puts replace a value by one of the same length, and so need not update the table's
        # statistics.
        if (
            held is None
            or len(held) != len(copy)
            # Even if the length is unchanged, the table's record count changes when a value
            # replaces a tombstone or a tombstone replaces a value.
            or head != record_head(held)
            or head >> FLAGS_SHIFT & HAS_TOMBSTONE
        ):
            self.table_stats.change(key, held, copy)
        if self._is_watched:
            self._put(key, copy)
        else:
            self._buffer.put(key, copy)
        self._amend_summary(key)
        if self._has_observers:
            self.notify(key)
            if self._all_tables_observer is not None:
                self._all_tables_observer(key)
        if replaces_damage:
            # The replaced record was damaged, so this replica has lost data. The replica does not
            # count toward read quorums until anti-entropy has restored the data.
            self._catch_up.on_record_lost(self._shared.ring.partition_of_engine_key(key))
            kind = self._shared.kind_of(key)
            if kind is not None:
                kind.repair(key)

    def forget(self, key: bytes, held: bytes | None) -> None:
        """Remove a record entirely. (A client's delete stores a tombstone instead.)"""
        self.trees.change(key, held, None)
        self.table_stats.change(key, held, None)
        self._store.delete(key)
        self._amend_summary(key)
        self._on_removed(key, held)

    def forget_range(
        self, table_id: bytes, lo: bytes, hi: bytes, records: list[tuple[bytes, bytes]]
    ) -> None:
        """Remove ``records``, which are all of a table's records in a range, with one log entry.

        The store must allow it (``Store.can_drop_table_ranges``).
        """
        for key, held in records:
            self.trees.change(key, held, None)
            self.table_stats.change(key, held, None)
        self._buffer.drop_table_range(table_id, lo, hi, len(records))
        for key, held in records:
            self._on_removed(key, held)

    def _on_removed(self, key: bytes, held: bytes | None) -> None:
        if held:
            self._buffer.removed_values.add(held)
        if held and self.lost_leaves.numbers:
            self.lost_leaves.on_removed(key)
        if self._has_observers:
            self.notify(key)
        if held and self._may_need_work(record_head(held), held):
            self.due.remove(REAP, 0, key)
            self.due.remove(RETIRE, 0, key)
            # The records of a dropped table may expire only in years.
            if expiry := next_expiry(held, record_offset(held), self._clocks.wall):
                self.due.remove(EXAMINE, expiry, key)
                self.due.remove(EXPIRE, expiry, key)

    def _amend_summary(self, key: bytes) -> None:
        """Count a logged write, and log an amendment if one is due (``storage/summary.py``)."""
        if self._store.volatile:
            return
        keys = self._unamended
        keys.append(key)
        # An amendment lists all tables, so with very many tables it must cover more writes.
        if len(keys) >= AMENDMENT_WRITES.value and len(keys) >= self.table_stats.table_count:
            AMENDMENT_WRITES.note()
            self._buffer.put(KEY_AMENDMENT, encode_amendment(keys, self.trees, self.table_stats))
            self._unamended = []

    def drop(self, *partitions: int) -> None:
        """Remove all records of these partitions, with one write-ahead log entry for each."""
        shift = self._shared.ring.shift
        leaves = 0
        for partition in partitions:
            low, high = partition_range(partition, shift)
            self._store.drop_range(low, high)
            first, end = partition << shift, partition + 1 << shift
            leaves += self.trees.count_nonempty(first, end)
            self.trees.clear(first, end)
            self.due.drop(partition)
        if leaves:
            self.table_stats.drop(leaves, leaves + self.trees.estimate_nonempty())

    def _may_need_work(self, head: i64, stored: bytes) -> bool:
        """Return False for most records that need no rows, without looking up their table."""
        flags = head >> FLAGS_SHIFT
        return (
            flags & REAPABLE_FLAGS != 0
            or head >> ENTRIES_SHIFT & 0xFFFF > self._actors_usual
            or head >> VALUES_SHIFT == 0
            # The contents of a value in an atomic table can matter only if it has a content type.
            or (flags & LWW != 0 and stored[record_offset(stored) + TYPE_LENGTH_OFFSET] != 0)
        )

    def due_at(self, key: bytes, stored: bytes) -> tuple[int, int]:
        """Return the queue and the time of the next work that a record needs, or ``NOT_DUE``."""
        shared, wall = self._shared, self._clocks.wall
        if not stored:
            return EXAMINE, wall + EXAMINE_AGAIN_US
        offset = record_offset(stored)
        flags, is_kind_known = record_flags(stored, offset), True
        if flags & LWW:
            table_id = table_id_of(key)
            table = shared.registry.live(table_id)
            if table is None:
                is_kind_known = table_id in shared.registry.dropped_ids
            elif (kind := shared.kinds.get(table.resolution)) is not None:
                return kind.due_at(table, stored, wall) or (NOT_DUE, 0)
        at = next_expiry(stored, offset, wall) if flags & EXPIRES else 0
        if not at and not is_live(stored, offset, wall):
            at = reapable_at(stored[offset:], self._max_clock_skew)
            if at <= self._clocks.expired_by:
                return REAP, 0
            at = min(at + self._max_clock_skew, NEVER)
        if not is_kind_known:
            at = min(at or NEVER, wall + EXAMINE_AGAIN_US)
        return EXAMINE if at else NOT_DUE, at

    def add_due_rows(self, key: bytes, held: bytes | None, stored: bytes) -> None:
        """Add the rows that a record needs, beyond those of the record ``held`` it replaces."""
        head = record_head(stored)
        if not self._may_need_work(head, stored):
            return
        if head >> ENTRIES_SHIFT & 0xFFFF > self._actors_usual:
            self.due.add(RETIRE, 0, key)
        if head >> FLAGS_SHIFT & LWW and (kind := self._shared.kind_of(key)) is not None:
            kind.schedule_checks(key, held, stored)
        queue, at = self.due_at(key, stored)
        if queue == NOT_DUE:
            return
        # Without the time, it is unknown whether ``held`` has expired and its row has moved on.
        if held and self._may_need_work(record_head(held), held) and self._clocks.wall:
            held_queue, held_at = self.due_at(key, held)
            if held_queue == queue and held_at <= at and queue != REAP:
                return
            if held_queue not in (NOT_DUE, REAP):
                self.due.remove(held_queue, held_at, key)
        self._add_row(queue, at, key, stored, True)

    def schedule(self, key: bytes, stored: bytes) -> None:
        """Add the row for a record's due time, if it has one."""
        queue, at = self.due_at(key, stored)
        if queue != NOT_DUE:
            self._add_row(queue, at, key, stored)

    def postpone_reaping(self, key: bytes, stored: bytes) -> bool:
        """Move a tombstone out of the ``REAP`` queue if it is known how long it must wait."""
        at = self._reap_time(key, stored, False)
        if at:
            self.due.add(EXAMINE, at, key)
            self.due.remove(REAP, 0, key)
        return at != 0

    def _reap_time(self, key: bytes, stored: bytes, is_new: bool) -> int:
        offset = record_offset(stored)
        kind = self._shared.kind_of(key) if record_flags(stored, offset) & LWW else None
        if kind is None or not (wall := self._clocks.wall):
            return 0
        # A small step back only delays the reaping, and is not worth a rebuild of the index.
        self.due.latest_wall = max(self.due.latest_wall, wall - self._max_clock_skew)
        return kind.reap_time(key, stored[offset:], wall, is_new)

    def examined_by(self, key: bytes, queue: int, wall: int) -> int:
        """Return the latest time of an ``EXAMINE`` row that can stand in for a row in ``queue``."""
        kind = self._shared.kind_of(key) if queue == REAP else None
        return max(wall + EXAMINE_AGAIN_US, 0 if kind is None else kind.latest_reap_time(wall))

    def _add_row(
        self, queue: int, at: int, key: bytes, stored: bytes, is_new: bool = False
    ) -> None:
        if queue == REAP and (reap_at := self._reap_time(key, stored, is_new)):
            queue, at = EXAMINE, reap_at
        self.due.add(queue, at, key)
        if queue == REAP and self._shared.ring.remote_entries:
            offset, skew = record_offset(stored), self._max_clock_skew
            if is_live(stored, offset, 0):  # The data must go even if a region blocks the reaping.
                drop_at = reapable_at(stored[offset:], skew) + skew + EXPIRED_DATA_GRACE_US.value
                self.due.add(EXAMINE, max(drop_at, self._clocks.wall + EXAMINE_AGAIN_US), key)

    def get_if_due(self, queue: int, row: DueRow) -> bytes | None:
        """Return a row's record if it needs the queue's work now. If not, replace the row."""
        stored = self.get(row.key)
        if stored:
            due_queue, at = self.due_at(row.key, stored)
            if due_queue == queue and at <= self._clocks.wall:
                return stored
        elif stored is not None and self._buffer.unavailable_reason:
            return None
        self.due.remove(queue, row.at, row.key)
        if stored is not None:
            self.schedule(row.key, stored)
        return None

    def restore_missing_rows(self, records: list[tuple[bytes, bytes]]) -> int:
        """Add the rows that records provably lack, and return their number.

        A row can have any time up to the due time, so it cannot be looked up. It is missing if its
        whole queue begins later, which is true at the latest when the work is overdue.
        """
        due, wall, missing = self.due, self._clocks.wall, 0
        if due.rebuild_at is not None or not wall or not self._store.writable:
            return 0
        if wall < due.latest_wall:
            return 0  # The clock was just set back, and ``due_work.py`` has yet to notice.
        for key, stored in records:
            if not self._may_need_work(record_head(stored), stored):
                continue
            if actor_count(stored, record_offset(stored)) > self._actors_usual:
                due.add(RETIRE, 0, key)  # An actor can become obsolete without a write.
            queue, at = self.due_at(key, stored)
            partition = self._shared.ring.partition_of_engine_key(key)
            if queue == NOT_DUE or (queue != REAP and due.may_be_due(queue, partition, at)):
                continue
            if not due.has(REAP, 0, key):
                # The row may only be on its way from the ``EXAMINE`` queue.
                missing += not due.may_be_due(
                    EXAMINE, partition, self.examined_by(key, queue, wall)
                )
                self._add_row(queue, at, key, stored)
        return missing

    def is_reapable(self, key: bytes, record: bytes, expired_by: int) -> bool:
        """Return whether the record may be removed, provided that all owners agree on it."""
        if is_reapable(record, expired_by, self._max_clock_skew):
            return True
        kind = self._shared.kind_of(key)
        return kind is not None and kind.is_deleted(record)

    def without_data(self, key: bytes, copy: bytes) -> bytes:
        """Return the record, with its data removed if the value expired over an hour ago."""
        at = record_offset(copy)
        if (
            not record_flags(copy, at) & EXPIRES
            or not is_reapable(
                copy[at:],
                self._clocks.expired_by - EXPIRED_DATA_GRACE_US.value,
                self._max_clock_skew,
            )
            or self._shared.kind_of(key) is not None
        ):
            return copy
        EXPIRED_DATA_GRACE_US.note()
        return copy[:at] + without_data(copy[at:])

    def drop_data(self, key: bytes, held: bytes) -> bytes:
        """Discard a stored record's data if the value expired over an hour ago.

        Return the record that is stored afterwards.
        """
        copy = self.without_data(key, held)
        if copy == held or not self._store.writable:
            return held
        self.write(key, held, copy)
        return copy
