"""Saves the progress of an import, so that the same command can resume after an interruption.

A resume point is a small file in the user's state folder (``XDG_STATE_HOME``), whose name is
derived from the imported file, the table and the cluster. It records the last line that was
written, and a digest of the part of the file that had been read by then. If that part has changed,
the import starts over.
"""

import io
import os
import stat
from contextlib import suppress
from hashlib import blake2b
from pathlib import Path
from time import monotonic
from typing import TYPE_CHECKING, BinaryIO, Final

import msgspec

from kvorum.base.overrides import override
from kvorum.base.variables import variable
from kvorum.importer.writer import ImportProgress

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

DIGEST_BYTES: Final = 16
READ_CHUNK_BYTES: Final = 1 << 20
SAVE_INTERVAL_SECONDS: Final = 1.0


class _SavedProgress(msgspec.Struct):
    done: ImportProgress
    read_bytes: int  # The number of bytes that had been read from the file.
    digest: str  # The digest of those bytes.


class CountedFile(io.RawIOBase):
    """Wraps a file, and keeps the count and a digest of the bytes that have been read."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self._digest = blake2b(digest_size=DIGEST_BYTES)
        self.read_bytes = 0
        self._size = os.fstat(file.fileno()).st_size  # The size is 0 for a pipe.

    @override
    def readable(self) -> bool:
        return True

    @override
    def readinto(self, buffer: "WriteableBuffer") -> int:
        data = self._file.read(memoryview(buffer).nbytes)
        memoryview(buffer)[: len(data)] = data
        self._digest.update(data)
        self.read_bytes += len(data)
        return len(data)

    @property
    def share(self) -> float:
        """The fraction of the file that has been read, or 0 if its size is unknown."""
        return self.read_bytes / self._size if self._size else 0.0

    @property
    def digest(self) -> str:
        return self._digest.hexdigest()

    @override
    def close(self) -> None:
        self._file.close()
        super().close()


class ResumePoint:
    """The saved progress of one import. It is loaded at the start and removed at the end."""

    def __init__(self, name: str, target: bytes) -> None:
        """``target`` identifies the destination. Progress is saved only for regular files."""
        self._path: Path | None = None
        self._latest = b""
        self._written_at = monotonic()
        # The file does not exist, or the user has no home directory.
        with suppress(OSError, RuntimeError):
            if stat.S_ISREG(os.stat(name).st_mode):
                identity = os.fsencode(os.path.realpath(name)) + b"\0" + target
                digest = blake2b(identity, digest_size=DIGEST_BYTES).hexdigest()
                self._path = _state_folder() / "imports" / f"{digest}.json"

    @property
    def is_saved(self) -> bool:
        """Whether progress has been saved, so that the next import of the file can resume."""
        return self._path is not None and self._path.exists()

    def find(self, file: BinaryIO) -> tuple[ImportProgress | None, bool]:
        """Return the saved progress if usable, and whether the file changed after it was saved."""
        if self._path is None:
            return None, False
        try:
            saved = msgspec.json.decode(self._path.read_bytes(), type=_SavedProgress)
        except (OSError, msgspec.MsgspecError):
            return None, False
        digest = blake2b(digest_size=DIGEST_BYTES)
        bytes_left = saved.read_bytes
        while bytes_left and (data := file.read(min(bytes_left, READ_CHUNK_BYTES))):
            digest.update(data)
            bytes_left -= len(data)
        file.seek(0)
        if bytes_left or digest.hexdigest() != saved.digest:
            return None, True
        return saved.done, False

    def note(self, done: ImportProgress, file: CountedFile) -> None:
        """Record the progress, and save it periodically in case the process is killed."""
        self._latest = msgspec.json.encode(_SavedProgress(done, file.read_bytes, file.digest))
        if monotonic() - self._written_at > SAVE_INTERVAL_SECONDS:
            self.write()

    def write(self) -> None:
        """Save the progress atomically. A failure is harmless: a rerun just repeats more rows."""
        if self._path is None or not self._latest:
            return
        self._written_at = monotonic()
        temporary = self._path.with_suffix(".part")
        with suppress(OSError):
            self._path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            temporary.write_bytes(self._latest)
            temporary.replace(self._path)

    def remove(self) -> None:
        if self._path is not None:
            with suppress(OSError):
                self._path.unlink()


def _state_folder() -> Path:
    configured = variable("XDG_STATE_HOME")
    base = Path(configured) if os.path.isabs(configured) else Path.home() / ".local" / "state"
    return base / "kvorum"
