"""Measures how much room a store has left, so that the node stops growing before its disk is full.

Every remedy for a full disk needs writes: a delete stores a tombstone, a new node needs a vote, and
a restart flushes the log. The store therefore keeps a **reserve**. ``protocol/disk/space.py``
decides which writes may use it.

The **room** is the space that new records could use once the write buffer has been flushed. Limits
are shares of the **capacity**, which is the size of the store's files plus the free space. Other
files do not count, so a small store works on a large disk that is nearly full.

Stores on one file system (``neighbors``) divide its capacity and its reserve equally. Each first
gets the free space that its compactions need, and then an equal part of the rest. They therefore
fill up together, however their data is distributed, and accept as much data as a single store.

Replaced and removed rows can take room until a compaction. The **lasting level** disregards them,
and is the one that users see. While only they take the room, writes wait instead of failing.
"""

from collections import deque
from collections.abc import Callable
from enum import IntEnum
from struct import Struct
from typing import Final, NamedTuple

from kvorum.model.keyspace import KEY_PEAK
from kvorum.storage.compaction import is_room_short
from kvorum.storage.engine import EngineFailed, EngineStats
from kvorum.storage.wal import WriteAheadLog
from kvorum.storage.write_buffer import WriteBuffer
from kvorum.storage.write_pace import WritePace

RESERVE_DIVISOR: Final = 32
RESERVE_BYTES_MAX: Final = 2 << 30
# A small disk reserves this much, unless that is more than a quarter of it.
SMALL_RESERVE_BYTES: Final = 16 << 20
# An engine that logs removed values reserves this much, unless that is more than a quarter of its
# capacity. Half of it is enough to delete a value of 16 MiB.
REMOVAL_RESERVE_BYTES: Final = 40 << 20
# New data may enlarge an engine by this fraction of the reserve although there is space inside it.
GROWTH_DIVISOR: Final = 16
RESERVE_BYTES_MIN: Final = 1 << 20
MOVE_MARGIN_DIVISOR: Final = 10  # Moves leave this fraction of the capacity to clients.
# The room is measured again after this fraction of the reserve has been written. A level ends only
# when there is that much more room than at its threshold.
STEP_DIVISOR: Final = 16
# A buffered byte can take three on the disk during its flush: one in the log, two in the engine.
FLUSH_SPACE_FACTOR: Final = 3
# A flush is at most this fraction of the capacity, so that it fits into half of the ballast.
FLUSH_DIVISOR: Final = 128
# The space of the files that a compaction has removed counts as free for this many probe intervals,
# because a file system takes a while to return it.
RETURN_INTERVALS: Final = 4
GAIN_DIVISOR: Final = 8  # Less than this fraction of the reserve is not worth a compaction.

_peak_format: Final = Struct("<QQ")


class SpaceLevel(IntEnum):
    """How short of space a store is. The values are sent to other nodes."""

    AMPLE = 0
    LOW = 1  # Incoming partitions wait.
    FULL = 2  # Only the reserve is left, so clients may not add data.
    CRITICAL = 3  # Half of the reserve is used, so other replicas may not add data either.


class DiskUsage(NamedTuple):
    """One store's use of a file system, in bytes."""

    files: int  # The size of the engine's files, including temporary ones.
    needed: int  # The size of its data, and the space that is reserved for its compactions.
    claimed: int  # The part of the free space that its compactions may take.
    recoverable: int = 0  # The part of ``needed`` that a compaction would free.


def default_reserve(capacity: int, stores: int = 1) -> int:
    """Return the reserve of each of ``stores`` stores on a disk, which have ``capacity`` each."""
    total = capacity * stores
    small = min(SMALL_RESERVE_BYTES, total // 4)
    shared = min(max(total // RESERVE_DIVISOR, small), RESERVE_BYTES_MAX) // stores
    # Each store needs room for its own log and flushes, however many stores there are.
    return max(shared, min(SMALL_RESERVE_BYTES, capacity // 8), RESERVE_BYTES_MIN)


class SpaceMeter:
    """The space of one store as last measured. It also fits the write buffer into that space."""

    def __init__(
        self, buffer: WriteBuffer, free_space: Callable[[], int | None], reserve_bytes: int = 0
    ) -> None:
        """``free_space`` returns None if it is unknown. ``reserve_bytes`` is 0 for the default."""
        self._buffer = buffer
        self._free_space = free_space
        self._fixed_reserve = reserve_bytes
        self._freeze_bytes_max = buffer.freeze_bytes
        self._limit_bytes_max = buffer.limit_bytes
        self.level = SpaceLevel.AMPLE  # The level that decides which writes are admitted now.
        self.lasting_level = SpaceLevel.AMPLE  # It is lower if a compaction will make room.
        # Returns the disk space that a compaction would free. The runtime sets this if it compacts.
        self.estimate_gain: Callable[[EngineStats], int] | None = None
        self._recoverable = 0  # That space, and the part of ``compaction_reserve`` that it takes.
        self._is_compaction_awaited = False  # Whether a large record has been told to wait for one.
        self.pace = WritePace()
        self.neighbors: dict[int, DiskUsage] = {}  # The other stores on the disk, by member id.
        self.capacity = 0
        self.stored = 0  # The size of the engine and the write-ahead log.
        self.room = 0
        self.record_bytes_max = 1 << 60  # The largest record that could be flushed with the buffer.
        self.reserve = 0  # It stays 0 for as long as nothing could be measured.
        self.compaction_reserve = 0  # Space for the engine's compactions, which is not room.
        self.has_shrunk_buffer = False
        self._engine = EngineStats(0, 0, 0)
        self._used_before_flush = 0  # The size of the engine soon after the last flush.
        self._flushed_segments = -1  # Their number when ``_engine`` was read.
        self._data_when_read = 0  # The size of the records at that time.
        # For each recent probe interval, the peak size of the engine's files, and the free space.
        self._readings: deque[tuple[int, int]] = deque([(0, 0)], RETURN_INTERVALS)
        # The size of the engine's files and the reported free space when ``_engine`` was read.
        self._last_reading: tuple[int, int] | None = None
        # The output of running compactions that the file system still reports as free space.
        self._uncharged_bytes = 0
        self._measured_bytes = 0
        self._measured_segment = 0
        # The sizes of the engine and of its records when space was shortest.
        self._peak_engine = 0
        self._peak_data = 0
        peak = buffer.get(KEY_PEAK)
        if peak and len(peak) == _peak_format.size:
            self._peak_engine, self._peak_data = _peak_format.unpack(peak)
        self._fragmented = 0  # Free space inside the engine that has proved too small for records.
        self._taken_from_reserve = 0  # Growth of the engine that has not yet proved that.

    @property
    def is_outdated(self) -> bool:
        """Whether so much has been written or flushed that the level may have changed."""
        log = self._buffer.log
        if log is None or not self.reserve:
            return False
        if self.pace.allowance <= 0 and self.level < SpaceLevel.FULL:
            return True
        change = self._buffer.bytes - self._measured_bytes
        return (
            log.number != self._measured_segment or not 0 <= change < self.reserve // STEP_DIVISOR
        )

    @property
    def stores(self) -> int:
        """The number of stores on the file system, including this one."""
        return len(self.neighbors) + 1

    @property
    def usage(self) -> DiskUsage:
        engine = self._engine
        return DiskUsage(
            engine.used_bytes + engine.temporary_bytes,
            engine.used_bytes - engine.reusable_bytes + self.compaction_reserve,
            max(self.compaction_reserve - engine.temporary_bytes, 0),
            self._recoverable,
        )

    @property
    def recoverable(self) -> int:
        """The room that this store would gain if all stores on the disk compacted their files."""
        others = sum([neighbor.recoverable for neighbor in self.neighbors.values()])
        return (self._recoverable + others) // self.stores

    @property
    def needs_room(self) -> bool:
        """Whether this store must compact its files so that writes can continue."""
        room = 0 if self._is_compaction_awaited else self.room - self.reserve
        return is_room_short(room, self._recoverable)

    def await_compaction(self) -> None:
        """Ask for a compaction, because a record fits only afterwards."""
        self._is_compaction_awaited = self._recoverable > 0

    def on_compacted(self) -> None:
        self._recoverable, self._is_compaction_awaited = 0, False
        self.pace.stop()

    @property
    def reserved_on_disk(self) -> int:
        """The space that new data may not use, for all stores on the file system together."""
        claimed = sum([neighbor.claimed for neighbor in self.neighbors.values()])
        return self.reserve * self.stores + self.compaction_reserve + claimed

    @property
    def _ample_room(self) -> int:
        return self.reserve + self.capacity // MOVE_MARGIN_DIVISOR

    def _share_of(self, free: int) -> int:
        """Return this store's part of the file system's free space."""
        own = self.usage.claimed
        claimed = own + sum([neighbor.claimed for neighbor in self.neighbors.values()])
        return own + (free - claimed) // self.stores if free >= claimed else free * own // claimed

    def measure(self, data_bytes: int | None) -> None:
        """Update the level. ``data_bytes`` is the size of all records, or None if it is unknown."""
        buffer, log = self._buffer, self._buffer.log
        if log is None:
            return
        self._measured_bytes = buffer.bytes
        self._measured_segment = log.number
        reported_free = self._free_space()
        if reported_free is None:
            return
        free = max(reported_free - self._uncharged_bytes, 0)
        flushed_segments = log.number - (buffer.frozen is not None)
        outside = self._assess(log, free, data_bytes)
        # The statistics of some engines are expensive, so old ones may show that space is ample.
        # Their temporary files may be gone by now, and would then also count as free space.
        is_in_doubt = self.room - self._engine.temporary_bytes < self._ample_room
        is_short = self._level_of(self.room, outside, self.level) != SpaceLevel.AMPLE
        has_flushed = flushed_segments != self._flushed_segments
        if is_short or is_in_doubt or has_flushed or self.pace.is_active:
            self._read_engine(self._share_of(free) + log.size_on_disk(), data_bytes)
            # A merge may have returned its temporary files while the statistics were being read.
            free = self._without_uncharged_output(max(reported_free, self._free_space() or 0))
            if has_flushed:
                self._flushed_segments = flushed_segments
                self._used_before_flush = self._engine.used_bytes
            outside = self._assess(log, self._with_removed_files(free), data_bytes)
            self._estimate_recoverable(outside)
        self._update_levels(outside)
        self._update_peak(data_bytes)
        self._fit_buffer(self._share_of(free) + log.size_on_disk() - log.retention.size)
        log.retention.reserved_bytes = self.reserved_on_disk

    def on_probe_interval(self) -> None:
        self._readings.append((0, 0))

    def _without_uncharged_output(self, free: int) -> int:
        """Return the free space that will remain when the file system has counted all new files.

        btrfs can take until its next commit to do so. The output of a compaction would meanwhile
        count as room twice, and a full node would accept new data.
        """
        files = self.usage.files
        had, was_free = self._last_reading or (files, free)
        self._last_reading = (files, free)
        uncharged = self._uncharged_bytes + files - had - max(was_free - free, 0)
        self._uncharged_bytes = min(max(uncharged, 0), self._engine.temporary_bytes)
        return max(free - self._uncharged_bytes, 0)

    def _with_removed_files(self, free: int) -> int:
        """Return the free space that will remain when the file system has finished its removals."""
        files = self.usage.files
        expected = [was_free + had - files for had, was_free in self._readings if had > files]
        if files >= self._readings[-1][0]:
            self._readings[-1] = (files, free)
        return max([free, *expected]) if self.compaction_reserve else free

    def _assess(self, log: WriteAheadLog, free: int, data_bytes: int | None) -> int:
        """Update the room and the limits, and return the space outside the engine's data."""
        engine, log_bytes = self._engine, log.size_on_disk()
        self.compaction_reserve = 0 if self._fixed_reserve else engine.compaction_bytes
        outside = self._share_of(free) + log_bytes + engine.temporary_bytes
        self.stored = engine.used_bytes + log_bytes
        files = self.usage.files + sum([neighbor.files for neighbor in self.neighbors.values()])
        self.capacity = (files + free) // self.stores + log_bytes
        fixed_reserve = -(-self._fixed_reserve // self.stores)
        kind, usual = self._buffer.engine.capabilities, default_reserve(self.capacity, self.stores)
        if kind.logs_removals:
            usual = max(usual, min(REMOVAL_RESERVE_BYTES, self.capacity // 4))
        reserve = self.reserve = fixed_reserve or usual
        inside = self._free_inside(data_bytes)
        self._fragmented = min(self._fragmented, inside) if outside < reserve else 0
        needed = self._buffer.bytes + self.compaction_reserve
        frozen = self._buffer.frozen
        if frozen is not None:
            # The part that a running flush has stored must not count twice.
            needed -= min(max(engine.used_bytes - self._used_before_flush, 0), frozen.bytes)
        self.room = outside + inside - self._fragmented - needed
        # A large record needs whole pages, so the gaps in the engine's pages do not count.
        contiguous = outside + engine.reusable_bytes - self.compaction_reserve
        unflushed = needed - self.compaction_reserve
        # The log cannot use the space inside the engine.
        for_log = outside - outside // STEP_DIVISOR
        if kind.logs_values:
            for_log //= FLUSH_SPACE_FACTOR
        self.record_bytes_max = min(contiguous // FLUSH_SPACE_FACTOR, for_log) - unflushed
        return outside

    def _estimate_recoverable(self, outside: int) -> None:
        engine, estimate_gain = self._engine, self.estimate_gain
        gain = 0 if estimate_gain is None else estimate_gain(engine)
        # With more room, a small gain still counts, so that the level does not change with it.
        is_futile = gain <= self.reserve // GAIN_DIVISOR and self.room < 2 * self.reserve
        if is_futile or engine.used_bytes - gain > outside:  # In that case, the output cannot fit.
            gain, self._is_compaction_awaited = 0, False
        self._recoverable = gain + gain * self.compaction_reserve // max(engine.used_bytes, 1)

    def _update_levels(self, outside: int) -> None:
        lasting = self._level_of(self.room + self.recoverable, outside, self.lasting_level)
        if self.needs_room and lasting < SpaceLevel.FULL:
            # Each written byte also enlarges the space that is kept for compactions.
            used = self._engine.used_bytes
            writable = max(self.room - self.reserve, 0) * used // (used + self.compaction_reserve)
            self.pace.advance(writable, self._engine)
        else:
            self.pace.stop()
        # A wait has no hysteresis, because no compaction may be due that would end it.
        level = self._level_of(self.room, outside, lasting)
        if level < SpaceLevel.FULL:
            level = SpaceLevel.FULL if self.pace.allowance <= 0 else lasting
        self.level, self.lasting_level = level, lasting

    def _level_of(self, room: int, outside: int, before: SpaceLevel) -> SpaceLevel:
        reserve = self.reserve
        if outside < reserve // 8:
            return SpaceLevel.CRITICAL
        for level, threshold in (
            (SpaceLevel.CRITICAL, reserve // 2),
            (SpaceLevel.FULL, reserve),
            (SpaceLevel.LOW, self._ample_room),
        ):
            if room < threshold + (reserve // STEP_DIVISOR if before >= level else 0):
                return level
        return SpaceLevel.AMPLE

    def _free_inside(self, data_bytes: int | None) -> int:
        """Return the space for new records inside the engine's files.

        An engine reports only pages that are entirely free, and deleting half of all small records
        frees almost none. The decline of the data since its peak covers that case.
        """
        engine = self._engine
        if data_bytes is None or engine.compaction_bytes:
            return engine.reusable_bytes
        returned = max(self._peak_engine - engine.used_bytes, 0)
        return max(engine.reusable_bytes, self._peak_data - data_bytes - returned)

    def _read_engine(self, outside: int, data_bytes: int | None) -> None:
        engine, before = self._buffer.engine, self._engine
        if engine.capabilities.remote:
            return  # Only the log is on this disk.
        try:
            stats = engine.stats()
        except EngineFailed:
            return  # The store reports the failure, and the last statistics are the best estimate.
        # Preallocated blocks are outside the engine, because the log can use them too.
        self._engine = stats._replace(
            used_bytes=stats.used_bytes - stats.preallocated_bytes,
            reusable_bytes=stats.reusable_bytes - stats.preallocated_bytes,
            temporary_bytes=stats.temporary_bytes + stats.preallocated_bytes,
        )
        outside += self._engine.temporary_bytes
        growth = self._engine.used_bytes - before.used_bytes
        # Removals need new pages too, which says nothing about the use of those that they free.
        has_removals = (
            self._engine.reusable_bytes - before.reusable_bytes > growth
            or (data_bytes or 0) < self._data_when_read
        )
        self._data_when_read = data_bytes or 0
        is_growing = before.used_bytes > 0 and growth > 0 and not has_removals
        if is_growing and self.level < SpaceLevel.FULL and 4 * outside < 3 * self.reserve:
            self._taken_from_reserve += growth
        if self._taken_from_reserve > self.reserve // GROWTH_DIVISOR:
            # New data takes the reserve instead of the free space inside the engine.
            self._fragmented, self._taken_from_reserve = self._free_inside(data_bytes), 0

    def _update_peak(self, data_bytes: int | None) -> None:
        used, step = self._engine.used_bytes, self.reserve // STEP_DIVISOR
        if data_bytes is None or self._engine.compaction_bytes or self._buffer.refusal:
            return
        data_bytes = min(data_bytes, used)  # Buffered records have not taken their space yet.
        is_higher = self.level != SpaceLevel.AMPLE and data_bytes > self._peak_data + step
        if is_higher or used < self._peak_engine - self.reserve:
            self._peak_engine, self._peak_data = used, data_bytes
            self._buffer.put(KEY_PEAK, _peak_format.pack(used, data_bytes))

    def _fit_buffer(self, free: int) -> None:
        """Shrink the write buffer as the disk fills, so that it can always be flushed."""
        buffer = self._buffer
        beside_compaction = free + self._engine.temporary_bytes - self.compaction_reserve
        usable = min(free, max(beside_compaction, self.reserve))
        limit = min(max(usable // FLUSH_SPACE_FACTOR, self.reserve // 8), self._limit_bytes_max)
        buffer.freeze_bytes = min(self.capacity // FLUSH_DIVISOR + 1, self._freeze_bytes_max)
        if limit < self._limit_bytes_max:
            buffer.freeze_bytes = min(limit // 4 + 1, buffer.freeze_bytes)
        # A lower limit waits for the flush of the writes that the old one has admitted.
        if limit > min(buffer.limit_bytes, buffer.bytes):
            buffer.limit_bytes = limit
        self.has_shrunk_buffer = limit < self._limit_bytes_max
