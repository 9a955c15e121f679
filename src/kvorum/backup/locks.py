"""Locks in a backup folder, also on file systems that do not support ``flock``."""

import errno
import threading
from contextlib import suppress
from enum import Enum, auto
from pathlib import Path
from time import time
from typing import BinaryIO, Final

from kvorum.backup.files import UNSUPPORTED, open_private
from kvorum.errors import InUse
from kvorum.operating_system import lock_file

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
