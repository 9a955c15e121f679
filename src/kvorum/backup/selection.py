"""Chooses what ``kvorum restore`` restores: a restore point, or a backup by itself."""

from datetime import datetime

from kvorum.backup.continuous.periods import EPOCH, GapCause, time_of
from kvorum.backup.continuous.timeline import NotRestorable, RestorePoint, Timeline
from kvorum.backup.location import BackupPath
from kvorum.backup.manifest import readable_manifests
from kvorum.backup.repository import backups_in, find_backup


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
    newest = find_backup(source)
    if newest == source or isinstance(at, str) or not (timeline := Timeline(source)).last_file:
        return find_backup(source, at)
    if at is None:
        point = timeline.last_point(allow_incomplete)
        if not _is_newer(newest, time_of(timeline.spans[-1].end_us) if timeline.spans else EPOCH):
            timeline.check_end()
        if point is None or (newest.name != point.base.name and _is_newer(newest, point.ended)):
            return newest
        return point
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


def _is_newer(backup: BackupPath, time: datetime) -> bool:
    for _, manifest in readable_manifests([backup]):
        return datetime.fromisoformat(manifest.snapshot_at or manifest.started_at) > time
    return False
