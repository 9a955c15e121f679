"""Locks in a backup folder, also on file systems that do not support ``flock``."""

import errno
import os.path
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from enum import Enum, auto
from pathlib import Path
from time import time
from typing import BinaryIO, Final

from kvorum.backup.stores.files import CLAIM, LOCK, MARKER, UNSUPPORTED, open_private
from kvorum.backup.stores.store import Lock, Locks
from kvorum.base.operating_system import IS_POSIX, lock_file
from kvorum.base.overrides import override
from kvorum.errors import InUse

REFRESH_SECONDS: Final = 10.0
ABANDONED_SECONDS: Final = 120.0


class Locked(Enum):
    """The result of an attempt to lock a file."""

    YES = auto()
    BY_ANOTHER = auto()
    UNSUPPORTED = auto()


def try_lock(file: BinaryIO, *, shared: bool = False) -> Locked:
    """Lock a file until it is closed, without waiting.

    NFS grants an exclusive lock only if the file is open for writing.
    """
    try:
        lock_file(file.fileno(), shared=shared)
    except OSError as error:
        if error.errno in (errno.EAGAIN, errno.EACCES):
            return Locked.BY_ANOTHER
        if error.errno in (errno.ENOLCK, *UNSUPPORTED):
            return Locked.UNSUPPORTED
        raise OSError(error.errno, f"cannot be locked: {error.strerror}", file.name) from None
    return Locked.YES


class LockFile:
    """An exclusive lock that is held for as long as a lock file exists.

    The holder updates the file's timestamp regularly, so that the lock of a killed process expires.
    """

    def __init__(self, path: Path) -> None:
        """Take the lock. Raises ``InUse`` if another process holds it."""
        self._path = path
        with suppress(FileNotFoundError):
            if time() - path.stat().st_mtime > ABANDONED_SECONDS:
                path.unlink()
        try:
            open_private(path, "xb").close()
        except FileExistsError:
            raise InUse(
                f"{path.parent}: another backup is being written there. If that backup was "
                f"killed, wait {ABANDONED_SECONDS:.0f} seconds or remove the lock file "
                f"{path.name}"
            ) from None
        self._released = threading.Event()
        self._refresher = threading.Thread(target=self._refresh, daemon=True)
        self._refresher.start()

    def _refresh(self) -> None:
        while not self._released.wait(REFRESH_SECONDS):
            # Ignore a failure to refresh the lock file. If the network share is unavailable, the
            # backup's own writes also fail, and they report the problem.
            with suppress(OSError):
                self._path.touch()

    def close(self) -> None:
        self._released.set()
        self._refresher.join()
        self._path.unlink(missing_ok=True)


class FileLock(Lock):
    """An open file that has been locked, as far as its file system supports that."""

    def __init__(self, file: BinaryIO, lock_file: LockFile | None = None) -> None:
        self.file = file
        self._lock_file = lock_file

    @override
    def is_held(self) -> bool:
        return os.path.exists(self.file.name)

    @override
    def close(self) -> None:
        self.file.close()
        if self._lock_file is not None:
            self._lock_file.close()


class FolderLocks(Locks):
    """The locks of a folder. Without ``flock``, only concurrent writers are excluded."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder

    @override
    def for_writer(self) -> FileLock:
        with _closed_on_error(open_private(self._folder / MARKER, "a+b")) as file:
            locked = try_lock(file)
            if locked is Locked.BY_ANOTHER:
                raise InUse(f"{self._folder}: another backup is being written there")
            return FileLock(file, None if locked is Locked.YES else LockFile(self._folder / LOCK))

    @override
    def for_service(self) -> FileLock:
        with _closed_on_error(open_private(self._folder / CLAIM, "ab")) as file:
            if try_lock(file) is Locked.BY_ANOTHER:
                raise InUse(
                    f"{self._folder}: another service is already writing backups to this folder"
                )
            return FileLock(file)

    @override
    def for_reader(self, name: str) -> FileLock:
        with _closed_on_error((self._folder / name).open("rb")) as file:
            try_lock(file, shared=True)
            return FileLock(file)

    @override
    def delete_unless_read(self, name: str) -> bool:
        path = self._folder / name
        file: BinaryIO
        try:
            file = path.open("r+b")  # NFS needs write access for an exclusive lock.
        except PermissionError:
            file = path.open("rb")
        with file:
            if try_lock(file) is Locked.BY_ANOTHER:
                return False
            if not IS_POSIX:
                file.close()  # Windows cannot remove an open file.
            path.unlink()
        return True


@contextmanager
def _closed_on_error(file: BinaryIO) -> Iterator[BinaryIO]:
    try:
        yield file
    except BaseException:
        file.close()
        raise
