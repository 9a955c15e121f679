"""A file that holds disk space for the time when another program has filled the volume.

The reserve of ``storage/space.py`` is merely free space, which any program can take. The node then
gives up half of its ballast. It keeps the other half for its next start, because a program that is
still writing would take that too. The file grows with the store, so small clusters have none.

The ballast cannot help if the freed blocks go to ext4's reserve for root, or under a quota that
``statvfs`` does not show, because the node then takes the freed space for new data at once.
"""

import errno
import os
from contextlib import suppress
from pathlib import Path
from threading import Thread
from typing import Final

import structlog

from kvorum.base.operating_system import free_disk_bytes
from kvorum.storage.engines.compaction_space import BLOCK_BYTES
from kvorum.storage.space import RESERVE_DIVISOR, SMALL_RESERVE_BYTES, SpaceMeter

BALLAST_FILE: Final = "ballast"
BYTES_MIN: Final = 4 << 20
BYTES_MAX: Final = 1 << 30
STORE_DIVISOR: Final = 8  # The ballast is at most this fraction of the store.
STEP_BYTES: Final = 1 << 20  # Its size is a multiple of this.


def release_for_start(folder: Path) -> None:
    """Remove the ballast if the disk has too little free space for a start. Raises ``OSError``."""
    file = folder / BALLAST_FILE
    with suppress(FileNotFoundError, NotADirectoryError):
        if free_disk_bytes(folder) < max(file.stat().st_size, SMALL_RESERVE_BYTES) // 2:
            file.unlink()


class Ballast:
    """The ballast file of a running node. Call ``check`` about once a second."""

    def __init__(self, folder: Path, meter: SpaceMeter) -> None:
        self._file = folder / BALLAST_FILE
        self._meter = meter
        self._thread: Thread | None = None
        self._is_halved = False
        self._last_error = ""
        self._failed_size = 0  # The size to which the file last failed to grow.

    def check(self) -> None:
        """Resize the file if necessary. That happens in a thread, because it can block."""
        if self._thread is not None and self._thread.is_alive():
            return
        try:
            size = self._file.stat().st_size if self._file.exists() else 0
            wanted = self._next_size(size, free_disk_bytes(self._file.parent))
        except OSError as error:
            self._report(error)
            return
        if wanted != size:
            self._thread = Thread(target=self._resize, args=(wanted,), daemon=True)
            self._thread.start()

    def _next_size(self, size: int, free: int) -> int:
        meter = self._meter
        if size and free < meter.reserve // 8 and not self._is_halved:
            self._is_halved = True
            structlog.get_logger("kvorum").warning("ballast_released", bytes=size - size // 2)
            return size // 2
        wanted = min(meter.stored // STORE_DIVISOR, meter.capacity // RESERVE_DIVISOR, BYTES_MAX)
        wanted = wanted - wanted % STEP_BYTES if wanted >= BYTES_MIN else 0
        if min(free, meter.room) - max(wanted - size, 0) < 2 * meter.reserve:
            return size
        if size < wanted == self._failed_size:
            return size
        self._is_halved = False
        # The store's size varies with each flush, which should not shrink the file.
        return size if wanted <= size <= 2 * wanted else wanted

    def _resize(self, size: int) -> None:
        try:
            # Not in append mode, for which the C library cannot emulate ``fallocate``.
            with open(os.open(self._file, os.O_RDWR | os.O_CREAT, 0o600), "r+b", 0) as file:
                end = file.seek(0, os.SEEK_END)
                try:
                    if size > end:
                        _allocate(file.fileno(), end, size)
                    end = size
                finally:
                    file.truncate(end)  # A failed attempt must not keep the last free blocks.
        except OSError as error:
            self._failed_size = size
            self._report(error)

    def _report(self, error: OSError) -> None:
        if str(error) != self._last_error:
            self._last_error = str(error)
            structlog.get_logger("kvorum").warning("ballast_failed", reason=str(error))


def _allocate(descriptor: int, start: int, end: int) -> None:
    """Make a part of a file take disk space. Raises ``OSError``."""
    if hasattr(os, "posix_fallocate"):
        try:
            # btrfs frees only whole extents, so truncating one large extent would free nothing.
            for offset in range(start, end, STEP_BYTES):
                os.posix_fallocate(descriptor, offset, min(STEP_BYTES, end - offset))
        except OSError as error:
            if error.errno not in (errno.EOPNOTSUPP, errno.EINVAL):
                raise
        if os.fstat(descriptor).st_blocks * BLOCK_BYTES >= end:
            return
    # ZFS only pretends to allocate blocks, and zeros would be compressed away.
    while start < end:
        start += os.pwrite(descriptor, os.urandom(min(STEP_BYTES, end - start)), start)
