"""An interface for the file operations that the write-ahead log and the identity file need.

The server implements it with real files. The simulator and the tests implement it with files that
lose their unsynced bytes in a crash. A `FileSystem` represents one directory, and names are plain
file names within it. All calls are synchronous and raise `OSError` on failure. `LogFile.sync` and
`FileSystem.sync_folder` are the only slow calls. Only they, `rename` and `remove` may be called
from a thread other than the event loop's.

The storage code is written to tolerate the following effects of a power loss:

- Bytes that were appended since the last `sync` may be garbage, or missing from some point on.
  Earlier sectors may also read as zeros although later ones have arrived.
- File creations, renames and removals since the last `sync_folder` may be undone, newest first.
"""

from abc import ABC, abstractmethod

from mypy_extensions import mypyc_attr


class LogFile(ABC):
    """An open file that can only be appended to or truncated."""

    @abstractmethod
    def append(self, data: bytes) -> None:
        """Append all of ``data``. After an `OSError`, part of it may have been written."""

    @abstractmethod
    def truncate(self, size: int) -> None:
        """Truncate the file to ``size`` bytes. Later appends continue from there."""

    @abstractmethod
    def size(self) -> int: ...

    @abstractmethod
    def sync(self) -> None:
        """Block until all earlier appends are on disk. This may be called from any thread."""

    @abstractmethod
    def close(self) -> None: ...


@mypyc_attr(allow_interpreted_subclasses=True)
class FileSystem(ABC):
    """The files in one directory."""

    @abstractmethod
    def create(self, name: str) -> LogFile:
        """Create an empty file. Raises `FileExistsError` if the name is already in use."""

    @abstractmethod
    def open(self, name: str) -> LogFile:
        """Open a file for appending. Raises `FileNotFoundError` if it does not exist."""

    @abstractmethod
    def read(self, name: str) -> bytes:
        """Return a file's contents. Raises `FileNotFoundError` if it does not exist."""

    @abstractmethod
    def read_range(self, name: str, offset: int, size: int) -> bytes:
        """Return up to ``size`` bytes of a file, starting at ``offset``."""

    @abstractmethod
    def rewrite(self, name: str, offset: int) -> None:
        """Write a file's bytes from ``offset`` on again, in place, and sync them.

        After a failed sync, bytes can be readable although no later sync would write them.
        """

    @abstractmethod
    def overwrite(self, name: str, data: bytes) -> None:
        """Write the start of a file, which is created if necessary, cheaply and without a sync."""

    @abstractmethod
    def size(self, name: str) -> int:
        """Return the size of a file in bytes."""

    @abstractmethod
    def free_space(self) -> int:
        """Return the number of bytes that can still be written to the disk."""

    @abstractmethod
    def names(self) -> list[str]:
        """Return the sorted names of all files in the directory."""

    @abstractmethod
    def rename(self, name: str, target: str) -> None:
        """Rename a file, atomically replacing any existing file called ``target``."""

    @abstractmethod
    def remove(self, name: str) -> None:
        """Delete a file. This may be called from any thread."""

    @abstractmethod
    def sync_folder(self) -> None:
        """Block until creations, renames and removals are on disk. Any thread may call this."""

    @abstractmethod
    def inode(self, name: str) -> int:
        """Return the inode number of a file, or of the directory itself if ``name`` is empty.

        A copy of the file has a different inode number.
        """

    def replace(self, name: str, data: bytes) -> None:
        """Replace the contents of a small file atomically and durably."""
        temporary = name + ".new"
        if temporary in self.names():
            self.remove(temporary)
        file = self.create(temporary)
        try:
            file.append(data)
            file.sync()
        finally:
            file.close()
        self.rename(temporary, name)
        self.sync_folder()
