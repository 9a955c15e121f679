"""The signal that ended a node, noted for its next start.

An engine may die of a damaged page of its own files. A node that was only started again would read
the same page and die again. So it looks first for the damage.
"""

import faulthandler
import os
from contextlib import suppress
from typing import Final

from kvorum.storage.engine import Engine

CRASH_FILE: Final = "crash"
NO_FILE: Final = -1


class CrashNote:
    """The file in which Python writes of the signal, such as SIGBUS, that ends the process."""

    __slots__ = ("_descriptor", "_path")

    def __init__(self, folder: str) -> None:
        self._path = os.path.join(folder, CRASH_FILE)
        self._descriptor = NO_FILE

    def look_for_damage(self, kind: type[Engine], folder: str) -> None:
        """Check an engine's files if the last run died.

        Raises ``EngineFailed`` if they are damaged. The next start checks them again.
        """
        with suppress(FileNotFoundError):
            if os.path.getsize(self._path):
                kind.check_files(folder)

    def begin(self) -> None:
        """Have the signal noted that ends this run."""
        with suppress(OSError):  # A node may start on a full disk, and then does without.
            flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC
            self._descriptor = os.open(self._path, flags, 0o600)
            faulthandler.enable(self._descriptor)

    def end(self) -> None:
        if self._descriptor != NO_FILE:
            faulthandler.disable()
            os.close(self._descriptor)
            self._descriptor = NO_FILE
