"""The checksummed log in front of every engine, and its group commit.

Entries collect in `pending` during a turn and are written as one frame when it ends; then they
have *level os*: they survive the process. A sync, run in any thread, makes everything written
by then durable at once, so all writes that arrived during one sync share the next (group
commit, no linger timer).

*Positions* count entries over all segments and runs; they are what acknowledgements are
compared with. Invariant: ``durable_position <= written_position``.

Segments and overlays go together: the log turns to a new segment when the overlay is frozen,
and the segments behind an overlay are removed, oldest first, once the engine holds it.

**Failures.** After a failed write, for lack of space, the file is cut back to its last whole frame.
The entries stay pending and are written again at the end of the next turn. A failed *sync* is
final: the kernel may have dropped the unwritten pages, so a second sync that succeeds would prove
nothing. `failed` then says why, and no position advances again.
"""

from collections.abc import Callable
from typing import Final
from zlib import crc32

from librt.strings import BytesWriter, write_i64_le

from kvorum.fault_points import NO_FAULTS, Faults
from kvorum.storage.filesystem import FileSystem, LogFile
from kvorum.storage.wal_replay import (
    FRAME_MAGIC,
    Replayed,
    frame_fields,
    frame_header,
    pack_segment_header,
    segment_name,
)

_pack_frame: Final = frame_header.pack
_pack_fields: Final = frame_fields.pack


class SyncTicket:
    """One sync: begun on the event loop, run in any thread, finished on the event loop.

    It syncs the files, oldest first, then the folder if names in it have changed. Then it removes
    segments that are not needed any more, also oldest first, so that no gap can arise.
    """

    __slots__ = ("_files", "_folder", "_system", "position", "removable", "removed", "rotated")

    def __init__(
        self,
        system: FileSystem,
        files: list[LogFile],
        position: int,
        folder: bool,
        removable: list[str],
    ) -> None:
        self._system = system
        self._files = files
        self._folder = folder
        self.rotated = len(files) > 1  # It completes a segment that the log has left.
        self.position = position
        self.removable = removable
        self.removed = 0

    def run(self) -> None:
        """Run the sync, in any thread. After an `OSError` nothing of it counts as durable."""
        for file in self._files:
            file.sync()
        if self._folder:
            self._system.sync_folder()
        for name in self.removable:
            try:
                self._system.remove(name)
            except FileNotFoundError:
                pass  # It is gone already; go on with the next one.
            except OSError:
                return  # It only takes space. The next sync tries again.
            self.removed += 1


class Log:
    """The log, open for writing. The store makes it after `replay` has read the old segments."""

    def __init__(
        self,
        system: FileSystem,
        data_id: bytes,
        draw: Callable[[int], bytes],
        found: Replayed,
        faults: Faults = NO_FAULTS,
    ) -> None:
        """Begin a new segment after those that the replay has found. Raises `OSError`."""
        self._system = system
        self._data_id = data_id
        self._draw = draw
        self._faults = faults
        self._pending = BytesWriter()  # entries that are not in the file yet
        self.written_position = found.position
        self.durable_position = found.position  # Replay has synced what it kept.
        self.failed = ""  # why the log has failed for good
        self.refused = ""  # why the last write has failed; cleared by the next one that succeeds
        self._closing: list[LogFile] = []  # complete segments that are not synced yet
        self._names = list(found.names)
        self._obsolete: list[str] = []  # segments to be removed, oldest first
        self._stuck = False  # the oldest of them could not be removed: no reason for a sync
        self._in_flight = False
        self._folder_changed = False
        self.number = found.last_number
        self._salt = 0
        self._size = 0
        self._file = self._begin_segment()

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
        self._size = len(header)
        return file

    def add(self, operation: int, key: bytes, value: bytes) -> None:
        """Add an entry to the next frame, with ``entry_header`` before it."""
        pending = self._pending
        write_i64_le(pending, operation | len(key) << 8 | len(value) << 24)
        pending.truncate(len(pending) - 1)
        pending.write(key)
        pending.write(value)

    def write_pending(self, position: int) -> bool:
        """Write what is pending as one frame, its last entry being ``position``.

        Returns whether everything up to ``position`` is in the file; if not, `refused` or
        `failed` says why and the entries stay pending.
        """
        if self.failed:
            return False
        count = position - self.written_position
        if not count:
            self.refused = ""  # No entry waits to be written.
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
                raise OSError("a fault point")
            self._file.append(frame)
        except OSError as error:
            self._take_back(error)
            return False
        self._size += len(frame)
        self.refused = ""
        return True

    def _take_back(self, error: OSError) -> None:
        """Cut the file back to its last whole frame after a failed write."""
        self.refused = f"the log cannot be written: {error}"
        try:
            self._file.truncate(self._size)
        except OSError as second:
            self.failed = f"{self.refused}; nor cut back to its last whole frame: {second}"

    def begin_sync(self) -> SyncTicket | None:
        """Return the sync to run now; None if there is nothing to do or one is running."""
        if self._in_flight or self.failed:
            return None
        behind = self.written_position > self.durable_position
        removable = bool(self._obsolete) and not self._stuck
        if not (behind or self._folder_changed or removable or self._closing):
            return None
        self._in_flight = True
        files = [*self._closing, self._file]
        folder, self._folder_changed = self._folder_changed, False
        return SyncTicket(self._system, files, self.written_position, folder, list(self._obsolete))

    def finish_sync(self, ticket: SyncTicket, error: str) -> None:
        """Take the result of a sync; ``error`` is empty if it succeeded."""
        self._in_flight = False
        if not error and self._faults.hit("log.sync_fails"):
            error = "a fault point"
        if error:
            self.failed = f"the log could not be synced: {error}"
            return
        if self.failed:
            return
        self.durable_position = ticket.position
        self._stuck = ticket.removed < len(ticket.removable)
        if ticket.removed:
            del self._obsolete[: ticket.removed]
            self._folder_changed = True
        if ticket.rotated:
            for file in self._closing:
                file.close()
            self._closing.clear()
            # This frame records that the older segment is durable. Without it, damage at the end of
            # that segment would look like an end torn by a power loss (see replay).
            self._write_frame(b"", 0)

    def rotate(self) -> bool:
        """Begin a new segment; return False, and keep the old one, if that is impossible now."""
        if self.failed or self._closing:
            return False
        try:
            file = self._begin_segment()
        except OSError as error:
            self.refused = f"no new log segment can be made: {error}"
            return False
        self._closing.append(self._file)
        self._file = file
        return True

    def retire_before(self, number: int) -> None:
        """Have all segments below ``number`` removed: the engine has their entries."""
        last = segment_name(number)
        while self._names and self._names[0] < last:
            self._obsolete.append(self._names.pop(0))

    def close(self) -> None:
        for file in self._closing:
            file.close()
        self._closing.clear()
        self._file.close()
