"""The interface that backup folders and buckets share."""

from typing import NamedTuple, Protocol

from kvorum.errors import KvorumError


class BackupDamaged(KvorumError):
    """A backup file is missing or corrupt. The message names the file and the position."""


class BucketUnavailable(OSError):
    """A request to a bucket failed in a way that a retry can fix."""


class BucketDenied(PermissionError):
    """A bucket denied access. That may be temporary, for example while a policy takes effect."""


class CredentialsExpired(BucketDenied):
    """The credentials in the environment have expired, so only a new process can succeed."""


class StoredFile(NamedTuple):
    """One entry of a listing."""

    name: str  # The name within the listed folder.
    size: int


class Lock(Protocol):
    """A lock, which is held until it is closed or its process ends."""

    def is_held(self) -> bool:
        """Return False if the lock has been lost, for example because its file was deleted."""

    def close(self) -> None:
        """Release the lock."""


class Locks(Protocol):
    """Coordinates the processes that use one backup location."""

    def for_writer(self) -> Lock:
        """Take the lock for making or pruning backups. Raises ``InUse``."""

    def for_service(self) -> Lock:
        """Take the lock of a long-running backup command. Raises ``InUse``."""

    def for_reader(self, name: str) -> Lock:
        """Protect a file from ``delete_unless_read``, if this process is able to take locks."""

    def delete_unless_read(self, name: str) -> bool:
        """Delete a file unless a reader has locked it, and return whether it was deleted."""


class Store(Protocol):
    """A set of files, each of which appears atomically and is durable once it has been written.

    Names are relative to the backup location, with a slash after a subfolder: ``log/17``. Failures
    are raised as ``OSError``, whose ``filename`` is the path or URL of the file. Several threads
    may use a store at once.
    """

    locks: Locks
    parallel_requests: int  # How many requests are worth sending at once.

    def prepare(self) -> None:
        """Get ready for writing. Raises ``SettingsInvalid`` if the location is unsuitable."""

    def create(self, name: str, data: bytes) -> None:
        """Write a new file. Raises ``FileExistsError`` if the name is taken.

        If the file already has these contents, the call may succeed instead, because a request
        whose response was lost must be repeatable.
        """

    def replace(self, name: str, data: bytes) -> None:
        """Write a file, whether or not it exists. The caller must be its only writer."""

    def read(self, name: str, offset: int = 0, length: int | None = None) -> bytes:
        """Read a file or a range of it. The result is shorter if the file ends within the range.

        Raises ``FileNotFoundError``, or ``BackupDamaged`` if the file cannot be decrypted.
        """

    def size(self, name: str) -> int:
        """Return the length of a file's contents. Raises ``FileNotFoundError``."""

    def list(self, folder: str = "", after: str = "", until: str = "") -> list[StoredFile]:
        """Return the files directly in a folder, sorted by name. A missing folder is empty.

        The listing begins after the name ``after``, and ends with the first name that is not less
        than ``until``, if these are given.
        """

    def delete(self, name: str) -> None:
        """Delete a file, if it exists."""

    def sync(self) -> None:
        """Make the deletions outside subfolders durable."""

    def describe(self, name: str = "") -> str:
        """Return the path or URL of a file, or of the location itself, for use in messages."""
