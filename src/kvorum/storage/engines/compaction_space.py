"""Keeps a compaction, which rewrites an engine's data, from filling the disk."""

from typing import Final

from kvorum.operating_system import free_disk_bytes
from kvorum.storage.engine import EngineFull

SPARE_BYTES: Final = 256 << 20  # This much is left for the write-ahead log and for flushes.


def require_space(folder: str, size: int) -> None:
    """Raise `EngineFull` unless ``size`` more bytes can be spared. Can also raise `OSError`."""
    free, needed = free_disk_bytes(folder), size + SPARE_BYTES
    if free < needed:
        raise EngineFull(f"it needs {needed:,} bytes of free disk space, but has only {free:,}")
