"""Real files for the log and the identity: one folder, locked against a second process."""

import os
from typing import Final

from kvorum.errors import InUse
from kvorum.operating_system import (
    flush_drive_cache,
    lock_file,
    sync_data,
    sync_directory,
    sync_file,
)
from kvorum.overrides import override
from kvorum.storage.filesystem import FileSystem, LogFile

LOCK_FILE: Final = "lock"
INODE_MASK: Final = (1 << 63) - 1
RESERVED: Final = bytes(256 << 10)


def make_folder(path: str) -> None:
    """Make a folder, and those above it that are missing, so that a power loss leaves them there.

    What is synced in a folder is lost with it if its own name never reached the disk.
    """
    missing: list[str] = []
    at = os.path.abspath(path)
    while not os.path.isdir(at):
        missing.append(at)
        at = os.path.dirname(at)
    os.makedirs(path, mode=0o700, exist_ok=True)
    for made in missing:
        sync_directory(os.path.dirname(made))


def file_number(found: os.stat_result) -> int:
    """Return the number that a copy of a file does not share.

    Inode numbers are used again soon, and a copy over a file in place keeps its number; neither
    brings back the time of the last change.
    """
    return (found.st_ino << 40 ^ found.st_ctime_ns) & INODE_MASK


class DiskFile(LogFile):
    """A file descriptor and the place where the next bytes go.

    To sync a file that has grown takes twice as long, since the file system then also syncs what it
    notes of the file. So the file grows by many zeros at once, over which later bytes are written.
    It begins to do so when it was synced: before that, its length shows how much of it is there.
    """

    __slots__ = ("_descriptor", "_is_synced", "_reserved", "_size")

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._size = os.fstat(descriptor).st_size
        self._is_synced = False
        self._reserved = 0  # where the zeros end

    @override
    def append(self, data: bytes) -> None:
        descriptor, offset = self._descriptor, self._size
        written = os.pwrite(descriptor, data, offset)
        if written < len(data):  # The disk is filling up; the next call says so.
            view = memoryview(data)
            while written < len(data):
                written += os.pwrite(descriptor, view[written:], offset + written)
        self._size = offset + written
        if self._is_synced and self._size > self._reserved:
            self._reserve()

    def _reserve(self) -> None:
        try:
            self._reserved = self._size + os.pwrite(self._descriptor, RESERVED, self._size)
        except OSError:
            self._reserved = self._size  # Nothing is lost. If the disk is full, `append` says so.

    @override
    def truncate(self, size: int) -> None:
        os.ftruncate(self._descriptor, size)
        self._size = self._reserved = size

    @override
    def size(self) -> int:
        return self._size

    @override
    def sync(self) -> None:
        sync_data(self._descriptor)
        self._is_synced = True

    @override
    def close(self) -> None:
        if self._descriptor >= 0:
            os.close(self._descriptor)
            self._descriptor = -1


class DiskFolder(FileSystem):
    """A folder on disk, made if it is missing. `lock` it before anything else."""

    def __init__(self, path: str) -> None:
        self.path = path
        make_folder(path)
        self._folder = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        self._lock = -1

    def lock(self) -> None:
        """Keep every other process out until `close`; `InUse` if one is in already."""
        flags = os.O_RDWR | os.O_CREAT | os.O_CLOEXEC
        descriptor = os.open(LOCK_FILE, flags, 0o600, dir_fd=self._folder)
        try:
            lock_file(descriptor)
        except BlockingIOError:
            owner = os.pread(descriptor, 32, 0).decode("ascii", "replace").strip()
            os.close(descriptor)
            raise InUse(
                f"the data directory {self.path} is in use by another process"
                + (f" (pid {owner})" if owner else "")
            ) from None
        os.ftruncate(descriptor, 0)
        os.pwrite(descriptor, b"%d\n" % os.getpid(), 0)
        self._lock = descriptor

    @property
    def in_place(self) -> bool:
        """Whether the next start would find this folder, by the lock that we hold in it."""
        try:
            found = os.stat(os.path.join(self.path, LOCK_FILE))
        except (FileNotFoundError, NotADirectoryError):
            return False
        except OSError:
            return True  # A folder that cannot be looked at is not lost; the next look may succeed.
        return os.path.samestat(found, os.fstat(self._lock))

    @override
    def create(self, name: str) -> LogFile:
        flags = os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC
        return DiskFile(os.open(name, flags, 0o600, dir_fd=self._folder))

    @override
    def open(self, name: str) -> LogFile:
        return DiskFile(os.open(name, os.O_RDWR | os.O_CLOEXEC, dir_fd=self._folder))

    @override
    def read(self, name: str) -> bytes:
        descriptor = os.open(name, os.O_RDONLY | os.O_CLOEXEC, dir_fd=self._folder)
        with os.fdopen(descriptor, "rb") as file:
            return file.read()

    @override
    def names(self) -> list[str]:
        with os.scandir(self._folder) as entries:
            return sorted(entry.name for entry in entries if not entry.is_dir())

    @override
    def rename(self, name: str, target: str) -> None:
        os.replace(name, target, src_dir_fd=self._folder, dst_dir_fd=self._folder)

    @override
    def remove(self, name: str) -> None:
        # A log segment is removed once the storage engine has synced its records, and engines may
        # use a plain fsync.
        flush_drive_cache(self._folder)
        os.unlink(name, dir_fd=self._folder)

    @override
    def sync_folder(self) -> None:
        sync_file(self._folder)

    @override
    def inode(self, name: str) -> int:
        if not name:
            return os.fstat(self._folder).st_ino
        return file_number(os.stat(name, dir_fd=self._folder))

    def close(self) -> None:
        """Let go of the folder and the lock."""
        for descriptor in (self._lock, self._folder):
            if descriptor >= 0:
                os.close(descriptor)
        self._lock = self._folder = -1
