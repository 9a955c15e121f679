"""Migrates the data of a stopped node to another storage engine.

The engine's rows are copied unchanged in key order. A corrupt record stays corrupt, and is later
repaired from the other replicas. The write-ahead log is independent of the engine and is left
alone. The identity file determines which engine holds the data. It is replaced last, so a migration
can be interrupted at any time.

The engine's first row identifies the node start that last opened it. If that row is the same in
both engines, an interrupted migration resumes after the last key in the new engine. Otherwise the
node has run in the meantime, and the migration starts over.
"""

import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from kvorum.base.config import NodeConfig
from kvorum.base.operating_system import sync_directory
from kvorum.errors import SettingsInvalid
from kvorum.model.keyspace import KEY_ENGINE, KEY_FLUSHED
from kvorum.server.disk.datadir import (
    STORE_FOLDER,
    cannot_use,
    engine_folder,
    has_data,
    used_folder,
)
from kvorum.server.disk.engine_registry import BUILT_IN, VOLATILE, find_engine, open_engine
from kvorum.server.disk.filesystem import DiskFolder, make_folder
from kvorum.storage.engine import Engine, StorageError
from kvorum.storage.filesystem import FileSystem
from kvorum.storage.identity import (
    Identity,
    read_clean_stop,
    read_identity,
    with_engine,
    write_clean_stop,
    write_identity,
)

ROWS_MAX: Final = 1000  # Maximum number of rows per commit.
BYTES_MAX: Final = 1 << 20
END: Final = b"\xff" * 8  # A key that sorts after all stored keys.


class MigrationResult(NamedTuple):
    """The result of a migration."""

    engine: str  # The engine that held the data before.
    records: int  # Number of rows copied by this run.
    resumed: bool


def migrate(
    data: Path, target: str, config: NodeConfig, on_progress: Callable[[int, int], None]
) -> MigrationResult:
    """Migrate the data of a stopped node to the engine ``target``.

    ``on_progress`` is called with the number of rows copied and the approximate total. Raises
    ``InUse``, ``NotNow`` or ``SettingsInvalid``, in which case the data remains in the old engine.
    """
    if not has_data(data):
        raise SettingsInvalid(f"{data} is not a node's data directory")
    if target == VOLATILE:
        raise SettingsInvalid("the memory engine does not persist data: choose another engine")
    find_engine(target)
    try:
        with _as_owner(data / STORE_FOLDER), closing(DiskFolder(str(data / STORE_FOLDER))) as files:
            files.lock()
            identity = read_identity(files)
            assert identity is not None
            result = MigrationResult(identity.engine, 0, False)
            if identity.engine != target:
                result = _copy_all(data, identity.engine, target, config, on_progress)
                _switch(files, identity, target)
            _remove_others(data, target)
            return result
    except (StorageError, OSError) as error:
        raise cannot_use(data, error) from error


@contextmanager
def _as_owner(folder: Path) -> Iterator[None]:
    """If this process is root, act as the owner of ``folder``, who must own the new files."""
    owner, group = folder.stat(), os.getegid()
    if os.geteuid() != 0 or owner.st_uid == 0:
        yield
        return
    os.setegid(owner.st_gid)
    os.seteuid(owner.st_uid)
    try:
        yield
    finally:
        os.seteuid(0)
        os.setegid(group)


def _copy_all(
    data: Path,
    source_name: str,
    target_name: str,
    config: NodeConfig,
    on_progress: Callable[[int, int], None],
) -> MigrationResult:
    source_folder, target_folder = used_folder(data, source_name), engine_folder(data, target_name)
    with (
        closing(open_engine(source_name, str(source_folder), config.engine_url)) as source,
        closing(_open_target(target_name, target_folder, config)) as target,
    ):
        copied, resumed = _copy(source, target, on_progress)
    return MigrationResult(source_name, copied, resumed)


def _open_target(name: str, folder: Path, config: NodeConfig) -> Engine:
    """Open the engine that receives the data. If it is unusable, leave no new files behind."""
    with ExitStack() as undo:
        if not folder.exists():
            make_folder(str(folder))
            undo.callback(shutil.rmtree, folder, ignore_errors=True)
        engine = undo.enter_context(closing(open_engine(name, str(folder), config.engine_url)))
        sync_directory(folder)
        engine.check_record(config.frame_bytes_max)
        undo.pop_all()
    return engine


def _copy(
    source: Engine, target: Engine, on_progress: Callable[[int, int], None]
) -> tuple[int, bool]:
    """Copy the rows that the target engine lacks.

    Returns the number of rows copied, and whether an interrupted migration was resumed.
    """
    start_key = b""
    last = target.scan(b"", END, 1, reverse=True)
    # A start on a full disk cannot record itself in the engine, but its flushes do.
    has_flushed = source.get(KEY_FLUSHED) != target.get(KEY_FLUSHED)
    if last and not has_flushed and source.get(KEY_ENGINE) == target.get(KEY_ENGINE) is not None:
        start_key = last[0][0] + b"\0"
    elif last:
        target.commit([(b"", END)], [], [])
    resumed = start_key != b""
    total, copied = source.stats().records, 0
    while rows := source.scan(start_key, END, ROWS_MAX):
        first = 0
        while first < len(rows):
            size = end = 0
            for end in range(first, len(rows)):
                size += len(rows[end][1])
                if size >= BYTES_MAX:
                    break
            target.commit([], [], rows[first : end + 1])
            first = end + 1
        copied += len(rows)
        start_key = rows[-1][0] + b"\0"
        on_progress(copied, total)
    return copied, resumed


def _switch(files: FileSystem, identity: Identity, target: str) -> None:
    """Record the new engine in the identity file, preserving the clean-stop marker."""
    marker = read_clean_stop(files, identity)
    identity = with_engine(identity, target)
    write_identity(files, identity)
    # The clean-stop marker (the file that records a clean shutdown) contains the inode number of
    # the identity file. The identity file has just been replaced, so rewrite the marker with the
    # new number.
    if marker is not None:
        write_clean_stop(files, identity, marker.position, marker.next_stamp, marker.last_clock)


def _remove_others(data: Path, kept: str) -> None:
    """Remove the files of all built-in engines other than ``kept``."""
    for name in BUILT_IN:
        folder = engine_folder(data, name)
        if name != kept and folder.is_dir():
            # Errors are ignored, because leftover files only waste space.
            shutil.rmtree(folder, ignore_errors=True)
