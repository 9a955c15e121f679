"""The write-ahead log (WAL) in front of every engine, with checksums and group commit.

Entries are collected during an event loop iteration and written as one frame at its end. They then
have the durability level *os*, which means that they survive a crash of the process. A sync, which
may run in any thread, makes everything written so far durable. All writes that arrive during one
sync therefore share the next one (group commit, without a linger timer).

*Positions* number the entries consecutively across all segments and restarts. A write is
acknowledged by comparing its position with ``written_position`` or ``durable_position``. Invariant:
``durable_position <= written_position``.

Segments correspond to memtables. The WAL starts a new segment when the memtable is frozen. Once a
memtable has been flushed to the engine, its segments are removed, oldest first, unless a backup
still needs them (``wal_retention.py``).

**Failures.** If a write fails, for example because the disk is full, the file is truncated to its
last complete frame. The entries stay pending and are written again at the end of the next
iteration. A failed *sync* is permanent, because the kernel may have dropped the unwritten pages, so
that a later successful sync would prove nothing. `failed` then holds the reason, and the positions
never advance again.
"""

from collections.abc import Callable
from contextlib import suppress
from errno import EDQUOT, ENOSPC
from typing import Final
from zlib import crc32

from librt.strings import BytesWriter, write_i64_le

from kvorum.base.fault_points import NO_FAULTS, Faults
from kvorum.storage.engine import StorageError
from kvorum.storage.filesystem import FileSystem, LogFile
from kvorum.storage.synced_position import SyncedPosition, write_synced_position
from kvorum.storage.wal_replay import (
    FRAME_MAGIC,
    SEGMENT_HEADER_BYTES,
    ReplayResult,
    frame_fields,
    frame_header,
    pack_segment_header,
    segment_header,
    segment_name,
    segment_number,
)
from kvorum.storage.wal_retention import NO_SEGMENT, RETAINED_PREFIX, WalRetention, retained_name

_pack_frame: Final = frame_header.pack
_pack_fields: Final = frame_fields.pack


class WalUnwritable(StorageError):
    """The WAL could not be written or synced."""


class WalSyncTicket:
    """One sync of the write-ahead log. The event loop creates it, but any thread can run it.

    The sync covers the segment files, oldest first, and then the directory if files were created or
    removed. Finally, obsolete segments are removed, also oldest first, so that the log never has a
    gap.
    """

    __slots__ = (
        "_files",
        "_first_needed",
        "_folder",
        "_system",
        "position",
        "removable",
        "removed",
        "rotated",
    )

    def __init__(
        self,
        system: FileSystem,
        files: list[LogFile],
        position: int,
        folder: bool,
        removable: list[str],
        first_needed: int,
    ) -> None:
        self._system = system
        self._files = files
        self._folder = folder
        self._first_needed = first_needed  # The oldest segment that is retained for backups.
        # Whether this sync includes an older segment that is no longer being written.
        self.rotated = len(files) > 1
        self.position = position
        self.removable = removable
        self.removed = 0

    def run(self) -> None:
        """Run the sync. If this raises `OSError`, none of the synced entries count as durable."""
        for file in self._files:
            file.sync()
        if self._folder:
            self._system.sync_folder()
        for name in self.removable:
            try:
                self._retire(name)
            except FileNotFoundError:
                pass  # The segment has already been removed.
            except OSError:
                # Ignore a segment that cannot be removed. The segment only wastes space, and the
                # next sync tries again to remove it.
                return
            self.removed += 1

    def _retire(self, name: str) -> None:
        number = segment_number(name)
        if number < self._first_needed:
            self._system.remove(name)
            return
        try:
            self._system.rename(name, retained_name(number))
        except OSError:
            # Renaming can fail on a full disk. Readers then find a break in the log.
            self._system.remove(name)


class WriteAheadLog:
    """The WAL, open for writing. The store creates it after `replay` has read the old segments."""

    def __init__(
        self,
        system: FileSystem,
        data_id: bytes,
        draw: Callable[[int], bytes],
        replayed: ReplayResult,
        faults: Faults = NO_FAULTS,
        retention: WalRetention | None = None,
    ) -> None:
        """Start a new segment after those that the replay found. Raises `OSError`."""
        assert not replayed.names or segment_number(replayed.names[-1]) == replayed.last_number, (
            "segment numbers have no gaps"
        )
        self._system = system
        self._data_id = data_id
        self._draw = draw
        self._faults = faults
        self.retention = retention or WalRetention(system)
        self._pending = BytesWriter()  # Entries that have not been written to the file yet.
        self.written_position = replayed.position
        # Everything that was replayed is durable, because the replay has rewritten and synced all
        # frames that were in doubt.
        self.durable_position = replayed.position
        self.failed: WalUnwritable | None = None  # A permanent failure, if there was one.
        # The reason why the last write failed. The next successful write clears it.
        self.refused: WalUnwritable | None = None
        self._closing: list[LogFile] = []  # Completed segments that have not been synced yet.
        self._names = list(replayed.names)
        self._obsolete: list[str] = []  # Segments to remove, oldest first.
        # Whether removing the oldest obsolete segment failed. While this flag is set, a sync is not
        # started for the sole purpose of removing segments.
        self._removal_failed = False
        self._in_flight = False
        self._folder_changed = False
        self.start: SyncedPosition | None = None  # If set, each sync is recorded outside the log.
        self.number = replayed.last_number
        self._salt = 0
        self.segment_bytes = 0  # The size of the current segment.
        try:
            self._file = self._begin_segment()
        except OSError as error:
            if error.errno not in (ENOSPC, EDQUOT) or not self._names:
                raise
            self._file = self._resume_segment(self._names[-1])

    def _resume_segment(self, name: str) -> LogFile:
        """Continue the last segment, so that a node can start on a full disk."""
        header = self._system.read_range(name, 0, SEGMENT_HEADER_BYTES)
        self._salt = segment_header.unpack(header)[3]
        self.segment_bytes = self._system.size(name)
        return self._system.open(name)

    def _begin_segment(self) -> LogFile:
        number = self.number + 1
        name = segment_name(number)
        salt = int.from_bytes(self._draw(4), "little")
        header = pack_segment_header(number, salt, self.written_position + 1, self._data_id)
        file = self._system.create(name)
        try:
            file.append(header)
        except OSError:
            file.close()
            self._system.remove(name)
            raise
        self._folder_changed = True
        self._names.append(name)
        self.number = number
        self._salt = salt
        self.segment_bytes = len(header)
        return file

    def add(self, operation: int, key: bytes, value: bytes) -> None:
        """Add an entry to the next frame, with a header in the format of ``entry_header``."""
        pending = self._pending
        write_i64_le(pending, operation | len(key) << 8 | len(value) << 24)
        pending.truncate(len(pending) - 1)
        pending.write(key)
        pending.write(value)

    def write_pending(self, position: int) -> bool:
        """Write the pending entries as one frame. ``position`` is that of the last entry.

        Returns whether all entries up to ``position`` are now in the file. If they are not,
        `refused` or `failed` gives the reason, and the entries stay pending.
        """
        if self.failed:
            return False
        count = position - self.written_position
        assert count >= 0, "the written position never moves back"
        assert (count > 0) == (len(self._pending) > 0), "positions count the logged entries"
        if not count:
            self.refused = None  # There are no pending entries.
            return True
        if not self._write_frame(self._pending.getvalue(), count):
            return False
        self._pending = BytesWriter()
        self.written_position = position
        return True

    def _write_frame(self, body: bytes, count: int) -> bool:
        fields = _pack_fields(self.written_position + 1, self.durable_position, count)
        crc = crc32(body, crc32(fields, self._salt))
        first = self.written_position + 1
        frame = _pack_frame(FRAME_MAGIC, len(body), crc, first, self.durable_position, count) + body
        try:
            if self._faults.hit("log.write_refused"):
                raise OSError("injected fault")
            self._file.append(frame)
        except OSError as error:
            self._undo_partial_write(error)
            may_retry = not self.failed and self.retention.discard_all()
            return may_retry and self._write_frame(body, count)
        self.segment_bytes += len(frame)
        self.refused = None
        return True

    def _undo_partial_write(self, error: OSError) -> None:
        """Truncate the file to its last complete frame after a failed write."""
        self.refused = WalUnwritable(f"the write-ahead log cannot be written: {error}")
        try:
            self._file.truncate(self.segment_bytes)
        except OSError as truncate_error:
            self.failed = WalUnwritable(
                f"{self.refused}; removing the incomplete write from the log also failed: "
                f"{truncate_error}"
            )

    def begin_sync(self) -> WalSyncTicket | None:
        """Return the next sync to run, or None if none is needed or one is already running."""
        if self._in_flight or self.failed:
            return None
        assert self.durable_position <= self.written_position, "only written entries are durable"
        has_unsynced = self.written_position > self.durable_position
        removable = bool(self._obsolete) and not self._removal_failed
        if not (has_unsynced or self._folder_changed or removable or self._closing):
            return None
        self._in_flight = True
        files = [*self._closing, self._file]
        folder, self._folder_changed = self._folder_changed, False
        first_needed = self._first_to_retain() if self._obsolete else NO_SEGMENT
        return WalSyncTicket(
            self._system, files, self.written_position, folder, list(self._obsolete), first_needed
        )

    def _first_to_retain(self) -> int:
        """Return the oldest segment that the next sync keeps for backups instead of removing it.

        A segment for which the disk has no room must be removed by this sync. Otherwise it would
        still exist during the next flush, although the write buffer's limit counts on its space.
        """
        first = self.retention.first_needed
        if first == NO_SEGMENT:
            return first
        missing = self.retention.missing_free_bytes() - self.retention.size
        # The segments that were already given up come first, because their space is freed anyway.
        for name in sorted(self._obsolete, key=segment_number):
            if missing <= 0:
                break
            first = max(first, segment_number(name) + 1)
            with suppress(OSError):  # A failed write may have removed the segment.
                missing -= self._system.size(name)
        return first

    def finish_sync(self, ticket: WalSyncTicket, error: OSError | None) -> None:
        """Record the result of a sync. ``error`` is None if the sync succeeded."""
        assert self._in_flight, "each sync finishes once"
        assert self.durable_position <= ticket.position <= self.written_position, (
            "syncs finish in order, and cover only written entries"
        )
        assert ticket.removable == self._obsolete[: len(ticket.removable)], (
            "only obsolete segments are removed, oldest first"
        )
        self._in_flight = False
        if error is None and self._faults.hit("log.sync_fails"):
            error = OSError("injected fault")
        if error is not None:
            cause = str(error) or type(error).__name__
            self.failed = WalUnwritable(f"the write-ahead log could not be synced: {cause}")
            return
        if self.failed:
            return
        self.durable_position = ticket.position
        if self.start is not None:
            write_synced_position(self._system, self.start, ticket.position)
        self._removal_failed = ticket.removed < len(ticket.removable)
        if ticket.removed:
            for name in self._obsolete[: ticket.removed]:
                if segment_number(name) >= 0:
                    self.retention.on_retired(segment_number(name))
            del self._obsolete[: ticket.removed]
            self.trim_retained()
            self._folder_changed = True
        if ticket.rotated:
            for file in self._closing:
                file.close()
            self._closing.clear()
            # Write an empty frame to record that the previous segment is on disk. Without it,
            # replay would mistake corruption at the end of that segment for a write that a power
            # loss interrupted (see ``wal_replay.py``).
            self._write_frame(b"", 0)

    def rotate(self) -> bool:
        """Start a new segment. If that is not possible now, keep the old one and return False."""
        if self.failed or self._closing:
            return False
        try:
            file = self._begin_segment()
        except OSError as error:
            if self.retention.discard_all():
                return self.rotate()
            self.refused = WalUnwritable(
                f"a new write-ahead log segment cannot be created: {error}"
            )
            return False
        self._closing.append(self._file)
        self._file = file
        return True

    def retire_before(self, number: int) -> None:
        """Schedule the removal of all segments below ``number``.

        Their entries must have been flushed to the engine.
        """
        assert number <= self.number, "the current segment is never removed"
        last = segment_name(number)
        while self._names and self._names[0] < last:
            self._obsolete.append(self._names.pop(0))

    def size_on_disk(self) -> int:
        """Return the size of all segments, including those that are retained for backups."""
        size = self.retention.size
        for name in self._names + self._obsolete:
            with suppress(OSError):  # A sync may have just removed the segment.
                size += self._system.size(name)
        return size

    def trim_retained(self) -> None:
        """Schedule the removal of the retained segments that are not needed or do not fit."""
        # The space of segments that are about to be removed is not free yet. Counting it as used
        # would discard more segments than necessary. Flushed segments are no reason to wait: they
        # are retained next, and under heavy load there is always one.
        is_removing = any(name.startswith(RETAINED_PREFIX) for name in self._obsolete)
        if not is_removing or self._removal_failed:
            self._obsolete += self.retention.take_surplus()

    def has_all(self, first: int) -> bool:
        """Return whether the segment ``first`` and all later ones can still be read."""
        for number in range(self.number, first - 1, -1):
            name = segment_name(number)
            if not (self.retention.has(number) or name in self._names or name in self._obsolete):
                return False
        return first <= self.number

    def close(self) -> None:
        for file in self._closing:
            file.close()
        self._closing.clear()
        self._file.close()
