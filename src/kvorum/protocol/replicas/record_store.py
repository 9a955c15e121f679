"""This node's records, together with the indexes that every write updates.

Every write of a record goes through ``RecordStore.write``, and every removal through ``forget``.
Both receive the previously stored record, so that they can incrementally update three things that
would otherwise need a scan of all records:

- the Merkle trees for anti-entropy (``model/merkle.py``);
- the statistics of each table (``table_stats.py``);
- the reap candidates: the keys of records that contain a tombstone, or that name more actors than
  the key has owners.

A record that becomes removable later, because it expires, waits in the expiry queue. Both that
queue and each partition's reap candidates are limited. If a key does not fit, its partition is
marked as **due** for a scan of the key's table at a certain time.
``features/tombstones/reap_scan.py`` examines the queued keys and runs the scans. So no tombstone is
overlooked, and tables without deletes or expiring values cost nothing.

Nothing can be reaped while another region is unavailable. To bound disk use during that time, each
owner drops the **data** of values that expired more than an hour ago, which leaves about as much as
a tombstone. The record still wins and loses against other versions as before (``without_data`` in
``model/records/merge.py``), so the owners need not agree on this step. If the other region has
extended the value's expiry, its version is newer and includes the data.
"""

from collections.abc import Callable
from itertools import chain, islice
from typing import Final

from mypy_extensions import i64

from kvorum.model.key_hashing import SPACE_HINTS, partition_range, table_id_of
from kvorum.model.merkle import MerkleTrees
from kvorum.model.records.hint import stored_record_of_hint
from kvorum.model.records.liveness import NEVER, is_live, live_until, may_be_deleted
from kvorum.model.records.merge import without_data
from kvorum.model.records.reapable import is_reapable, reapable_at
from kvorum.model.records.record import (
    EXPIRES,
    HAS_TOMBSTONE,
    actor_count,
    record_flags,
)
from kvorum.model.records.stored_record import (
    ENTRIES_SHIFT,
    FLAGS_SHIFT,
    VALUES_SHIFT,
    is_damaged,
    record_head,
    record_offset,
)
from kvorum.protocol.clock_monitor import PeerClocks
from kvorum.protocol.replicas.catch_up import CatchUp, Checkpoint, ExpirySchedule
from kvorum.protocol.replicas.expiry_queue import ExpiryQueue
from kvorum.protocol.replicas.table_stats import TableStatsIndex
from kvorum.protocol.shared_state import SharedState

# A clean shutdown saves the keys of records that are candidates for removal, such as tombstones.
# This is the maximum number of saved keys.
CHECKPOINT_CANDIDATES_MAX: Final = 4096
# Maximum number of candidates for removal, such as tombstones, that are tracked for one partition.
# A later scan finds any further candidates.
REAP_CANDIDATES_MAX: Final = 256
NOW: Final = 0  # The time in ``due`` for a partition that should be scanned immediately.
# If a partition's scan is due for this many tables, it reads all tables instead.
DUE_TABLES_MAX: Final = 64
ALL_TABLES: Final = b""  # In ``due_tables``, this stands for the ids of all tables.
# The contents of an expired value are kept this long before they may be discarded to save space.
# The clocks of two regions must differ by less than this.
EXPIRED_DATA_GRACE_US: Final = 3_600_000_000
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
        "_partitions",
        "_put",
        "_shared",
        "_store",
        "data_due",
        "due",
        "due_tables",
        "expiring",
        "many_actors",
        "table_stats",
        "trees",
        "unreaped",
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
        self._partitions = ring.partitions
        self._actors_usual: i64 = ring.n
        self._buffer = store.buffer
        self._put = store.put  # The simulator replaces ``Store.put`` to observe writes.
        # Whether the simulator has replaced ``Store.put`` to observe writes. If it has not,
        # ``write`` bypasses ``Store.put`` and calls the write buffer directly, which is faster.
        self._is_watched = store.put != store.buffer.put
        self._observers: dict[bytes, list[Callable[[bytes], None]]] = {}  # By table id.
        self._all_tables_observer: Callable[[bytes], None] | None = None
        self._has_observers = False  # Compiled code tests this faster than the dictionary.
        # The next two dictionaries hold the keys of records that may be removable (reap
        # candidates), by partition. A record may have changed since it was listed, so it is
        # examined again before it is removed.
        self.unreaped: dict[int, dict[bytes, None]] = {}  # Records that may be deleted.
        # Records whose version vector has more entries than the key has owners, so that some
        # entries may be obsolete.
        self.many_actors: dict[int, dict[bytes, None]] = {}
        # For each partition, the wall time at which it should be scanned for more tombstones and
        # expired records to remove.
        self.due: dict[int, int] = {}
        # For each partition, the wall time at which it should be scanned for expired values whose
        # contents can be discarded.
        self.data_due: dict[int, int] = {}
        # For each partition, the ids of the tables that its next scan must read.
        self.due_tables: dict[int, dict[bytes, None]] = {}
        self.expiring = ExpiryQueue()

    def add_observer(self, table_id: bytes, observer: Callable[[bytes], None]) -> None:
        """Have a function receive the key of each record of a table that is written or removed.

        It is not called when a whole partition is dropped.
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
        return self._buffer.get(key)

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
        head = record_head(copy)
        if self._needs_tracking(head):
            self.track_for_reaping(key, copy)
        self.trees.change(key, held, copy)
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
        if self._has_observers:
            self.notify(key)
            if self._all_tables_observer is not None:
                self._all_tables_observer(key)
        if is_damaged(held):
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
        if self._has_observers:
            self.notify(key)
        self.remove_candidate(self.unreaped, key)
        self.remove_candidate(self.many_actors, key)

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
            for by_partition in (self.unreaped, self.many_actors, self.due, self.data_due):
                by_partition.pop(partition, None)
        if leaves:
            self.table_stats.drop(leaves, leaves + self.trees.estimate_nonempty())

    def remove_candidate(self, notes: dict[int, dict[bytes, None]], key: bytes) -> None:
        """Remove a key from the candidates for tombstone removal.

        The partition's entry stays in ``notes``, even if it is empty, until the partition is next
        examined.
        """
        noted = notes.get(self._shared.ring.partition_of_engine_key(key))
        if noted:
            noted.pop(key, None)

    def _needs_tracking(self, head: i64) -> bool:
        """Return whether ``track_for_reaping`` has anything to do for a record with this head."""
        return (
            head >> FLAGS_SHIFT & REAPABLE_FLAGS != 0
            or head >> ENTRIES_SHIFT & 0xFFFF > self._actors_usual
            or head >> VALUES_SHIFT == 0
        )

    def track_for_reaping(self, key: bytes, copy: bytes) -> None:
        """Track a record for cleanup if it may be deleted, expires or has obsolete metadata.

        The record becomes a candidate for removal, or is scheduled to be examined later.
        """
        offset = record_offset(copy)
        if may_be_deleted(copy, offset):
            self._add_candidate(self.unreaped, key)
        elif record_flags(copy, offset) & EXPIRES:
            self.schedule_expiry(key, copy[offset:])
        if actor_count(copy, offset) > self._actors_usual:
            self._add_candidate(self.many_actors, key)

    def track_all_for_reaping(self, rows: list[tuple[bytes, bytes]]) -> None:
        """Call ``track_for_reaping`` for those of the records that need it."""
        for key, copy in rows:
            if self._needs_tracking(record_head(copy)):
                self.track_for_reaping(key, copy)

    def track_scanned(self, key: bytes, copy: bytes, expired_by: int) -> None:
        """Make a scanned record a candidate for removal if it has a tombstone or has expired.

        The caller must have checked that the partition has room for another candidate.
        """
        offset = record_offset(copy)
        if record_flags(copy, offset) & EXPIRES and self.is_reapable(
            key, copy[offset:], expired_by
        ):
            self._add_candidate(self.unreaped, key)
            if is_live(copy, offset, 0):
                at = self._shared.env.wall + EXPIRED_DATA_GRACE_US
                _put_earlier(self.data_due, self._note_due_table(key), at)
        else:
            self.track_for_reaping(key, copy)

    def is_reapable(self, key: bytes, record: bytes, expired_by: int) -> bool:
        """Return whether the record may be removed, provided that all owners agree on it."""
        if is_reapable(record, expired_by, self._max_clock_skew):
            return True
        kind = self._shared.kind_of(key)
        return kind is not None and kind.is_deleted(record)

    def schedule_expiry(self, key: bytes, record: bytes) -> None:
        """Have a record examined when it expires or becomes removable, if it ever does."""
        at = reapable_at(record, self._max_clock_skew)
        if at == NEVER:
            return
        if self._shared.kind_of(key) is not None:
            # In an atomic table, the leader's clock alone decides when a value expires, so the
            # margin for clock skew does not apply.
            expiry = live_until(record, 0)
            if expiry > self._shared.env.wall:
                at = expiry - self._max_clock_skew
        self.examine_at(key, at)

    def examine_at(self, key: bytes, at: int) -> None:
        """Have a record examined when the wall time ``at`` has passed on all nodes."""
        expiring = self.expiring
        expiring.add(key, max(at, 0))
        while expiring.is_overfull:
            latest, latest_at = expiring.pop_latest()
            self.schedule_scan(latest, latest_at)

    def schedule_scan(self, key: bytes, at: int) -> None:
        """Like ``examine_at``, but by a scan of the key's table in the key's partition."""
        partition = self._note_due_table(key)
        _put_earlier(self.due, partition, at)
        # While another region is unavailable, only atomic tables can delete expired values.
        is_atomic = self._shared.kind_of(key) is not None
        _put_earlier(self.data_due, partition, at if is_atomic else at + EXPIRED_DATA_GRACE_US)

    def scan_soon(self, partition: int, table_ids: list[bytes]) -> None:
        """Make a scan of some tables in a partition due at once."""
        self.due_tables.setdefault(partition, {}).update(dict.fromkeys(table_ids))
        self.due[partition] = self.data_due[partition] = NOW

    def _note_due_table(self, key: bytes) -> int:
        """Add a key's table to the next scan of the key's partition, and return the partition."""
        partition = self._shared.ring.partition_of_engine_key(key)
        tables = self.due_tables.setdefault(partition, {})
        tables[table_id_of(key) if len(tables) < DUE_TABLES_MAX else ALL_TABLES] = None
        return partition

    def without_data(self, key: bytes, copy: bytes) -> bytes:
        """Return the record, with its data removed if the value expired over an hour ago."""
        at = record_offset(copy)
        if (
            not record_flags(copy, at) & EXPIRES
            or not is_reapable(
                copy[at:],
                self._clocks.expired_by - EXPIRED_DATA_GRACE_US,
                self._max_clock_skew,
            )
            or self._shared.kind_of(key) is not None
        ):
            return copy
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

    def recheck_in_next_round(self, key: bytes) -> None:
        """Queue a record for the next tombstone removal, as another owner's version differs."""
        self._add_candidate(self.many_actors, key)

    def candidate_capacity(self, partition: int) -> int:
        """Return how many more keys fit into the partition's list of candidates for removal."""
        candidates = (self.unreaped, self.many_actors)
        return REAP_CANDIDATES_MAX - max(
            len(by_partition.get(partition, ())) for by_partition in candidates
        )

    def save_candidates(self, checkpoint: Checkpoint) -> None:
        """Add the candidates for removal, the expiry queue and the scan times to a checkpoint."""
        notes = (*self.unreaped.values(), *self.many_actors.values())
        keys = dict.fromkeys(chain.from_iterable(notes))
        for key in islice(keys, CHECKPOINT_CANDIDATES_MAX, None):
            self.due[self._note_due_table(key)] = NOW
        checkpoint.noted = list(islice(keys, CHECKPOINT_CANDIDATES_MAX))
        due, queued = {**self.due}, self.expiring.items()
        scans = [(number, at, list(self.due_tables[number])) for number, at in due.items()]
        checkpoint.expiry = ExpirySchedule(queued, scans)
        # Compatibility with 4d77673: after a rollback, it finds expired values only by scans.
        for key, at in queued:
            _put_earlier(due, self._shared.ring.partition_of_engine_key(key), at)
        checkpoint.due = sorted(due.items())

    def restore_candidates(self, checkpoint: Checkpoint) -> None:
        """Restore what ``save_candidates`` saved, except candidates that are not removable."""
        schedule = checkpoint.expiry
        if schedule is None:
            schedule = ExpirySchedule(
                [], [(number, at, [ALL_TABLES]) for number, at in checkpoint.due]
            )
        for partition, at, tables in schedule.scans:
            if 0 <= partition < self._partitions:
                self.due[partition] = self.data_due[partition] = at
                self.due_tables[partition] = dict.fromkeys(tables)
        for key, at in schedule.queued:
            self.examine_at(key, at)
        for key in checkpoint.noted:
            held = self.get(key)
            if held:
                self.track_scanned(key, held, NEVER - 1)
            elif held is not None and self._buffer.unavailable_reason:
                self.due[self._note_due_table(key)] = NOW

    @property
    def candidate_count(self) -> int:
        """The number of records that are listed as candidates for removal."""
        notes = (*self.unreaped.values(), *self.many_actors.values())
        return sum(len(noted) for noted in notes)

    def _add_candidate(self, notes: dict[int, dict[bytes, None]], key: bytes) -> None:
        partition = self._shared.ring.partition_of_engine_key(key)
        noted = notes.get(partition)
        if noted is None:
            notes[partition] = {key: None}
        elif len(noted) < REAP_CANDIDATES_MAX:
            noted[key] = None
        elif key not in noted:
            self.due[self._note_due_table(key)] = NOW


def _put_earlier(times: dict[int, int], partition: int, at: int) -> None:
    """Set a partition's time to ``at``, unless it already has an earlier one."""
    if at < times.get(partition, NEVER):
        times[partition] = at
