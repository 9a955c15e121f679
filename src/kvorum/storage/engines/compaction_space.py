"""Keeps a compaction, which rewrites an engine's data, from filling the disk."""

import os
import shutil
from contextlib import suppress
from typing import Final

from kvorum.base.operating_system import free_disk_bytes
from kvorum.storage.engine import EngineFull

SPARE_BYTES: Final = 256 << 20  # This much is left for the write-ahead log and for flushes.
SPARE_DIVISOR: Final = 128  # On a small disk, only this fraction of it is left.
BLOCK_BYTES: Final = 512  # The unit of `st_blocks`.


def require_space(folder: str, size: int) -> None:
    """Raise `EngineFull` unless ``size`` more bytes can be spared. Can also raise `OSError`."""
    spare = min(SPARE_BYTES, shutil.disk_usage(folder).total // SPARE_DIVISOR)
    free, needed = free_disk_bytes(folder), size + spare
    if free < needed:
        raise EngineFull(f"it needs {needed:,} bytes of free disk space, but has only {free:,}")


def free_bytes_for_commit(folder: str) -> int:
    """Return the free disk space, or raise `EngineFull`.

    The error is transient, so that the node itself finds out if the folder was moved or removed.
    """
    try:
        return free_disk_bytes(folder)
    except OSError as error:
        raise EngineFull(f"the free disk space cannot be determined: {error}") from error


def allocated_bytes(folder: str, suffix: str) -> int:
    """Return the disk space of some files, which a compaction may be removing. Raises `OSError`."""
    return file_bytes(folder, suffix)[0]


def file_bytes(folder: str, suffix: str) -> tuple[int, int]:
    """Like `allocated_bytes`, and also return their length, which omits preallocated space."""
    allocated = length = 0
    with suppress(FileNotFoundError), os.scandir(folder) as files:
        for file in files:
            if file.name.endswith(suffix):
                with suppress(FileNotFoundError):
                    status = file.stat()
                    allocated += status.st_blocks * BLOCK_BYTES
                    length += status.st_size
    return allocated, length
