"""The write buffer, which presents the memtables, the WAL and the engine as one ordered map.

A put goes into a dict, the *active memtable*, and appends an entry to the write-ahead log (WAL).
The put is readable immediately. It survives a process crash after the WAL write at the end of the
event loop iteration, and a power loss after the next sync. When the memtable is large enough, it is
*frozen* and the WAL starts a new segment. The frozen memtable is flushed to the engine, and its WAL
segments are then removed. Reads check the active memtable, the frozen memtable and the engine, in
that order.

This is the buffered write of section 5 of the Dynamo paper, made safe by the WAL. Clients do not
wait for the engine, in which a small commit takes several times as long, and all engines have the
same durability and recovery behavior.

**Dropped ranges.** A drop clears the range in the active memtable and masks it in the layers below.
Within one layer, all drops therefore precede all records, and replay and flush apply them in that
order. A drop can also be confined to the records of one table.

**Write order.** A frozen memtable may be flushed only when ``durable_position`` has reached its
last entry, so the engine is never ahead of the synced WAL. Replay overwrites and never merges, so
it is harmless if the engine already has the entries.

**Reads** run on the event loop without yielding, so a memtable cannot be retired during a read.
``prefetch.py`` keeps them from waiting for the disk.

**Quarantine.** Every record in the engine has a CRC over its key and value. A record that fails
this check, or that the engine cannot read, is quarantined: ``get`` returns ``b""`` for it (which
means "damaged" rather than "not found"), scans skip it, and the next put of its key replaces it.

**Damage** that is not confined to the value of one row is also passed to ``report_damage``, and
the node then refills itself (``protocol/health/repair.py``).
"""

from collections import deque
from collections.abc import Callable
from enum import Enum
from itertools import islice
from struct import Struct
from typing import Final
from zlib import crc32

from kvorum.base.overrides import override
from kvorum.base.thresholds import FLUSH_BYTES, OVERLAY_BYTES_MAX, QUARANTINE_MAX
from kvorum.model.key_hashing import TABLE_ID_BYTES, is_in_record_space, table_id_of
from kvorum.model.keyspace import BEYOND_HINTS, SPACE_HINTS, SPACE_RECORDS
from kvorum.storage.engine import (
    SCAN_BYTES,
    Commit,
    Engine,
    EngineDamaged,
    EngineFailed,
    EngineFull,
    Ranges,
    Rows,
    StorageError,
)
from kvorum.storage.engines.memory import MemoryEngine
from kvorum.storage.expected_rows import ExpectedRows
from kvorum.storage.flipped_bit import NO_SINGLE_BIT, flipped_byte
from kvorum.storage.key_ranges import add_range, has_key, has_range, parts_outside
from kvorum.storage.layout import RecordLayout
from kvorum.storage.prefetch import Prefetcher, Wait
from kvorum.storage.removed_values import RemovedValues
from kvorum.storage.scan_window import Scan
from kvorum.storage.sorted_keys import SortedKeys
from kvorum.storage.wal import WalSyncTicket, WriteAheadLog
from kvorum.storage.wal_replay import DELETE, DROP, DROP_TABLE_RANGE, PUT

# A memtable value which means that the key was deleted. It hides any older value in the frozen
# memtable or the engine.
DELETED: Final = b""
QUARANTINED: Final = b""  # The result of `get` for a record that exists but is damaged.
# Recent engine reads are cached, because most keys are read twice in quick succession: by a
# client's get, and again by the following put.
# The cache consists of a current and a previous dict, each with up to this many keys and bytes.
READ_CACHE_KEYS: Final = 4096
READ_CACHE_BYTES: Final = 4 << 20
CACHED_RECORD_BYTES_MAX: Final = 64 << 10  # Larger records are not cached.
ABSENT: Final = b""  # A cache value which means that the engine has no such key.
# Asking the system whether the event loop has waited for the disk costs as much as a read. It is
# done at most once in this interval, at the end of an iteration or after this many engine reads.
DISK_CHECK_INTERVAL_NS: Final = 5_000_000
DISK_CHECK_READS: Final = 16

RECORD_SPACE_BYTE: Final = 1
NO_POSITION: Final = -1

DEFAULT_FREEZE_BYTES: Final = 8 << 20
DEFAULT_LIMIT_BYTES: Final = 64 << 20
# The maximum number of keys that one step of a scan examines, unless the scan's limit is higher.
STRIDE_MAX: Final = 1024
# The cost of a flush, and of each key in it, in units of one key that a scan skips.
SKIPS_PER_FLUSH: Final = 20_000
SKIPS_PER_FLUSHED_KEY: Final = 8
ENTRY_OVERHEAD_BYTES: Final = 160  # The memory overhead of a dict slot and two bytes objects.
# Flushing a record of a dropped range takes about as long as flushing this much of a memtable.
DROPPED_RECORD_BYTES: Final = 64

_crc_field: Final = Struct("<I")
_unpack_crc: Final = _crc_field.unpack_from
_pack_crc: Final = _crc_field.pack


def add_checksum(key: bytes, entry: bytes) -> bytes:
    """Prepend the checksum to a record, which gives the form in which an engine stores it."""
    return _pack_crc(crc32(entry, crc32(key))) + entry


def strip_checksum(key: bytes, stored: bytes) -> bytes:
    """Verify and remove the checksum of a value from an engine. Return ``b""`` if it is damaged."""
    entry = stored[4:]
    return entry if entry and crc32(entry, crc32(key)) == _unpack_crc(stored)[0] else b""


def _wrong_row(key: bytes) -> str:
    return f"the storage engine has lost or altered the row {key[:33].hex()}"


class FlushTooSlow(StorageError):
    """The write buffer is full, although neither the disk nor the engine has failed."""


class MemtableState(Enum):
    """The stages that a memtable passes through, in this order."""

    ACTIVE = 1  # It accepts writes.
    FROZEN = 2  # It accepts no more writes, and is waiting to be flushed or being flushed.
    FLUSHED = 3  # The engine has all of its writes.


class Memtable:
    """An in-memory table of writes that have not been flushed to the engine yet."""

    __slots__ = (
        "bytes",
        "drops",
        "entries",
        "has_drops",
        "next_segment",
        "order",
        "position",
        "skipped_keys",
        "start_count",
        "state",
        "summary",
        "table_drops",
        "value_bytes",
    )  # fmt: skip

    def __init__(self) -> None:
        self.state = MemtableState.ACTIVE
        self.entries: dict[bytes, bytes] = {}  # Only the write buffer and `order` modify this dict.
        self.order = SortedKeys(self.entries)
        # The dropped key ranges, maintained by `add_range`.
        self.drops: list[tuple[bytes, bytes]] = []
        # For each table id, the ranges of engine keys in which only that table was dropped.
        self.table_drops: dict[bytes, Ranges] = {}
        self.has_drops = False  # Whether a range was dropped in either way.
        self.skipped_keys = 0  # How many removed keys scans have stepped over.
        self.bytes = 0  # The estimated memory use.
        # The size of all values that were put, including replaced ones, less those already flushed.
        self.value_bytes = 0
        # The remaining attributes are set when the memtable is frozen.
        self.position = 0  # The position of the last entry, which must be durable before the flush.
        self.next_segment = 0  # The memtable's entries are in the WAL segments below this number.
        # How many times the store has been started. The flush records this number in the engine.
        self.start_count = 0
        # The commit that must reach the engine before any of the entries (see ``summary.py``).
        self.summary: Commit | None = None

    def hides(self, key: bytes) -> bool:
        """Return whether this memtable overrides any older value of the key."""
        return key in self.entries or (self.has_drops and self.has_dropped(key))

    def has_dropped(self, key: bytes) -> bool:
        """Return whether a key is in a dropped range."""
        if self.table_drops and is_in_record_space(key):
            ranges = self.table_drops.get(table_id_of(key))
            if ranges is not None and has_key(ranges, key):
                return True
        return len(self.drops) > 0 and has_key(self.drops, key)

    def table_keys(self, table: bytes, lo: bytes, hi: bytes) -> list[bytes]:
        """Return the keys of one table's entries in a range of records."""
        keys = self.order.between(lo, hi, len(self.entries))
        return [key for key in keys if table_id_of(key) == table]


class WriteBuffer:
    """An ordered map from engine keys to stored records. Only the event loop may use it.

    A volatile node has no WAL attached. Positions are still counted, but never become durable.
    """

    __slots__ = (
        "_active",
        "_aged_position",
        "_cache",
        "_cache_bytes",
        "_caches_reads",
        "_check_disk_waits",
        "_clock_ns",
        "_damaged_keys",
        "_disk_check_due",
        "_engine_get",
        "_old_cache",
        "_postponed_from",
        "_postponed_to",
        "_quarantine",
        "_replayed_keys",
        "_scans_avoid_drops",
        "_trusted",
        "_unchecked_reads",
        "damage",
        "derived_rows",
        "engine",
        "expected",
        "failed",
        "flush_error",
        "flush_requested",
        "freeze_bytes",
        "frozen",
        "has_prefetched_rows",
        "has_unreadable_records",
        "is_cold",
        "is_key_intact",
        "layout",
        "limit_bytes",
        "log",
        "notes_reads",
        "on_damage",
        "on_freeze",
        "on_quarantine",
        "position",
        "prefetcher",
        "quarantine_count",
        "read_keys",
        "read_scans",
        "removed_values",
        "start_count",
        "unavailable_reason",
        "was_misled",
    )  # fmt: skip

    def __init__(
        self,
        engine: Engine,
        freeze_bytes: int = DEFAULT_FREEZE_BYTES,
        limit_bytes: int = DEFAULT_LIMIT_BYTES,
    ) -> None:
        self.engine = engine
        self.layout = RecordLayout(engine)  # Records are read and written only through this.
        self.log: WriteAheadLog | None = None
        self.freeze_bytes = freeze_bytes
        self.limit_bytes = limit_bytes
        self._engine_get = self.layout.get
        self._trusted = engine.capabilities.trusted
        # Do not cache reads from a "trusted" engine. Such an engine is an in-memory dict, so a
        # cache would not make it faster.
        self._caches_reads = not self._trusted
        # The most recently cached engine reads. When this dict is full, it becomes ``_old_cache``.
        self._cache: dict[bytes, bytes] = {}
        self._cache_bytes = 0
        # The engine reads that were cached before the current ``_cache`` was started.
        self._old_cache: dict[bytes, bytes] = {}
        self._active = Memtable()
        self.frozen: Memtable | None = None
        # Receives the position of each memtable that is frozen, and returns `Memtable.summary`.
        self.on_freeze: Callable[[int], Commit | None] | None = None
        # Returns further rows for each memtable that is frozen. They are flushed but not logged, so
        # their owner must derive them again after a restart (see ``take_replayed_keys``).
        self.derived_rows: Callable[[], Rows] | None = None
        self._replayed_keys: list[bytes] = []
        self.removed_values = RemovedValues()  # Only the callers know what their writes replace.
        # Whether to flush soon, even if the memtable is empty, for example to store a new summary.
        self.flush_requested = False
        self.position = 0
        # The entries between these positions need no sync of their own (see ``postpone_sync``).
        self._postponed_from = self._postponed_to = NO_POSITION
        self._aged_position = 0  # The position at the last call of ``age_postponed_sync``.
        # How many times the store has been started. Each flush records this number in the engine.
        self.start_count = 0
        # The reason why the last engine read failed, if the failure was transient and the record
        # might therefore be intact. The reason is saved here because the engine can recover, and
        # forget the reason, before a caller asks for it.
        self.unavailable_reason: EngineFull | None = None
        # The reason why the last flush failed, while the flush is being retried.
        self.flush_error: EngineFull | None = None
        # The reason for a permanent failure of the engine. WAL failures are recorded in
        # ``log.failed``.
        self.failed: EngineFailed | None = None
        self._quarantine: dict[bytes, None] = {}
        # Damaged keys, in the order of their discovery.
        self._damaged_keys: deque[bytes] = deque(maxlen=QUARANTINE_MAX.value)
        self.quarantine_count = 0
        # Called with each key that is quarantined. It must not use the store.
        self.on_quarantine: Callable[[bytes], None] | None = None
        self.damage = ""  # The first damage that was reported, if any.
        # Whether damage has made a read of records or hints fail.
        self.has_unreadable_records = False
        # Whether the engine has returned a wrong result that no checksum of a row has revealed.
        self.was_misled = False
        self._scans_avoid_drops = False  # Whether a dropped range is known to be unreadable.
        self.on_damage: Callable[[str], None] | None = None
        self.expected: ExpectedRows | None = None  # None without a WAL, and during its replay.
        # Tells whether the key of a row is right, if more than one bit of the row is wrong.
        self.is_key_intact: Callable[[bytes, bytes], bool] | None = None
        # With ``notes_reads``, these collect the gets and scans of records that have used the
        # engine, with their results, until ``protocol/replicas/read_checks.py`` takes them.
        self.notes_reads = False
        self.read_keys: dict[bytes, bytes | None] = {}
        self.read_scans: list[tuple[Ranges, Rows]] = []
        # The runtime sets this if it can read from the engine in other threads.
        self.prefetcher: Prefetcher | None = None
        self.is_cold = False  # Whether requests should prefetch. The prefetcher maintains this.
        self.has_prefetched_rows = False  # The prefetcher maintains this too.
        self._check_disk_waits: Callable[[], None] | None = None
        self._clock_ns: Callable[[], int] = int
        self._disk_check_due = 0
        self._unchecked_reads = 0

    # Writing.

    def put(self, key: bytes, entry: bytes) -> None:
        """Store a record, which must not be empty.

        The record is readable immediately, and is written to the WAL at the end of the iteration.
        """
        active = self._active
        active.entries[key] = entry
        active.bytes += len(key) + len(entry) + ENTRY_OVERHEAD_BYTES
        active.value_bytes += len(entry)
        self.position += 1
        log = self.log
        if log is not None:
            log.add(PUT, key, entry)

    def delete(self, key: bytes) -> None:
        """Remove a key entirely. (A client's delete stores a tombstone instead.)"""
        self._active.entries[key] = DELETED
        self._log_entry(DELETE, key, b"")

    def drop_range(self, lo: bytes, hi: bytes) -> None:
        """Remove every key with ``lo <= key < hi``, using a single WAL entry."""
        self._active.order.remove_between(lo, hi)
        add_range(self._active.drops, lo, hi)
        self._active.has_drops = self._active.has_drops or lo < hi
        self._log_entry(DROP, lo, hi)

    def drop_table_range(self, table: bytes, lo: bytes, hi: bytes, records: int = 0) -> None:
        """Remove one table's records with ``lo <= key < hi``, using a single WAL entry.

        The flush removes only rows under table keys, so the store must not be volatile. The number
        of ``records`` counts toward the memtable's size, because the flush must remove each.
        """
        active = self._active
        active.bytes += records * DROPPED_RECORD_BYTES
        active.order.remove(active.table_keys(table, lo, hi))
        add_range(active.table_drops.setdefault(table, []), lo, hi)
        active.has_drops = True
        self._log_entry(DROP_TABLE_RANGE, table + lo, hi)

    def log_note(self, key: bytes, note: bytes) -> None:
        """Write a note to the WAL, as the delete of an unused key (see ``wal_records.py``)."""
        self._active.entries[key] = DELETED
        self._log_entry(DELETE, key, note)

    def _log_entry(self, operation: int, key: bytes, value: bytes) -> None:
        self.position += 1
        self._active.bytes += len(key) + len(value) + ENTRY_OVERHEAD_BYTES
        if self.log is not None:
            self.log.add(operation, key, value)

    def apply_replayed(self, operation: int, key: bytes, value: bytes) -> None:
        """Apply a WAL entry during replay, before the WAL is attached."""
        if operation == PUT:
            self.put(key, value)
            self._replayed_keys.append(key)
        elif operation == DELETE:
            self.delete(key)
        elif operation == DROP_TABLE_RANGE:
            self.drop_table_range(key[:TABLE_ID_BYTES], key[TABLE_ID_BYTES:], value)
        else:
            self.drop_range(key, value)

    def replayed_records(self) -> Rows:
        """Return the records that the replayed entries have stored, in no particular order."""
        entries = self._active.entries.items()
        return [(key, entry) for key, entry in entries if entry and is_in_record_space(key)]

    def take_replayed_keys(self) -> list[bytes]:
        """Return the keys of the replayed puts in the order of the WAL, and forget them."""
        keys, self._replayed_keys = self._replayed_keys, []
        return keys

    def discard_replayed(self) -> None:
        self._active = Memtable()
        self._replayed_keys = []

    def attach(self, log: WriteAheadLog) -> None:
        """Start writing to a WAL, after all of its entries have been replayed."""
        assert self.frozen is None, "the WAL is attached before the first flush"
        self.log = log
        self.position = log.written_position

    # Reading.

    def get(self, key: bytes) -> bytes | None:
        """Return the stored record, None if there is none, or ``b""`` if it is damaged."""
        active = self._active
        entry = active.entries.get(key)
        if entry is not None:
            return entry or None
        if active.has_drops and active.has_dropped(key):
            return None
        frozen = self.frozen
        if frozen is not None:
            entry = frozen.entries.get(key)
            if entry is not None:
                return entry or None
            if frozen.has_drops and frozen.has_dropped(key):
                return None
        entry = self._cache.get(key)
        if entry is None:
            entry = self._old_cache.get(key)
        if entry is not None:
            return entry or None
        entry = self._read_engine(key)
        if self._caches_reads and (entry is None or 0 < len(entry) <= CACHED_RECORD_BYTES_MAX):
            if len(self._cache) >= READ_CACHE_KEYS or self._cache_bytes >= READ_CACHE_BYTES:
                self._old_cache = self._cache
                self._cache, self._cache_bytes = {}, 0
            self._cache[key] = cached = entry or ABSENT
            self._cache_bytes += len(cached)
        return entry

    def _read_engine(self, key: bytes) -> bytes | None:
        """Read a key from the engine, bypassing the memtables."""
        self._unchecked_reads += 1
        if not self._unchecked_reads % DISK_CHECK_READS:
            self._check_disk()
        try:
            if self.is_cold and self.prefetcher is not None:
                stored = self.prefetcher.get(key)
            else:
                stored = self._engine_get(key)
        except EngineFailed as error:
            # After a transient error, nothing is known about the record. This read reports the
            # record as damaged, but does not quarantine it. `unavailable_reason` tells callers that
            # they must not overwrite the record.
            away = self.engine.away
            if away or isinstance(error, EngineFull):
                text = away or str(error) or "the storage engine is unavailable"
                self.unavailable_reason = EngineFull(text)
                return QUARANTINED
            self.unavailable_reason = None
            self.on_engine_error(error, key)
            return self._add_to_quarantine(key)
        self.unavailable_reason = None
        if self._trusted:
            return stored
        if stored is not None:
            stored = strip_checksum(key, stored) or self._add_to_quarantine(key)
        if key[0] == RECORD_SPACE_BYTE:
            if self.notes_reads:
                self.read_keys[key] = stored
        elif stored == b"":
            if key < SPACE_RECORDS:  # Nothing can supply the node's own state again.
                self.report_wrong_row(key)
        elif self.expected is not None and self.expected.is_wrong(key, stored):
            self.report_wrong_result(_wrong_row(key))
        return stored

    def scan(
        self, lo: bytes, hi: bytes, limit: int, reverse: bool = False, most_bytes: int = SCAN_BYTES
    ) -> Rows:
        """Return up to ``limit`` (key, record) rows with ``lo <= key < hi``, in order.

        With ``reverse``, return the last rows of the range in descending order.

        As with an engine, the scan stops early once the values exceed ``most_bytes``. To read an
        entire range, continue from the last key plus a zero byte until the result is empty. In
        reverse, use the last key as the next ``hi``. Quarantined records are skipped. Raises
        `EngineFailed`.
        """
        rows: list[tuple[bytes, bytes]] = []
        size = 0
        # The number of keys to examine doubles at each step, so that long sequences of deleted keys
        # are skipped quickly.
        stride = 1
        while lo < hi and len(rows) < limit:
            wanted = max(limit - len(rows), stride)
            step_rows, low, high = self._scan_once(lo, hi, wanted, reverse, most_bytes - size)
            if self.notes_reads and SPACE_RECORDS <= low < high <= SPACE_HINTS:
                self.read_scans.append(([(low, high)], step_rows))
            if reverse:
                hi = low
            else:
                lo = high
            stride = min(2 * stride, STRIDE_MAX)
            for row in step_rows:
                rows.append(row)
                size += len(row[1])
                if size > most_bytes or len(rows) == limit:
                    return rows
            if lo < hi:
                self._active.skipped_keys += wanted - len(step_rows)
        return rows

    def _scan_once(
        self, lo: bytes, hi: bytes, limit: int, reverse: bool, most_bytes: int
    ) -> tuple[list[tuple[bytes, bytes]], bytes, bytes]:
        """Scan the first part of a range, merging the memtables and the engine.

        With ``reverse``, the last part is scanned. Returns the rows, and the start and end of the
        part for which the rows are complete.
        """
        active, frozen = self._active, self.frozen
        engine_rows = self._scan_engine([(lo, hi)], limit, reverse, most_bytes, b"")
        if len(engine_rows) == limit or sum(len(stored) for _, stored in engine_rows) > most_bytes:
            # The engine might have more rows in this range, so the result is complete only up to
            # the last row that the engine returned.
            lo, hi = _up_to(engine_rows[-1][0], lo, hi, reverse)
        active_keys = active.order.between(lo, hi, limit, reverse)
        if len(active_keys) == limit:
            lo, hi = _up_to(active_keys[-1], lo, hi, reverse)
        frozen_keys: list[bytes] = []
        if frozen is not None:
            frozen_keys = frozen.order.between(lo, hi, limit, reverse)
            if len(frozen_keys) == limit:
                lo, hi = _up_to(frozen_keys[-1], lo, hi, reverse)
        intact = engine_rows if self._trusted else self._checked(engine_rows)
        has_drops = active.has_drops or (frozen is not None and frozen.has_drops)
        if not (active_keys or frozen_keys or has_drops):
            return intact, lo, hi  # The memtables change nothing in this range.
        merged = dict(intact)
        if frozen is not None:
            _mask(merged, frozen)
            for key in frozen_keys:
                merged[key] = frozen.entries[key]
        _mask(merged, active)
        for key in active_keys:
            merged[key] = active.entries[key]
        keys = [key for key in merged if lo <= key < hi and merged[key]]
        keys.sort(reverse=reverse)
        if len(keys) > limit:
            del keys[limit:]
            lo, hi = _up_to(keys[-1], lo, hi, reverse)
        return [(key, merged[key]) for key in keys], lo, hi

    def scan_runs(
        self, runs: Ranges, limit: int, most_bytes: int, table: bytes = b""
    ) -> tuple[Rows, bytes]:
        """Return the rows of several sorted, disjoint ranges, and the key at which to resume.

        The limits apply as in ``scan``. All rows of the ranges before the returned key are
        included. With a ``table``, the records of other tables may be left out.
        """
        end = runs[-1][1]
        engine_rows = self._scan_engine(runs, limit, False, most_bytes, table)
        if (
            len(engine_rows) >= limit
            or sum([len(stored) for _, stored in engine_rows]) > most_bytes
        ):
            # The engine might have more rows in these ranges, so the result is complete only up to
            # the last row that the engine returned.
            end = engine_rows[-1][0] + b"\0"
        rows = engine_rows if self._trusted else self._checked(engine_rows)
        for memtable in (self.frozen, self._active):
            if memtable is not None and (
                memtable.has_drops or memtable.order.between(runs[0][0], end, 1)
            ):
                rows, end = _merge_memtable(rows, memtable, runs, end, limit)
        size = 0
        for count, row in enumerate(rows, 1):
            size += len(row[1])
            if size > most_bytes or count == limit:
                rows, end = rows[:count], row[0] + b"\0"
                break
        if self.notes_reads and SPACE_RECORDS <= runs[0][0] < end <= SPACE_HINTS:
            self.read_scans.append(([(lo, min(hi, end)) for lo, hi in runs if lo < end], rows))
        return rows, end

    def _scan_engine(
        self, runs: Ranges, limit: int, reverse: bool, most_bytes: int, table: bytes
    ) -> Rows:
        lo, hi, frozen = runs[0][0], runs[-1][1], self.frozen
        if has_range(self._active.drops, lo, hi) or (
            frozen is not None and has_range(frozen.drops, lo, hi)
        ):
            return []
        if self._scans_avoid_drops and self._active.drops:
            return self._scan_around_drops(runs, limit, reverse, most_bytes)
        if self.has_prefetched_rows and self.prefetcher is not None and limit > 0:
            rows = self.prefetcher.rows(Scan(runs, limit, reverse, most_bytes, table))
            if rows is not None:
                return rows
        self._unchecked_reads += 1
        if not self._unchecked_reads % DISK_CHECK_READS:
            self._check_disk()
        try:
            return self.layout.scan(runs, limit, reverse, most_bytes, table)
        except EngineFailed as error:
            self.on_engine_error(error, lo)
            raise

    def _scan_around_drops(self, runs: Ranges, limit: int, reverse: bool, most_bytes: int) -> Rows:
        rows: Rows = []
        parts = [part for lo, hi in runs for part in parts_outside(self._active.drops, lo, hi)]
        for lo, hi in parts[::-1] if reverse else parts:
            try:
                found = self.layout.scan([(lo, hi)], limit - len(rows), reverse, most_bytes, b"")
            except EngineFailed as error:
                self.on_engine_error(error, lo)
                raise
            rows += found
            most_bytes -= sum([len(stored) for _, stored in found])
            if len(rows) >= limit or most_bytes < 0:
                break
        return rows

    def _checked(self, engine_rows: list[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
        """Verify and remove the checksums of rows from the engine.

        Damaged rows are omitted. They are also quarantined, unless a memtable has a newer value or
        a delete for their key.
        """
        intact = []
        for key, stored in engine_rows:
            entry = strip_checksum(key, stored)
            if entry:
                intact.append((key, entry))
            elif not self.overrides(key):
                # A corrupt key stands for an unknown record, and hides others from searches.
                if not (key in self._quarantine or self._is_only_value_corrupt(key, stored)):
                    self.report_wrong_row(key)
                self._add_to_quarantine(key)
        return intact

    def _is_only_value_corrupt(self, key: bytes, stored: bytes) -> bool:
        """Return whether a corrupt row that a scan has found can be repaired under its key."""
        if key < SPACE_RECORDS or len(stored) <= 4:
            return False
        offset = flipped_byte(key + stored[4:], _unpack_crc(stored)[0])
        if offset != NO_SINGLE_BIT:
            return offset >= len(key)
        is_key_intact = self.is_key_intact
        return is_key_intact is not None and is_key_intact(key, stored[4:])

    def overrides(self, key: bytes) -> bool:
        """Return whether a memtable has a newer value or a delete for a key in the engine."""
        frozen = self.frozen
        return self._active.hides(key) or (frozen is not None and frozen.hides(key))

    # Prefetching.

    def is_in_memory(self, key: bytes) -> bool:
        """Return whether `get` can do without the engine."""
        return key in self._cache or key in self._old_cache or self.overrides(key)

    def prefetch(self, key: bytes, wait: Wait | None, now: int) -> bool:
        """Return whether a key can be read now. If not, see `Prefetcher.fetch`."""
        return not self.is_cold or self.prefetcher is None or self.prefetcher.fetch(key, wait, now)

    def read_ahead(self, keys: list[bytes]) -> None:
        """Wait for the disk once for several keys, in work that cannot wait for a prefetch."""
        prefetcher = self.prefetcher
        unread = {
            key
            for key in keys
            if not self.is_in_memory(key)
            and not (prefetcher is not None and prefetcher.has(key))
            and self.layout.get_may_wait(key)
        }
        if len(unread) > 1:
            try:
                self.layout.read_ahead(sorted(unread))
            except EngineFailed as error:
                self.on_engine_error(error)  # The reads that follow handle any other error.

    def is_prefetching(self, key: bytes, since: int) -> bool:
        return self.prefetcher is not None and self.prefetcher.is_reading_since(key, since)

    @property
    def background_waits(self) -> int:
        """How often background work was told to wait for a prefetch."""
        return 0 if self.prefetcher is None else self.prefetcher.background_waits

    def watch_disk_waits(self, clock_ns: Callable[[], int], check: Callable[[], None]) -> None:
        """Call ``check`` soon after the event loop has read from the engine."""
        self._clock_ns = clock_ns
        self._check_disk_waits = check

    def _check_disk(self) -> None:
        check, clock_ns = self._check_disk_waits, self._clock_ns
        if check is None:
            self._unchecked_reads = 0
        elif clock_ns() >= self._disk_check_due:
            self._disk_check_due = clock_ns() + DISK_CHECK_INTERVAL_NS
            self._unchecked_reads = 0
            check()

    # Damage and quarantine.

    def report_damage(self, reason: str) -> None:
        """Report that the files can no longer be trusted. In a real node, this may not return."""
        if not self.damage:
            self.damage = reason
            if self.on_damage is not None:
                self.on_damage(reason)

    def report_wrong_row(self, key: bytes) -> None:
        self.report_damage(_wrong_row(key))

    def report_wrong_result(self, reason: str) -> None:
        """Report damage that has misled the node, which must not act on this iteration's reads."""
        if not self.was_misled:
            self.was_misled, self.damage = True, ""
            self.report_damage(reason)

    def mask_unreadable(self, lo: bytes, hi: bytes) -> Rows:
        """Drop a range that the engine cannot read, and return the rows of the memtable in it."""
        active = self._active
        assert self.frozen is None, "the range is masked before the first flush"
        keys = active.order.between(lo, hi, len(active.entries))
        rows = [(key, active.entries[key]) for key in keys if active.entries[key]]
        self.drop_range(lo, hi)
        self._scans_avoid_drops, self.has_unreadable_records = True, False
        return rows

    def mask_unreadable_table(self, table: bytes, lo: bytes, hi: bytes) -> None:
        """Drop the rows under a table's table keys in a range that the engine cannot read."""
        layout, active = self.layout, self._active
        assert self.frozen is None, "the range is masked before the first flush"
        layout.skip_unreadable(table, lo, hi)
        # A drop also hides the rows of the memtable.
        kept = {key: active.entries[key] for key in active.table_keys(table, lo, hi)}
        self.drop_table_range(table, lo, hi)
        for key, entry in kept.items():
            if entry:
                self.put(key, entry)
            else:
                self.delete(key)
        self.has_unreadable_records = False

    def on_engine_error(self, error: Exception, key: bytes = BEYOND_HINTS) -> None:
        """Report an error of the engine if it proves damage. A failed read began at ``key``."""
        if isinstance(error, EngineDamaged) and not self.engine.away:
            if key < BEYOND_HINTS and not self.has_unreadable_records:
                self.has_unreadable_records, self.damage = True, ""  # Report it again.
            self.report_damage(str(error))

    def has_log_from(self, key: bytes) -> bool:
        """Return whether the engine should have the Raft entry ``key``, or a later one."""
        end = b"" if self.expected is None else self.expected.log_end(key)
        return end >= key and not self.overrides(end)

    def _add_to_quarantine(self, key: bytes) -> bytes:
        """Quarantine a damaged record, and return the value that `get` returns for it."""
        self._cache.pop(key, None)
        self._old_cache.pop(key, None)
        if key not in self._quarantine:
            self.quarantine_count += 1
            if QUARANTINE_MAX.is_reached_by(len(self._quarantine)):
                del self._quarantine[next(iter(self._quarantine))]
            self._quarantine[key] = None
            self._damaged_keys.append(key)
            # A window may still have the intact row, which would get back into its Merkle leaf.
            self.layout.discard_windows()
            if self.on_quarantine is not None:
                self.on_quarantine(key)
        return QUARANTINED

    def quarantined_since(self, count: int) -> list[bytes]:
        """Return the keys that were quarantined since ``quarantine_count`` had the value ``count``.

        Only the last `QUARANTINE_MAX` keys are remembered, so the list may be shorter than the
        difference between the counts.
        """
        new_count = min(self.quarantine_count - count, len(self._damaged_keys))
        return list(islice(self._damaged_keys, len(self._damaged_keys) - new_count, None))

    def quarantined(self) -> list[bytes]:
        """Return the keys that are currently quarantined.

        Writing a key ends its quarantine.
        """
        return [key for key in self._quarantine if not self.overrides(key)]

    def holds_damaged(self, lo: bytes, hi: bytes) -> bool:
        """Return whether a record with ``lo <= key < hi`` is known to be quarantined."""
        return any(lo <= key < hi and not self.overrides(key) for key in self._quarantine)

    # Writing the WAL, syncing and flushing.

    @property
    def bytes(self) -> int:
        """The memory used by both memtables."""
        frozen = self.frozen
        return self._active.bytes + (frozen.bytes if frozen is not None else 0)

    @property
    def unflushed_value_bytes(self) -> int:
        """The size of the values that are in the WAL, but not in the engine."""
        frozen = self.frozen
        return self._active.value_bytes + (frozen.value_bytes if frozen is not None else 0)

    @property
    def written_position(self) -> int:
        """Writes up to this position survive a crash of the process."""
        return self.log.written_position if self.log is not None else 0

    @property
    def durable_position(self) -> int:
        """Writes up to this position survive a power loss."""
        return self.log.durable_position if self.log is not None else 0

    @property
    def is_slow_to_scan(self) -> bool:
        """Whether scans have spent more time on skipping removed keys than a flush would take."""
        active = self._active
        return active.skipped_keys > SKIPS_PER_FLUSH + SKIPS_PER_FLUSHED_KEY * len(active.entries)

    @property
    def refusal(self) -> StorageError | None:
        """The reason why puts are currently refused, or None if they are accepted."""
        log = self.log
        if log is not None and (log.failed or log.refused):
            return log.failed or log.refused
        # Read the attribute only once, because another thread may change it.
        away = self.engine.away
        if self.failed or away:
            return self.failed or EngineFull(away)
        if self.bytes < self.limit_bytes:
            return None
        OVERLAY_BYTES_MAX.note()
        if self.flush_error is not None:
            return EngineFull(f"the write buffer is full: {self.flush_error}")
        return FlushTooSlow(
            "the write buffer is full: the storage engine cannot keep up with the writes"
        )

    @property
    def has_storage_fault(self) -> bool:
        """Whether puts are refused for a reason other than a flush that is merely slow."""
        refusal = self.refusal
        return refusal is not None and not isinstance(refusal, FlushTooSlow)

    def end_turn(self) -> bool:
        """Write this iteration's entries to the WAL. Return False on failure (see `refusal`)."""
        self._active.order.sort_new_keys()
        if self._unchecked_reads:
            self._check_disk()
        return self.log is None or self.log.write_pending(self.position)

    def postpone_sync(self, since: int) -> None:
        """Let the entries after a position wait for the next sync that something else needs.

        They must be recoverable from earlier entries, like the records of a committed Raft entry.
        """
        if since != self._postponed_to:
            self._postponed_from = since
        self._postponed_to = self.position

    def request_sync(self) -> None:
        """Undo ``postpone_sync``, because something waits for the current position."""
        self._postponed_from = self._postponed_to = NO_POSITION

    def age_postponed_sync(self) -> None:
        """Sync the entries that have waited since the last call. This is called periodically."""
        if self.durable_position < self._aged_position:
            self.request_sync()
        self._aged_position = self.position

    @property
    def essential_position(self) -> int:
        """The position of the last entry, disregarding the final ones whose sync is postponed."""
        return self._postponed_from if self.position == self._postponed_to else self.position

    @property
    def is_sync_postponed(self) -> bool:
        """Whether all entries that are not durable yet can do without a sync for now."""
        return (
            self.position == self._postponed_to
            and self.durable_position >= self._postponed_from
            and self.frozen is None
        )

    def begin_sync(self) -> WalSyncTicket | None:
        """Return the next sync, which may run in any thread, or None if none is needed."""
        return self.log.begin_sync() if self.log is not None else None

    def finish_sync(self, ticket: WalSyncTicket, error: OSError | None) -> None:
        """Record the result of a sync, on the event loop. ``error`` is None if it succeeded."""
        assert self.log is not None
        self.log.finish_sync(ticket, error)

    @property
    def empty(self) -> bool:
        """Whether both memtables are empty, which means that everything has been flushed."""
        return self.frozen is None and not self._active.entries and not self._active.has_drops

    @property
    def wants_freeze(self) -> bool:
        """Whether the active memtable is due for a flush and can be frozen.

        Only one memtable can be frozen at a time.
        """
        is_due = self._active.bytes >= self.freeze_bytes or self.flush_requested
        return is_due and self.frozen is None

    @property
    def is_flush_overdue(self) -> bool:
        """Whether the active memtable is full, but must wait for the flush of the frozen one."""
        return self.frozen is not None and self._active.bytes >= self.freeze_bytes

    def freeze(self) -> bool:
        """Freeze the active memtable for flushing. Return False if that is not possible now.

        This must be called between two event loop iterations.
        """
        if self.frozen is not None or (self.empty and not self.flush_requested):
            return False
        if self.log is not None and (
            self.written_position < self.position or not self.log.rotate()
        ):
            return False
        assert self.written_position <= self.position, "the WAL is never ahead of the memtable"
        frozen = self._active
        FLUSH_BYTES.note(frozen.bytes >= self.freeze_bytes)
        if self.derived_rows is not None:
            for key, row in self.derived_rows():
                frozen.entries[key] = row
                frozen.bytes += len(key) + len(row)
                frozen.value_bytes += len(row)
        frozen.state = MemtableState.FROZEN
        # Sort all keys now, on the event loop, because the flush will read them from another
        # thread.
        frozen.order.sort_new_keys(0)
        frozen.position = self.position
        frozen.next_segment = self.log.number if self.log is not None else 0
        frozen.start_count = self.start_count
        if self.expected is not None:
            self.expected.add(frozen)
        frozen.summary = self.on_freeze(self.position) if self.on_freeze is not None else None
        self.flush_requested = False
        self.frozen = frozen
        self._active = Memtable()
        return True

    @property
    def flushable(self) -> Memtable | None:
        """The frozen memtable if all of its WAL entries are durable, and otherwise None."""
        frozen = self.frozen
        if frozen is None or (self.log is not None and self.durable_position < frozen.position):
            return None
        return frozen

    def retire(self) -> Memtable:
        """Remove the frozen memtable after it has been completely flushed.

        The memtable is returned so that the caller can free its memory in another thread.
        """
        frozen = self.frozen
        assert frozen is not None
        assert frozen.state is MemtableState.FLUSHED, "a memtable is kept until it is flushed"
        assert frozen is self.flushable, "the engine is never ahead of the synced WAL"
        assert self.log is None or frozen.next_segment == self.log.number, (
            "the active memtable has exactly one segment"
        )
        self.frozen = None
        self._cache, self._cache_bytes = {}, 0
        self._old_cache = {}
        self.layout.on_flushed()
        if self.prefetcher is not None:
            self.prefetcher.on_flushed(frozen)
        if self._quarantine:
            self._quarantine = {key: None for key in self._quarantine if not frozen.hides(key)}
        if self.log is not None:
            self.log.retire_before(frozen.next_segment)
        return frozen

    def fail(self, reason: str) -> None:
        """Refuse all further writes, because the engine has failed permanently."""
        self.failed = EngineFailed(reason)

    @property
    def memtable_records(self) -> int:
        """The number of records that are waiting to be flushed."""
        frozen = self.frozen
        return len(self._active.entries) + (len(frozen.entries) if frozen is not None else 0)


class VolatileBuffer(WriteBuffer):
    """The write path of a volatile node, which writes directly to the memory engine.

    Without a disk, a memtable would only store everything twice and make reads search three places.
    Positions are counted, but never become durable.
    """

    __slots__ = ("_memory", "_records")

    def __init__(self, engine: MemoryEngine) -> None:
        super().__init__(engine)
        self._memory = engine
        self._records = engine.records

    @override
    def end_turn(self) -> bool:
        self._memory.sort_new_keys()
        return True

    @override
    def put(self, key: bytes, entry: bytes) -> None:
        self._records[key] = entry
        self.position += 1

    @override
    def delete(self, key: bytes) -> None:
        self.engine.commit([], [key], [])
        self.position += 1

    @override
    def drop_range(self, lo: bytes, hi: bytes) -> None:
        self.engine.commit([(lo, hi)], [], [])
        self.position += 1

    @override
    def get(self, key: bytes) -> bytes | None:
        return self._records.get(key)


def _up_to(key: bytes, lo: bytes, hi: bytes, reverse: bool) -> tuple[bytes, bytes]:
    """Narrow a range so that it ends with ``key``, or starts with it if ``reverse`` is set."""
    return (key, hi) if reverse else (lo, key + b"\0")


def _merge_memtable(
    rows: Rows, memtable: Memtable, runs: Ranges, end: bytes, limit: int
) -> tuple[Rows, bytes]:
    """Apply up to ``limit`` of a memtable's changes to the rows of some ranges before ``end``.

    Return the rows, and the key up to which they are complete.
    """
    merged = dict(rows)
    _mask(merged, memtable)
    for lo, hi in runs:
        if lo >= end or limit <= 0:
            break
        for key in memtable.order.between(lo, min(hi, end), limit):
            merged[key] = memtable.entries[key]
            limit -= 1
            if not limit:
                end = key + b"\0"  # The memtable may have more rows.
    keys = sorted([key for key in merged if key < end and merged[key]])
    return [(key, merged[key]) for key in keys], end


def _mask(rows: dict[bytes, bytes], memtable: Memtable) -> None:
    if memtable.has_drops:
        for key in [key for key in rows if memtable.has_dropped(key)]:
            del rows[key]
