"""Chooses the restore points that surround the period of an undo.

A point has every write that was acknowledged before its poll began, and no write that began after
its poll ended. To cover the whole period, the first point must therefore have *ended* by the start
of the period, and the second must have *begun* at or after its end. The point that a restore to the
end of the period would use is too early: the last bad writes would be missing from it.
"""

from collections.abc import Callable, Sequence
from datetime import datetime, timedelta
from typing import Final

from kvorum.backup.continuous.periods import GapCause, local_text
from kvorum.backup.continuous.timeline import NotRestorable, RestorePoint, Timeline
from kvorum.backup.stores.location import BackupPath
from kvorum.errors import SettingsInvalid

# Good writes between the end of the period and its restore point are reverted too, so a point that
# is later than this is not chosen for the user.
END_MARGIN_MAX: Final = timedelta(seconds=5)
# A running service has normally saved a point after a fifth of this time.
SAVE_TIMEOUT: Final = timedelta(seconds=60)


def surrounding_points(
    location: BackupPath,
    tables: Sequence[str],
    since: datetime,
    until: datetime,
    now: Callable[[], datetime],
    pause: Callable[[], None],
) -> tuple[RestorePoint, RestorePoint]:
    """Return the points before and after a period. Raises ``SettingsInvalid`` if one is missing.

    ``pause`` is called to wait until the service has saved the end of the period.
    """
    while True:
        timeline = Timeline(location)
        if not timeline.last_file:
            raise SettingsInvalid(
                f"{location}: there is no log here, and an undo needs the log that `kvorum backup "
                "--continuous` writes. To get records from another backup, use `kvorum restore "
                "--table NAME --as NEW_NAME`"
            )
        option = "--since"
        try:
            start = timeline.point_at(since, now(), tables)
            option = "--until"
            end = timeline.point_after(until, now(), tables)
            break
        except NotRestorable as error:
            is_pending = error.cause in (GapCause.NOT_SAVED, GapCause.FUTURE)
            if not is_pending or now() > until + SAVE_TIMEOUT:
                raise SettingsInvalid(f"{option}: {error}") from None
        pause()
    if end.began > until + END_MARGIN_MAX:
        raise SettingsInvalid(
            f"--until {local_text(until)}: the backup has a gap after this time. To revert all "
            f'writes up to the end of the gap, use --until "{local_text(end.began)}". '
            "`kvorum backup list` shows the gap"
        )
    if end.number <= start.number:
        raise SettingsInvalid(
            f"--since {local_text(since)}: the backup recorded this time after that of --until, "
            "because the clock of its service was set back. Choose times outside that period"
        )
    return start, end
