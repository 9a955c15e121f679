"""The names of the folders in a data directory (see ``datadir.py``)."""

from pathlib import Path
from typing import Final

from kvorum.storage.identity import FIRST_ENGINE

STORE_FOLDER: Final = "store"
ENGINE_FOLDER: Final = "engine"


def engine_folder(data: Path, name: str) -> Path:
    """Return the folder of an engine. Each engine has its own, so that data can be migrated."""
    return data / (ENGINE_FOLDER if name == FIRST_ENGINE else f"{ENGINE_FOLDER}-{name}")
