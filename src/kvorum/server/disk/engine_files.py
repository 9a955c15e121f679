"""Measures and removes the files of an engine that is not open."""

from contextlib import suppress
from pathlib import Path
from typing import Final

from kvorum.server.disk.engine_registry import BUILT_IN
from kvorum.server.disk.folders import engine_folder
from kvorum.storage.engines.compaction_space import allocated_bytes

# The names are listed here, because the package of an engine that is not in use may be missing.
# RocksDB's logs and pointer come first, so that it can use the folder after an interrupted removal.
FILE_PATTERNS: Final = {
    "lmdb": ("data.mdb", "lock.mdb", "compact/data.mdb", "compact/lock.mdb"),
    "rocksdb": (
        "[0-9][0-9][0-9][0-9][0-9][0-9]*.log", "CURRENT", "*.sst", "*.dbtmp", "MANIFEST-[0-9]*",
        "OPTIONS-[0-9]*", "IDENTITY", "LOCK", "LOG", "LOG.old.*", "manifest-check",
        "rocksdict-config.json",
    ),
    "bdb": ("records.db", "__db.*", "log.[0-9][0-9][0-9][0-9][0-9][0-9][0-9][0-9][0-9][0-9]"),
    "mysql": (),
    "sqlite": ("records.sqlite", "records.sqlite-*"),
}  # fmt: skip


def engine_bytes(data: Path, name: str) -> int:
    """Return the disk space of an engine's files. Raises `OSError`."""
    return allocated_bytes(str(engine_folder(data, name)), "")


def remove_engine_files(data: Path, name: str) -> None:
    """Remove the files of a built-in engine, and its folder if that is then empty.

    Everything else stays. The folder may be a whole disk that also has the node's other folders,
    and the damaged files that a refill has set aside may have the last replica of a write. Raises
    `OSError`.
    """
    folder = engine_folder(data, name)
    for pattern in FILE_PATTERNS[name]:
        for path in list(folder.glob(pattern)):
            path.unlink()
            if path.parent != folder:
                _remove_if_empty(path.parent)
    _remove_if_empty(folder)


def _remove_if_empty(folder: Path) -> None:
    with suppress(OSError):  # A link or a mount point also stays.
        folder.rmdir()


def remove_other_engines(data: Path, kept: str) -> None:
    """Remove the files of all built-in engines other than ``kept``. Raises `OSError`."""
    own = engine_folder(data, kept).resolve()
    for name in BUILT_IN:
        if engine_folder(data, name).resolve() != own:
            remove_engine_files(data, name)
