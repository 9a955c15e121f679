"""The file operations with which a node repairs its directory (``protocol/health/repair.py``)."""

import os
import shutil
from contextlib import closing, suppress
from pathlib import Path
from typing import Final

from kvorum.base.operating_system import free_disk_bytes, sync_directory
from kvorum.protocol.health.repair import ARCHIVE_FOLDER, ASIDE_FOLDER
from kvorum.server.disk.ballast import BALLAST_FILE
from kvorum.server.disk.engine_choice import CHOICE_FILE
from kvorum.server.disk.engine_registry import find_engine
from kvorum.server.disk.filesystem import LOCK_FILE, DiskFolder, make_folder
from kvorum.server.disk.folders import STORE_FOLDER, engine_folder

# The newest topology, which tells a node whose engine is unreadable whom to ask for a refill.
MEMBERS_FILE: Final = "members.json"
_STAYING: Final = (LOCK_FILE, BALLAST_FILE, MEMBERS_FILE, CHOICE_FILE)
# A refill needs up to this many times the size of the old files, because it also fills the
# write-ahead log and must leave room for compaction and for the reserve (``storage/space.py``).
ROOM_FACTOR: Final = 3


class DamagedFiles:
    """Implements ``RepairFiles`` for a data directory."""

    def __init__(self, data: Path) -> None:
        self._data = data

    def store(self) -> "closing[DiskFolder]":
        return closing(DiskFolder(str(self._data / STORE_FOLDER)))

    def has_files(self, engine: str) -> bool:
        return bool(find_engine(engine).capabilities.file)

    def folders(self, engine: str) -> list[str]:
        folders = (engine_folder(self._data, engine), self._data / STORE_FOLDER)
        return [str(folder) for folder in folders if folder.is_dir()]

    def names(self, folder: str) -> list[str]:
        files = sorted(Path(folder).iterdir())
        return [file.name for file in files if not file.is_dir() and file.name not in _STAYING]

    def move(self, folder: str, name: str, subfolder: str) -> None:
        make_folder(str(Path(folder, subfolder)))
        os.replace(Path(folder, name), Path(folder, subfolder, name))

    def sync(self, folder: str, subfolder: str) -> None:
        for path in filter(Path.is_dir, (Path(folder, subfolder), Path(folder))):
            sync_directory(str(path))

    def has_room(self, folders: list[str]) -> bool:
        files = [file for folder in folders for file in Path(folder, ASIDE_FOLDER).rglob("*")]
        files += [Path(folder, name) for folder in folders for name in self.names(folder)]
        size = 0
        for file in files:
            with suppress(FileNotFoundError):  # A running engine replaces its files.
                size += file.lstat().st_blocks * 512
        return all(free_disk_bytes(folder) >= ROOM_FACTOR * size for folder in folders)

    def archive(self, folder: str) -> None:
        aside, archive = Path(folder, ASIDE_FOLDER), Path(folder, ARCHIVE_FOLDER)
        if aside.is_dir():
            make_folder(str(archive))
            for files in sorted(aside.iterdir()):
                os.replace(files, archive / files.name)
            sync_directory(str(archive))
            aside.rmdir()
            sync_directory(folder)

    def archives(self, engine: str) -> list[str]:
        archives = [Path(folder, ARCHIVE_FOLDER) for folder in self.folders(engine)]
        return [str(archive) for archive in archives if any(archive.glob("*"))]

    def delete(self, folder: str, subfolder: str) -> None:
        if Path(folder, subfolder).exists():
            shutil.rmtree(Path(folder, subfolder))
