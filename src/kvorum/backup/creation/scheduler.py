"""Creates backups at a fixed interval until the process is interrupted."""

from collections.abc import Callable
from contextlib import suppress
from datetime import datetime, timedelta
from typing import Final, NoReturn

from kvorum.backup.formats.manifest import readable_manifests
from kvorum.backup.repository import Clock, backups_in
from kvorum.backup.service_claim import RestartRequired, ServiceClaim
from kvorum.backup.stores.location import BackupPath
from kvorum.base.backoff import Backoff
from kvorum.errors import BadRequest, CommandFailed, InUse, KvorumError, NotAllowed, SettingsInvalid

# How often to check the clock while waiting, because it may jump or the machine may be suspended.
CLOCK_CHECK_INTERVAL: Final = timedelta(seconds=30)
# Delay before the first retry. It doubles after each further failure.
FAILED_BACKUP_PAUSE_US: Final = 10_000_000
FAILED_BACKUP_PAUSE_MAX_US: Final = 600_000_000


class BackupIncomplete(CommandFailed):
    """A backup was saved, but may lack acknowledged writes or is not a snapshot."""


class BackupScheduler:
    """Schedules periodic backups into one folder."""

    def __init__(
        self,
        folder: BackupPath,
        every: timedelta,
        now: Clock,
        pause: Callable[[float], None],
        free_space: Callable[[], None] = lambda: None,
    ) -> None:
        """Reserve the folder for this scheduler. ``pause`` sleeps for a given number of seconds.

        Raises ``InUse`` if another scheduler has reserved the folder, and ``SettingsInvalid`` if it
        cannot be used for backups.
        """
        self._folder = folder
        self._every = every
        self._now = now
        self._pause = pause
        self._claim = ServiceClaim(folder, free_space)

    def close(self) -> None:
        self._claim.close()

    def run(
        self, attempt: Callable[[], object], on_failure: Callable[[KvorumError, datetime], None]
    ) -> NoReturn:
        """Call ``attempt`` whenever a backup is due. Missed backups are not made up for.

        After a transient failure, ``on_failure`` is called with the error and the time of the next
        attempt. Other errors are raised.
        """
        due = self._first_due()
        backoff = Backoff(FAILED_BACKUP_PAUSE_US, FAILED_BACKUP_PAUSE_MAX_US)
        # Each incomplete backup takes space that --keep does not free during the outage, so these
        # pauses grow up to the whole interval.
        after_incomplete = Backoff(FAILED_BACKUP_PAUSE_US, self._every // timedelta(microseconds=1))
        while True:
            self._wait_until(due)
            began = self._now()
            try:
                self._claim.check()
                attempt()
            except KvorumError as error:
                is_permanent = isinstance(
                    error, SettingsInvalid | NotAllowed | BadRequest | RestartRequired
                )
                if is_permanent and not isinstance(error, InUse):
                    raise
                pauses = after_incomplete if isinstance(error, BackupIncomplete) else backoff
                wait = timedelta(microseconds=pauses.next_pause_us(error))
                due = self._now() + min(wait, self._every)
                on_failure(error, due)
            else:
                due = began + self._every
                backoff.reset()
                after_incomplete.reset()

    def _first_due(self) -> datetime:
        """Return when the first backup is due. A backup dated in the future does not delay it."""
        now = self._now()
        # Ignore an unusable folder here, because the first backup attempt will report it.
        with suppress(SettingsInvalid, OSError):
            for _, manifest in readable_manifests(reversed(backups_in(self._folder))):
                return manifest.began + self._every if manifest.began <= now else now
        return now

    def _wait_until(self, due: datetime) -> None:
        while (left := due - self._now()) > timedelta():
            # The wait can be longer than the interval only if the clock was set back.
            if left > self._every:
                due = self._now() + self._every
            self._pause(min(left, CLOCK_CHECK_INTERVAL).total_seconds())
