"""Chooses what ``kvorum restore`` restores: a restore point, or a backup by itself."""

from datetime import datetime

from kvorum.backup.continuous.periods import GapCause
from kvorum.backup.continuous.timeline import NotRestorable, RestorePoint, Timeline
from kvorum.backup.formats.manifest import readable_manifests
from kvorum.backup.repository import backups_in, find_backup
from kvorum.backup.restoring.newest_state import newest_state
from kvorum.backup.stores.location import BackupPath


def select(
    source: BackupPath,
    at: datetime | str | None,
    now: datetime,
    tables: list[str],
    allow_incomplete: bool,
) -> RestorePoint | BackupPath:
    """Return a point, or the manifest of a backup. Raises ``SettingsInvalid`` or ``BackupDamaged``.

    ``at`` is a time, the name of a backup, or None for the newest state.
    """
    if at is None:
        return newest_state(source, tables, allow_incomplete).chosen
    newest = find_backup(source)
    if newest == source or isinstance(at, str) or not (timeline := Timeline(source)).last_file:
        return find_backup(source, at)
    try:
        return timeline.point_at(at, now, tables, allow_incomplete)
    except NotRestorable as error:
        # Outside the log, a time selects a one-time backup, as it does in a location without a log.
        # That backup must be closer than any restore point.
        outside = (GapCause.BEFORE_FIRST, GapCause.NO_BASE, GapCause.NOT_POLLED, GapCause.NOT_SAVED)
        candidates = [
            (manifest.ended, path.name)
            for path, manifest in readable_manifests(backups_in(source))
            if not manifest.first_log_file
            and manifest.ended <= at
            and (error.before is None or manifest.began > error.before)
        ]
        if error.cause not in outside or not candidates:
            raise
        return source / max(candidates)[1]
