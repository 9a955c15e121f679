"""Collects the unexpected exceptions that real nodes have survived, so that tests still fail."""

from pathlib import Path


class InternalErrors:
    """The file to which all nodes that a test process starts append their tracebacks."""

    def __init__(self, file: Path) -> None:
        self.file = file
        self._taken = 0
        file.touch()

    def take(self) -> str:
        """Return the tracebacks since the last call. A test calls this if it expects some."""
        text = self.file.read_text(encoding="utf-8")[self._taken :]
        self._taken += len(text)
        return text
