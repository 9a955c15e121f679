"""Verifies everything that the restore points of a location depend on."""

from collections.abc import Callable
from contextlib import closing
from datetime import timedelta
from typing import Final, NamedTuple

from kvorum.backup.continuous.log_end import recorded_log_end
from kvorum.backup.continuous.log_file import BaseId, decode_body
from kvorum.backup.continuous.log_reader import LogDamaged, LogFiles
from kvorum.backup.continuous.timeline import RestorePoint, Timeline
from kvorum.backup.formats.data_file import BackupDamaged, LeafSnapshot
from kvorum.backup.formats.manifest import readable_manifests
from kvorum.backup.repository import Backup, backups_in, check_backup, now_in_utc
from kvorum.backup.stores.location import BackupPath

FIRST_FILE_DUE: Final = timedelta(minutes=1)  # A small base can be saved before its first log file.


class LogVerification(NamedTuple):
    """The result of verifying a log and its bases."""

    files: int  # The number of intact log files.
    records: int  # The number of records in those files.
    problems: list[str]


def check_log(newest: Backup, progress: Callable[[int], None]) -> LogVerification:
    """Check the chain of log files, and the records of the bases that ``newest`` does not share."""
    location = newest.path.parent
    recorded = recorded_log_end(location)  # Read first, because a service may be running.
    timeline = Timeline(location)
    of_end = _check_end(location, timeline, recorded)
    if not timeline.last_file:
        return LogVerification(0, 0, of_end)
    files, records, problems = _check_files(
        timeline.files, _first_file(timeline), timeline.last_file, progress
    )
    of_bases = _check_bases(location, _base_names(timeline), newest)
    if problems or of_bases:
        # A running service may have pruned some of these files in the meantime.
        current = Timeline(location)
        first, names = _first_file(current), _base_names(current)
        problems = {number: text for number, text in problems.items() if number >= first}
        of_bases = {name: text for name, text in of_bases.items() if name in names}
    return LogVerification(files, records, [*problems.values(), *of_bases.values(), *of_end])


def _check_end(location: BackupPath, timeline: Timeline, recorded: int) -> list[str]:
    """Return a problem if the newest log files are missing, but were not pruned."""
    if timeline.last_file >= max(recorded, 1):
        return []
    for _, manifest in readable_manifests(reversed(backups_in(location))):
        # Compatibility with data of 0.2.0: it did not record the end of the log.
        if manifest.first_log_file and (recorded or manifest.ended < now_in_utc() - FIRST_FILE_DUE):
            missing = timeline.last_file + 1 if timeline.last_file else manifest.first_log_file
            return [str(timeline.files.damage(missing, "is missing, and so are all later ones"))]
    return []


def check_log_of(
    location: BackupPath, point: RestorePoint, progress: Callable[[int], None]
) -> LogVerification:
    """Check only the log files that a restore to one point reads."""
    files, records, problems = _check_files(
        LogFiles(location), point.base.first_file, point.file, progress
    )
    return LogVerification(files, records, list(problems.values()))


def _check_files(
    log: LogFiles, first: int, last: int, progress: Callable[[int], None]
) -> tuple[int, int, dict[int, str]]:
    """Return the number of intact files and of their records, and the problems by file number."""
    files = records = 0
    problems = {}
    for loaded in log.load(first, last):
        if isinstance(loaded, LogDamaged):
            problems[loaded.number] = str(loaded)
            continue
        for number, body in enumerate(loaded.bodies, loaded.first):
            if first <= number <= last:
                first, files = number + 1, files + 1
                records += sum(len(batch.records) for batch in decode_body(body))
        progress(records)
    return files, records, problems


def unusable_bases(
    location: BackupPath, timeline: Timeline, bases: list[BaseId], last_file: int
) -> dict[BaseId, BackupDamaged]:
    """Return the bases that lack a file, or a log file up to ``last_file``. No record is read."""
    errors = {}
    for base in bases:
        try:
            if missing := timeline.missing_file(base, last_file):
                raise missing
            with closing(Backup(location / base.name)) as backup:
                if len(backup.reusable_snapshots()) < len(backup.contents):
                    raise BackupDamaged(f"{backup.path}: a data file is missing or truncated")
        except BackupDamaged as error:
            errors[base] = error
    return errors


def _first_file(timeline: Timeline) -> int:
    needed = [span.verdict.base.first_file for span in timeline.spans if span.verdict.base]
    return min(needed or timeline.files.numbers(), default=1)


def _base_names(timeline: Timeline) -> set[str]:
    return {span.verdict.base.name for span in timeline.spans if span.verdict.base}


def _check_bases(location: BackupPath, names: set[str], newest: Backup) -> dict[str, str]:
    """Return the first problem of each damaged base, skipping data shared with the next base."""
    problems = {}
    checked = set(_leaves_by_position(newest))
    for name in sorted(names - {newest.path.name}, reverse=True):
        try:
            with closing(Backup(location / name)) as base:
                leaves = _leaves_by_position(base)
                unchecked = [leaves[position] for position in leaves if position not in checked]
                result = check_backup(base, snapshots=unchecked)
        except FileNotFoundError:
            problems[name] = f"{location / name}: this base backup is missing"
        except BackupDamaged as error:
            problems[name] = str(error)
        else:
            checked = set(leaves)
            if result.damaged:
                problems[name] = result.problems[0]
    return problems


def _leaves_by_position(backup: Backup) -> dict[tuple[str, int], LeafSnapshot]:
    return {(backup.files[leaf.file], leaf.offset): leaf for leaf in backup.contents}
