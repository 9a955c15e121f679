"""Moves the data of a stopped node into another engine.

The engine's rows are copied in the order of their keys, as they are: a damaged record stays one,
and is repaired by the other owners later. The log knows nothing of engines and stays. The identity
file decides which engine has the data, and is replaced at the end, so that a move can be
interrupted at any moment.

The first row names the start that last opened the engine. An interrupted move goes on behind the
last key that the new engine has, if that row is still the same in both; else the node ran in
between, and the move begins anew.
"""

import shutil
from collections.abc import Callable
from contextlib import closing
from pathlib import Path
from typing import Final, NamedTuple

from kvorum.config import NodeConfig
from kvorum.errors import SettingsInvalid
from kvorum.model.keyspace import KEY_ENGINE
from kvorum.operating_system import sync_directory
from kvorum.server.disk.datadir import (
    STORE_FOLDER,
    cannot_use,
    engine_folder,
    has_data,
    used_folder,
)
from kvorum.server.disk.engine_registry import OWN, VOLATILE, find_engine, open_engine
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

ROWS_MAX: Final = 1000  # in one commit
BYTES_MAX: Final = 1 << 20
END: Final = b"\xff" * 8  # behind all keys


class Moved(NamedTuple):
    """The result of a migration."""

    engine: str  # that had the data before
    records: int  # copied by this run
    resumed: bool


def migrate(
    data: Path, target: str, config: NodeConfig, on_progress: Callable[[int, int], None]
) -> Moved:
    """Move the data of a stopped node into the engine ``target``.

    ``on_progress`` is given the rows that are copied and about how many there are. Raises
    ``InUse``, ``NotNow`` or ``SettingsInvalid``; then the node still has its data where it was.
    """
    if not has_data(data):
        raise SettingsInvalid(f"{data} is not a node's data directory")
    if target == VOLATILE:
        raise SettingsInvalid("the memory engine keeps nothing: choose another one")
    find_engine(target)
    try:
        with closing(DiskFolder(str(data / STORE_FOLDER))) as files:
            files.lock()
            identity = read_identity(files)
            assert identity is not None
            moved = Moved(identity.engine, 0, False)
            if identity.engine != target:
                moved = _copy_all(data, identity.engine, target, config, on_progress)
                _switch(files, identity, target)
            _remove_others(data, target)
            return moved
    except (StorageError, OSError) as error:
        raise cannot_use(data, error) from error


def _copy_all(
    data: Path,
    source_name: str,
    target_name: str,
    config: NodeConfig,
    on_progress: Callable[[int, int], None],
) -> Moved:
    source_folder, target_folder = used_folder(data, source_name), engine_folder(data, target_name)
    make_folder(str(target_folder))
    with (
        closing(open_engine(source_name, str(source_folder), config.engine_url)) as source,
        closing(open_engine(target_name, str(target_folder), config.engine_url)) as target,
    ):
        sync_directory(target_folder)
        target.check_record(config.frame_bytes_max)
        copied, resumed = _copy(source, target, on_progress)
    return Moved(source_name, copied, resumed)


def _copy(
    source: Engine, target: Engine, on_progress: Callable[[int, int], None]
) -> tuple[int, bool]:
    """Copy all rows that the target lacks; return how many, and whether some were there."""
    at = b""
    last = target.scan(b"", END, 1, reverse=True)
    if last and source.get(KEY_ENGINE) == target.get(KEY_ENGINE) is not None:
        at = last[0][0] + b"\0"
    elif last:
        target.commit([(b"", END)], [], [])
    resumed = at != b""
    total, copied = source.stats().records, 0
    while rows := source.scan(at, END, ROWS_MAX):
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
        at = rows[-1][0] + b"\0"
        on_progress(copied, total)
    return copied, resumed


def _switch(files: FileSystem, identity: Identity, target: str) -> None:
    """Let the next start find the data in the new engine, as clean as the last stop was."""
    marker = read_clean_stop(files, identity)
    identity = with_engine(identity, target)
    write_identity(files, identity)
    if marker is not None:  # It is only valid for one identity file.
        write_clean_stop(files, identity, marker.position, marker.next_stamp, marker.last_clock)


def _remove_others(data: Path, kept: str) -> None:
    """Remove the files of all engines but the one that has the data."""
    for name in OWN:
        folder = engine_folder(data, name)
        if name != kept and folder.is_dir():
            shutil.rmtree(folder, ignore_errors=True)  # They only take space.
