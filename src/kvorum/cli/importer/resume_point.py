"""Where an interrupted import has stopped, so that the same command goes on from there.

The mark of an import is a small file in the user's state folder (``XDG_STATE_HOME``), named by the
imported file, the table and the cluster. It has the last line that was written, and a digest of
everything that had been read of the file by then: if that part has changed, the import begins anew.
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

from kvorum.cli.importer.writer import Done

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

DIGEST_BYTES: Final = 16
READ_AT_ONCE: Final = 1 << 20
EVERY_SECONDS: Final = 1.0


class _Mark(msgspec.Struct):
    done: Done
    read_bytes: int  # of the file
    digest: str  # of these bytes


class CountedFile(io.RawIOBase):
    """A file that keeps a digest of what has been read of it."""

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self._digest = blake2b(digest_size=DIGEST_BYTES)
        self.read_bytes = 0
        self._size = os.fstat(file.fileno()).st_size  # 0 of a pipe

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: "WriteableBuffer") -> int:
        data = self._file.read(memoryview(buffer).nbytes)
        memoryview(buffer)[: len(data)] = data
        self._digest.update(data)
        self.read_bytes += len(data)
        return len(data)

    @property
    def share(self) -> float:
        """The part of the file that has been read; 0 if nobody knows."""
        return self.read_bytes / self._size if self._size else 0.0

    @property
    def digest(self) -> str:
        return self._digest.hexdigest()

    def close(self) -> None:
        self._file.close()
        super().close()


class Mark:
    """The mark of one import: found when it begins, removed when it ends."""

    def __init__(self, name: str, target: bytes) -> None:
        """``target`` tells tables apart; nothing is kept of a file that is not a regular one."""
        self._path: Path | None = None
        self._latest = b""
        self._written_at = monotonic()
        with suppress(OSError, RuntimeError):  # There is no such file, or no home.
            if stat.S_ISREG(os.stat(name).st_mode):
                place = os.fsencode(os.path.realpath(name)) + b"\0" + target
                digest = blake2b(place, digest_size=DIGEST_BYTES).hexdigest()
                self._path = _state_folder() / "imports" / f"{digest}.json"

    @property
    def kept(self) -> bool:
        """Whether the next import of the file will find how far this one has come."""
        return self._path is not None and self._path.exists()

    def find(self, file: BinaryIO) -> tuple[Done | None, bool]:
        """Return what an interrupted import has done, and whether the file has changed since."""
        if self._path is None:
            return None, False
        try:
            mark = msgspec.json.decode(self._path.read_bytes(), type=_Mark)
        except (OSError, msgspec.MsgspecError):
            return None, False
        digest = blake2b(digest_size=DIGEST_BYTES)
        left = mark.read_bytes
        while left and (data := file.read(min(left, READ_AT_ONCE))):
            digest.update(data)
            left -= len(data)
        file.seek(0)
        if left or digest.hexdigest() != mark.digest:
            return None, True
        return mark.done, False

    def note(self, done: Done, file: CountedFile) -> None:
        """Take note of what is done; write it now and then, in case the process is killed."""
        self._latest = msgspec.json.encode(_Mark(done, file.read_bytes, file.digest))
        if monotonic() - self._written_at > EVERY_SECONDS:
            self.write()

    def write(self) -> None:
        """Replace the file. If that fails, the next import repeats more of this one."""
        if self._path is None or not self._latest:
            return
        self._written_at = monotonic()
        part = self._path.with_suffix(".part")
        with suppress(OSError):
            self._path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
            part.write_bytes(self._latest)
            part.replace(self._path)

    def remove(self) -> None:
        if self._path is not None:
            with suppress(OSError):
                self._path.unlink()


def _state_folder() -> Path:
    configured = os.environ.get("XDG_STATE_HOME", "")
    base = Path(configured) if os.path.isabs(configured) else Path.home() / ".local" / "state"
    return base / "kvorum"
