"""Records that a user has chosen a node's engine, so that no later start converts the store.

The record is an empty file instead of a field of the identity. It can be created on a full disk,
and it outlasts both a refill and a run of an earlier release, which rewrite the identity.
"""

from contextlib import closing
from pathlib import Path
from typing import Final

from kvorum.server.disk.folders import STORE_FOLDER
from kvorum.storage.filesystem import FileSystem
from kvorum.storage.identity import FIRST_ENGINE

CHOICE_FILE: Final = "keep-engine"


def record_choice(files: FileSystem, engine: str) -> None:
    """Raises `OSError`. Only LMDB needs the file, because no other engine is ever converted."""
    is_recorded = CHOICE_FILE in files.names()
    if engine == FIRST_ENGINE and not is_recorded:
        with closing(files.create(CHOICE_FILE)) as file:
            file.sync()
        files.sync_folder()
    elif engine != FIRST_ENGINE and is_recorded:
        files.remove(CHOICE_FILE)


def has_former_default(data: Path, engine: str) -> bool:
    """Return whether a directory has ``engine`` only because that used to be the default."""
    return engine == FIRST_ENGINE and not (data / STORE_FOLDER / CHOICE_FILE).exists()
