"""``kvorum migrate-engine``: moves the data of a stopped node to the engine that a user names.

This is the conversion that a start performs by itself for LMDB (``storage/migrations/``), but for
any two engines, and without the conditions of ``start_conversion.py``.
"""

import os
import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import NamedTuple

from kvorum.base.config import NodeConfig
from kvorum.errors import SettingsInvalid
from kvorum.server.disk.datadir import cannot_use, has_data, used_folder
from kvorum.server.disk.engine_choice import record_choice
from kvorum.server.disk.engine_files import remove_other_engines
from kvorum.server.disk.engine_registry import VOLATILE, find_engine, open_engine
from kvorum.server.disk.filesystem import DiskFolder
from kvorum.server.disk.folders import STORE_FOLDER, engine_folder
from kvorum.server.disk.store_conversion import CopyFailed, StoreConversion
from kvorum.storage.damage_report import is_damage
from kvorum.storage.engine import RECOVERY_ADVICE, StorageError
from kvorum.storage.filesystem import FileSystem
from kvorum.storage.identity import Identity, read_identity
from kvorum.storage.migrations.chunks import OnProgress
from kvorum.storage.migrations.engine_copy import Copied
from kvorum.storage.start_files import with_later_starts


class MigrationResult(NamedTuple):
    """The result of a migration."""

    engine: str  # The engine that held the data before.
    records: int  # Number of rows copied by this run.
    resumed: bool


def migrate(
    data: Path, target: str, config: NodeConfig, on_progress: OnProgress
) -> MigrationResult:
    """Migrate the data of a stopped node to the engine ``target``.

    Raises ``InUse``, ``NotNow`` or ``SettingsInvalid``, in which case no data is lost.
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
            _check_own_files(data, files, identity)
            result = MigrationResult(identity.engine, 0, False)
            if identity.engine != target:
                identity = with_later_starts(files, identity)
                copied = _convert(data, files, identity, target, config, on_progress)
                result = MigrationResult(identity.engine, copied.rows, copied.is_resumed)
            record_choice(files, target)
            # An identity file from an older copy can name an engine whose files are gone.
            used_folder(data, target)
            remove_other_engines(data, target)
            return result
    except (StorageError, OSError) as error:
        raise cannot_use(data, error) from error


def _check_own_files(data: Path, files: FileSystem, identity: Identity) -> None:
    """Refuse a copy of a data directory that has only a link to the original's engine."""
    folder = engine_folder(data, identity.engine).resolve()
    is_copy = identity.folder_inode not in (0, files.inode(""))
    if is_copy and not folder.is_relative_to(data.resolve()):
        raise SettingsInvalid(
            f"{data} was not migrated, because it is a copy whose engine is a link to {folder}. "
            "The migration would delete those files, which the original may still use. Copy the "
            "directory with `cp -rL`. If it was only moved, first run its node once"
        )


def _convert(
    data: Path,
    files: FileSystem,
    identity: Identity,
    target: str,
    config: NodeConfig,
    on_progress: OnProgress,
) -> Copied:
    folder, is_new = used_folder(data, identity.engine), not engine_folder(data, target).exists()
    find_engine(identity.engine).check_files(str(folder))
    with closing(open_engine(identity.engine, str(folder), config.engine_url)) as engine:
        conversion = StoreConversion(data, files, identity, engine, config)
        try:
            copied = conversion.copy_to(target, on_progress)
        except (CopyFailed, SettingsInvalid):
            if is_new:
                shutil.rmtree(engine_folder(data, target), ignore_errors=True)
            raise
        except StorageError as error:
            if not is_damage(error):
                raise
            raise SettingsInvalid(
                f"{data} was not migrated, because its files are damaged: "
                f"{str(error).removesuffix(RECOVERY_ADVICE).rstrip('. ')}. Start the node, let it "
                "repair itself, and run this command again"
            ) from error
        conversion.switch_to(target)
    return copied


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
