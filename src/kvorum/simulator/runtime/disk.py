"""The disk of a simulated machine: in-memory files that lose unsynced data on power loss.

After a power loss, a file has its synced bytes and an arbitrary prefix of the bytes appended since,
possibly with zeros at the end or in the middle. It can also have its new size without any of the
new data, which then reads as zeros. The directory has its state at the last
``sync_folder``, plus an arbitrary prefix of the later changes. This is all that
``kvorum.storage.filesystem`` guarantees.

A sync takes time, and covers only the data that had been written when it began. To model this, the
caller takes a ``SyncSnapshot`` at the start, and later runs the sync ``as_of`` that moment. Bytes
whose sync has failed can still be read but become durable only if they are written again, which is
how the kernel treats pages that it could not write.
"""

import errno
from collections.abc import Callable
from random import Random
from typing import Final, NamedTuple

from kvorum.base.overrides import override
from kvorum.storage.filesystem import FileSystem, LogFile
from kvorum.storage.identity import CHECKPOINT_FILE

# The largest run of zeros that a power loss leaves in the middle of a file.
LOST_BYTES_MAX: Final = 500
# The shares of the files with unsynced bytes in which a power loss zeroes some or all of those.
PARTLY_ZEROED_SHARE: Final = 0.3
ZEROED_END_SHARE: Final = 0.15


class _Content:
    """The content of a file, independent of its name, like an inode."""

    def __init__(self, number: int, content: bytes = b"") -> None:
        self.number = number
        self.bytes = bytearray(content)
        self.synced = len(content)  # The number of bytes that are durable.
        # If the file was truncated and has not been synced since, this is the content that is still
        # on disk from before the truncation.
        self.before: bytes | None = None
        # After a failed sync, the offset from which no byte can become durable. Otherwise -1.
        self.doomed = -1
        self.takes_space = True

    def settle(self, size: int) -> None:
        """Mark the first ``size`` bytes as durable.

        Bytes that were truncated, or whose sync failed, are excluded.
        """
        size = min(size, len(self.bytes))
        if self.doomed >= 0:
            size = min(size, self.doomed)
        self.synced = max(self.synced, size)
        self.before = None

    def cut(self, size: int) -> None:
        if size < self.synced:
            if self.before is None:
                self.before = bytes(self.bytes[: self.synced])
            self.synced = size
        if self.doomed >= size:
            self.doomed = -1
        del self.bytes[size:]


class SyncSnapshot(NamedTuple):
    """The state of a disk when a sync begins, which determines what the sync covers."""

    changes: int  # The number of directory changes so far.
    sizes: dict[int, int]  # The size of each file, by inode number.


class SimulatedFile(LogFile):
    """One open file."""

    def __init__(self, system: "Disk", content: _Content) -> None:
        self._system = system
        self._content = content
        self.closed = False

    @override
    def append(self, data: bytes) -> None:
        assert not self.closed, "append to a closed file"
        if self._system.fail_append:
            self._content.bytes += data[: self._system.take_space(len(data) // 2)]
            raise OSError(errno.EIO, "Input/output error")
        fitting = self._system.take_space(len(data)) if self._content.takes_space else len(data)
        self._content.bytes += data[:fitting]
        if fitting < len(data):
            raise OSError(errno.ENOSPC, "No space left on device")

    @override
    def truncate(self, size: int) -> None:
        if self._system.fail_truncate:
            raise OSError(errno.EIO, "Input/output error")
        self._system.free_bytes += len(self._content.bytes) - size
        self._content.cut(size)

    @override
    def size(self) -> int:
        return len(self._content.bytes)

    @override
    def sync(self) -> None:
        self._system.sync(self._content)

    @override
    def close(self) -> None:
        self.closed = True


class Disk(FileSystem):
    """A simulated directory. Set ``free_bytes`` or the ``fail_*`` flags to inject errors."""

    def __init__(self, free_bytes: int = 1 << 40, capacity: int = 0) -> None:
        self.capacity = capacity  # The limit for the files and the engine together, unless it is 0.
        self.engine_bytes = 0
        self.has_run_out = False  # Whether a write has exceeded the capacity.
        self.free_bytes = free_bytes
        self.fail_sync = False
        self.fail_append = False
        self.fail_truncate = False
        self.folder_number = 1
        self._next_number = 2
        self._names: dict[str, _Content] = {}
        # The last synced state of the directory, followed by its state after each later change.
        self._history: list[dict[str, _Content]] = [{}]
        # The number of directory changes that happened before the first state in ``_history``.
        self._forgotten = 0
        self._as_of: SyncSnapshot | None = None

    def check_capacity(self, wanted: int) -> bool:
        """Return whether more bytes fit beside the stored data, and remember if they do not."""
        fits = not self.capacity or wanted <= self._unused_capacity()
        self.has_run_out |= not fits
        return fits

    def _unused_capacity(self) -> int:
        files = sum(len(content.bytes) for content in self._names.values() if content.takes_space)
        return max(self.capacity - self.engine_bytes - files, 0)

    def take_space(self, wanted: int) -> int:
        self.check_capacity(wanted)
        granted = min(wanted, max(self.free_space(), 0))
        self.free_bytes -= granted
        return granted

    def _new_content(self, data: bytes = b"") -> _Content:
        self._next_number += 1
        return _Content(self._next_number, data)

    def _changed(self) -> None:
        self._history.append(dict(self._names))

    def _find(self, name: str) -> _Content:
        if name not in self._names:
            raise FileNotFoundError(errno.ENOENT, "No such file", name)
        return self._names[name]

    @override
    def create(self, name: str) -> LogFile:
        if name in self._names:
            raise FileExistsError(errno.EEXIST, "File exists", name)
        self._names[name] = content = self._new_content()
        # A checkpoint has the same size on any disk, so it would take half of a small one.
        content.takes_space = not (self.capacity and name.startswith(CHECKPOINT_FILE))
        self._changed()
        return SimulatedFile(self, content)

    @override
    def open(self, name: str) -> LogFile:
        return SimulatedFile(self, self._find(name))

    @override
    def read(self, name: str) -> bytes:
        return bytes(self._find(name).bytes)

    @override
    def read_range(self, name: str, offset: int, size: int) -> bytes:
        return bytes(self._find(name).bytes[offset : offset + size])

    @override
    def rewrite(self, name: str, offset: int) -> None:
        content = self._find(name)
        if offset <= content.doomed:
            content.doomed = -1
        self.sync(content)

    @override
    def overwrite(self, name: str, data: bytes) -> None:
        if name not in self._names:
            self.create(name)
        content = self._find(name)
        if content.before is None:
            content.before = bytes(content.bytes)
        content.bytes[: len(data)] = data

    @override
    def size(self, name: str) -> int:
        return len(self._find(name).bytes)

    @override
    def free_space(self) -> int:
        return min(self.free_bytes, self._unused_capacity()) if self.capacity else self.free_bytes

    @override
    def names(self) -> list[str]:
        return sorted(name for name in self._names if "/" not in name)

    def names_in(self, subfolder: str) -> list[str]:
        return sorted(name for name in self._names if name.startswith(subfolder + "/"))

    @override
    def rename(self, name: str, target: str) -> None:
        self._names[target] = self._find(name)
        del self._names[name]
        self._changed()

    @override
    def remove(self, name: str) -> None:
        self.free_bytes += len(self._find(name).bytes)
        del self._names[name]
        self._changed()

    def sync(self, content: _Content) -> None:
        if self.fail_sync:
            content.doomed = content.synced
            raise OSError(errno.EIO, "Input/output error")
        moment = self._as_of
        if moment is None:
            content.settle(len(content.bytes))
        else:
            content.settle(moment.sizes.get(content.number, len(content.bytes)))

    @override
    def sync_folder(self) -> None:
        if self.fail_sync:
            raise OSError(errno.EIO, "Input/output error")
        changes = self._forgotten + len(self._history) - 1
        if self._as_of is not None:
            changes = min(changes, max(self._as_of.changes, self._forgotten))
        self._history = self._history[changes - self._forgotten :]
        self._forgotten = changes

    @override
    def inode(self, name: str) -> int:
        return self._find(name).number if name else self.folder_number

    # Methods that simulate a disk sync which takes time.

    def moment(self) -> SyncSnapshot:
        """Return the state that a sync covers if it begins now."""
        sizes = {content.number: len(content.bytes) for content in self._names.values()}
        return SyncSnapshot(self._forgotten + len(self._history) - 1, sizes)

    def as_of(self, moment: SyncSnapshot, job: Callable[[], None]) -> None:
        """Run a job in which disk syncs cover only the data that existed at ``moment``."""
        self._as_of = moment
        try:
            job()
        finally:
            self._as_of = None

    # Methods for tests and fault injection.

    def write(self, name: str, content: bytes) -> None:
        """Create a file whose content is already durable."""
        known = self._names.get(name)
        self._names[name] = fresh = self._new_content(content)
        if known is not None:
            fresh.number = known.number
        self._changed()
        self._forget_history()

    def flip(self, name: str, random: Random) -> int:
        """Flip one bit of a file, and return the offset of the changed byte."""
        content = self._find(name).bytes
        at = random.randrange(len(content))
        content[at] ^= 1 << random.randrange(8)
        return at

    def _forget_history(self) -> None:
        self._forgotten += len(self._history) - 1
        self._history = [dict(self._names)]

    def crash(self, random: Random, garble: bool = True) -> None:
        """Simulate a power loss, which keeps the synced data and an arbitrary part of the rest."""
        surviving_names = self._history[random.randrange(len(self._history))]
        self._names = dict(surviving_names)
        self._forget_history()
        for name in sorted(self._names):
            content = self._names[name]
            old = content.before
            if old is not None:
                chance = random.random()
                if chance < 0.5:
                    size = len(content.bytes) if garble and chance < ZEROED_END_SHARE else 0
                    content.bytes = bytearray(old.ljust(size, b"\0"))
            else:
                size = random.randint(content.synced, len(content.bytes))
                torn = bytes(content.bytes[:size])
                chance = random.random() if garble and size > content.synced else 1.0
                if chance < PARTLY_ZEROED_SHARE:
                    at = random.randrange(content.synced, size)
                    end = size
                    # The bytes after the lost range can survive, because a disk can write pages out
                    # of order.
                    if content.synced and at % 2:
                        end = min(size, at + 1 + at % LOST_BYTES_MAX)
                    torn = torn[:at] + bytes(end - at) + torn[end:]
                elif chance < PARTLY_ZEROED_SHARE + ZEROED_END_SHARE:
                    torn = torn[: content.synced].ljust(len(content.bytes), b"\0")
                content.bytes = bytearray(torn)
            content.synced = len(content.bytes)
            content.before = None
            content.doomed = -1
        self.fail_sync = self.fail_truncate = False

    def copied(self, image: bool = False) -> "Disk":
        """Return a copy with the same content but different inode numbers, as ``cp -a`` makes it.

        If ``image`` is true, the copy is an image of the whole disk, and keeps the inode numbers.
        """
        inode_offset = 0 if image else 1_000_000
        clone = Disk(self.free_bytes, self.capacity)
        clone.folder_number = self.folder_number + inode_offset
        clone._next_number = self._next_number + inode_offset
        for name in self.names():
            clone.write(name, self.read(name))
            if image:
                clone._names[name].number = self.inode(name)
        return clone
