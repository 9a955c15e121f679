"""Sets the damaged files of a data directory aside, and deletes them after the refill.

The files move into a subfolder of their own folder, because the store and the engine can be on
different disks, and because the node may not be allowed to write anywhere else.
"""

import os
import shutil
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from kvorum.operating_system import free_disk_bytes, sync_directory
from kvorum.server.disk.ballast import BALLAST_FILE
from kvorum.server.disk.filesystem import LOCK_FILE, make_folder
from kvorum.storage.damage_report import DAMAGE_FILE

ASIDE_FOLDER: Final = "damaged"
ARCHIVE_FOLDER: Final = "unreadable"  # For the files that only an administrator may delete.
# The newest topology, which tells a node whose engine is unreadable whom to ask for a refill.
MEMBERS_FILE: Final = "members.json"
_STAYING: Final = (LOCK_FILE, BALLAST_FILE, DAMAGE_FILE, MEMBERS_FILE)
# A refill needs up to this many times the size of the old files, because it also fills the
# write-ahead log and must leave room for compaction and for the reserve (``storage/space.py``).
ROOM_FACTOR: Final = 3


def set_aside(folders: Sequence[Path], label: str, archives: bool = False) -> None:
    """Move the files of some folders aside. This can be repeated after a crash."""
    for folder in filter(Path.is_dir, folders):
        target = folder / (ARCHIVE_FOLDER if archives else ASIDE_FOLDER) / label
        make_folder(str(target))
        for file in sorted(folder.iterdir()):
            if not file.is_dir() and file.name not in _STAYING:
                os.replace(file, target / file.name)
        sync_directory(str(target))
        sync_directory(str(folder))


def has_room_for_refill(folders: Sequence[Path]) -> bool:
    """Return whether the disks can hold new files beside those that were set aside."""
    aside = [folder / ASIDE_FOLDER for folder in folders if folder.is_dir()]
    size = sum(file.lstat().st_blocks * 512 for folder in aside for file in folder.rglob("*"))
    return all(free_disk_bytes(str(folder.parent)) >= ROOM_FACTOR * size for folder in aside)


def delete_set_aside(folders: Sequence[Path]) -> None:
    for folder in folders:
        if (folder / ASIDE_FOLDER).exists():
            shutil.rmtree(folder / ASIDE_FOLDER)
