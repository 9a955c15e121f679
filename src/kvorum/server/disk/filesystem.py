"""The real file system for the write-ahead log and the identity file: one locked folder."""

import errno
import os
from typing import Final

from kvorum.base.operating_system import (
    drop_cached_pages,
    flush_drive_cache,
    lock_file,
    sync_data,
    sync_directory,
    sync_file,
)
from kvorum.base.overrides import override
from kvorum.errors import InUse
from kvorum.storage.filesystem import FileSystem, LogFile

LOCK_FILE: Final = "lock"
INODE_MASK: Final = (1 << 63) - 1
RESERVED: Final = bytes(256 << 10)


def make_folder(path: str) -> None:
    """Create a folder and its missing parents durably.

    The parents are synced because a power failure would otherwise lose the new folder, including
    files that were synced inside it.
    """
    missing: list[str] = []
    ancestor = os.path.abspath(path)
    while not os.path.isdir(ancestor):
        missing.append(ancestor)
        ancestor = os.path.dirname(ancestor)
    os.makedirs(path, mode=0o700, exist_ok=True)
    for created in missing:
        sync_directory(os.path.dirname(created))


def file_number(status: os.stat_result) -> int:
    """Return a number that distinguishes a file from any copy of it.

    The inode number alone is not enough, because inode numbers are reused quickly, and overwriting
    a file in place keeps its inode. In both cases the file's ctime changes, so the result combines
    the inode number with the ctime.
    """
    return (status.st_ino << 40 ^ status.st_ctime_ns) & INODE_MASK


class DiskFile(LogFile):
    """An append-only file with preallocation.

    Syncing a file that has grown takes twice as long, because the file system must also sync its
    metadata. The file is therefore extended with a block of zeros, which later appends overwrite.
    Preallocation starts only after the first sync, so that until then the file's length shows how
    much data it contains.
    """

    def __init__(self, descriptor: int) -> None:
        self._descriptor = descriptor
        self._size = os.fstat(descriptor).st_size
        self._is_synced = False
        self._reserved = 0  # The offset at which the preallocated zeros end.

    @override
    def append(self, data: bytes) -> None:
        descriptor, offset = self._descriptor, self._size
        written = os.pwrite(descriptor, data, offset)
        # A short write means that the disk is filling up. If it is full, the next write raises.
        if written < len(data):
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
            # Preallocation is optional. If the disk is full, `append` will raise.
            self._reserved = self._size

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
    """A folder on disk, created if it is missing. Call `lock` before modifying its files."""

    def __init__(self, path: str) -> None:
        self.path = path
        make_folder(path)
        self._folder = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
        self._lock = -1
        self._overwritten: dict[str, int] = {}  # The files that `overwrite` keeps open.

    def lock(self) -> None:
        """Lock the folder until `close`. Raises `InUse` if another process holds the lock."""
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
        self._lock = descriptor
        try:
            # Overwrite before truncating, so that the file keeps its block on a full disk.
            os.ftruncate(descriptor, os.pwrite(descriptor, b"%d\n" % os.getpid(), 0))
        except OSError as error:
            # The lock works without the process id, which only tells tools who holds it.
            if error.errno not in (errno.ENOSPC, errno.EDQUOT):
                raise

    @property
    def in_place(self) -> bool:
        """Whether the folder is still at its path, rather than moved, removed or replaced.

        The folder is in place if the lock file at that path is the same file that this process has
        open.
        """
        try:
            status = os.stat(os.path.join(self.path, LOCK_FILE))
        except (FileNotFoundError, NotADirectoryError):
            return False
        except OSError:
            # Other errors do not prove that the folder is lost, and the next check may succeed.
            return True
        return os.path.samestat(status, os.fstat(self._lock))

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
    def read_range(self, name: str, offset: int, size: int) -> bytes:
        descriptor = os.open(name, os.O_RDONLY | os.O_CLOEXEC, dir_fd=self._folder)
        try:
            # ``pread`` allocates the requested size, which may come from a damaged header.
            return os.pread(descriptor, min(size, os.fstat(descriptor).st_size), offset)
        finally:
            os.close(descriptor)

    @override
    def rewrite(self, name: str, offset: int) -> None:
        descriptor = os.open(name, os.O_RDWR | os.O_CLOEXEC, dir_fd=self._folder)
        with os.fdopen(descriptor, "r+b") as file:
            file.seek(offset)
            content = file.read()
            file.seek(offset)
            file.write(content)
            file.flush()
            sync_data(descriptor)
            # After a failed write, a file system can also be wrong about the file's blocks. Only
            # reading from the disk shows that the bytes have arrived.
            drop_cached_pages(descriptor)
        if self.read_range(name, offset, len(content)) != content:
            raise OSError(errno.EIO, f"the disk has not stored the end of {name}; check the disk")

    @override
    def overwrite(self, name: str, data: bytes) -> None:
        if name not in self._overwritten:
            flags = os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC
            self._overwritten[name] = os.open(name, flags, 0o600, dir_fd=self._folder)
        os.pwrite(self._overwritten[name], data, 0)

    @override
    def size(self, name: str) -> int:
        return os.stat(name, dir_fd=self._folder).st_size

    @override
    def free_space(self) -> int:
        disk = os.statvfs(self.path)
        return disk.f_bavail * disk.f_frsize

    @override
    def names(self) -> list[str]:
        with os.scandir(self._folder) as entries:
            return sorted(entry.name for entry in entries if not entry.is_dir())

    @override
    def rename(self, name: str, target: str) -> None:
        flush_drive_cache(self._folder)  # Renaming can retire a segment too; see `remove`.
        os.replace(name, target, src_dir_fd=self._folder, dst_dir_fd=self._folder)

    @override
    def remove(self, name: str) -> None:
        # Flush the drive's cache before a write-ahead log segment is removed. The storage engine
        # may have synced the segment's records with a plain fsync, which on macOS leaves them in
        # that cache.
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
        """Close the folder and release the lock."""
        for descriptor in (*self._overwritten.values(), self._lock, self._folder):
            if descriptor >= 0:
                os.close(descriptor)
        self._overwritten.clear()
        self._lock = self._folder = -1
