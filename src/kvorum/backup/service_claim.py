"""Reserves a backup location for one long-running backup command."""

from collections.abc import Callable
from typing import TypeVar

from kvorum.backup.formats.marker import check_key
from kvorum.backup.stores.files import MARKER, UnlessFull, describe_error
from kvorum.backup.stores.location import BackupPath, own_files, store_of
from kvorum.backup.stores.store import CredentialsExpired, Lock
from kvorum.errors import CommandFailed

T = TypeVar("T")


class RestartRequired(CommandFailed):
    """The service must exit, so that its supervisor starts it with a new environment."""


class ServiceClaim:
    """Excludes a second service. Each backup also takes the writer's lock."""

    def __init__(self, location: BackupPath, free_space: Callable[[], None] = lambda: None) -> None:
        """Create the location if it is new, and reserve it. If it is full, call ``free_space``.

        Raises ``InUse`` if another service has reserved it, ``SettingsInvalid`` if it cannot be
        used for backups, and ``OSError``.
        """
        self._location = location
        self._store = store_of(location)
        check_key(location)
        self._free_space = free_space
        self._lock = self._with_space(self._reserve)

    def _reserve(self) -> Lock:
        self._store.prepare()
        return self._store.locks.for_service()

    def _with_space(self, write: Callable[[], T]) -> T:
        with UnlessFull():
            return write()
        self._free_space()
        return write()

    def check(self) -> None:
        """Raise ``CommandFailed`` if the location is unavailable, for example on an unmounted disk.

        If only the lock was lost, take it again, or raise ``InUse``.
        """
        try:
            if self._with_space(self._lock.is_held):
                return
            if not (self._location / MARKER).is_file() and not own_files(self._location, ".json"):
                raise CommandFailed(
                    f"{self._location}: the backup folder has disappeared; is its disk mounted?"
                )
            lock = self._store.locks.for_service()
        except OSError as error:
            failure = RestartRequired if isinstance(error, CredentialsExpired) else CommandFailed
            raise failure(describe_error(error, self._location)) from None
        self._lock.close()
        self._lock = lock

    def close(self) -> None:
        self._lock.close()
