"""Removes expired backups, and frees the disk space that only they needed.

The steps are ordered so that every listed backup remains restorable at all times, even after a
crash:

1. Remove the manifests of the expired backups, oldest first, and then the log files that
   precede all remaining base backups.
2. Rename their data files to ``TIME.old``, where the remaining backups find the leaf snapshots
   that they need (``orphaned_data_files.py``). Remove their indexes.
3. Replace the indexes of all backups but the newest by deltas (``thinning.py``).
4. Remove the orphaned files that no backup needs. If only part of a file is needed, copy that
   part into a new file first. If there are many files, merge the smallest ones.

If a call is interrupted, the next call finishes its work. The caller must hold the folder's lock
(``BackupRepository``).
"""

import re
from contextlib import closing
from datetime import datetime, timedelta
from pathlib import Path
from typing import Final, NamedTuple

from kvorum.backup.continuous.losses import held_bases
from kvorum.backup.continuous.periods import time_of
from kvorum.backup.continuous.timeline import Timeline
from kvorum.backup.data_file import BackupDamaged, DataFile, LeafSnapshot
from kvorum.backup.files import BACKUP_NAME
from kvorum.backup.index_file import (
    OLDER,
    compress_with_checksum,
    pack_index,
)
from kvorum.backup.location import (
    BackupPath,
    delete,
    own_files,
    store_of,
)
from kvorum.backup.manifest import FORMAT, Manifest, read_manifest
from kvorum.backup.orphaned_data_files import (
    INDEX_SUFFIX,
    SUFFIX,
    OrphanedDataFiles,
    data_without_manifest,
)
from kvorum.backup.pieces import data_size, remove_unused_pieces
from kvorum.backup.repository import BackupRepository, backups_in
from kvorum.backup.thinning import remove_unused_indexes, snapshots_in_use, thin

# The temporary name of a data file's first piece in an encrypted folder.
UNPUBLISHED: Final = re.compile(BACKUP_NAME.pattern + r"\.(data|old)\.[0-9a-f]+\.part")
CLOCK_TOLERANCE: Final = timedelta(minutes=10)
ORPHANED_FILES_MAX: Final = 32
# A data file left by a removed backup is compacted when the remaining backups need less than this
# fraction of the file's data.
MIN_LIVE_FRACTION: Final = 0.75


class _ListedBackup(NamedTuple):
    path: BackupPath
    manifest: Manifest


def remove_older(
    repository: BackupRepository, keep: timedelta, clock_lead: timedelta = timedelta()
) -> int:
    """Remove the backups that restore no time within ``keep``; return how many were removed.

    The backup with the newest complete state always stays, and so do all later ones.
    ``clock_lead`` is how far the local clock is ahead of the cluster's. Raises ``BackupDamaged`` or
    ``OSError`` if a backup cannot be read, because it is then unknown which files it needs.
    """
    if clock_lead > CLOCK_TOLERANCE:
        # Otherwise a clock that has jumped ahead would make every backup look expired.
        keep += clock_lead
    backups = [_ListedBackup(path, read_manifest(path)) for path in backups_in(repository.path)]
    if not backups:
        return 0
    removed = 0
    timeline = Timeline(repository.path)
    for path in _expired(backups, timeline, repository.now(), keep):
        if not repository.store.locks.delete_unless_read(path.name):
            break
        removed += 1
    repository.sync()
    kept = backups[removed:]
    _remove_log_files(timeline, kept, repository.now() - keep)
    _rename_orphans(repository)
    _remove_leftovers(repository.path, kept)
    for backup in kept:
        thin(repository, *backup, is_newest=backup is kept[-1])
    remove_unused_indexes(repository.path, kept[0].path.stem)
    with closing(OrphanedDataFiles(repository.path)) as orphans:
        orphans.refresh()
        _compact(repository, orphans, _needed(orphans, repository.path))
        _write_orphan_indexes(repository, orphans)
    remove_unused_pieces(repository.path)
    return removed


def _expired(
    backups: list[_ListedBackup], timeline: Timeline, now: datetime, keep: timedelta
) -> list[BackupPath]:
    """Return the oldest backups, stopping before the first backup that must be kept.

    The names of the backups give the order in which they were made, even if the clock was wrong. A
    backup that is dated in the future is treated as having the same age as the next backup.
    """
    # The last time that each backup restores: its own end, or that of the log on top of it.
    ends = {path.name: manifest.ended for path, manifest in backups}
    ends |= {
        span.verdict.base.name: time_of(span.end_us) for span in timeline.spans if span.verdict.base
    }
    ages: list[timedelta] = []
    age = timedelta()
    for backup in reversed(backups):
        if ends[backup.path.name] <= now:
            age = now - ends[backup.path.name]
        ages.append(age)
    ages.reverse()
    expired: list[BackupPath] = []
    held = held_bases(timeline)
    for number in range(_newest_complete(backups, timeline)):
        if ages[number] < keep or backups[number].path.name in held:
            break
        expired.append(backups[number].path)
    return expired


def _newest_complete(backups: list[_ListedBackup], timeline: Timeline) -> int:
    """Return the index of the first backup that the newest complete state may need."""
    complete = [number for number, backup in enumerate(backups) if backup.manifest.is_complete]
    if not complete:
        return 0
    newest = backups[complete[-1]].manifest
    for span in reversed(timeline.spans):
        if span.verdict.cause is None and span.verdict.base is not None:
            # A base without a restore point does not replace one, because it is not a snapshot.
            if newest.first_log_file or newest.ended <= time_of(span.end_us):
                needed = {span.verdict.base.name, *timeline.bases_in_use}
                names = [backup.path.name for backup in backups]
                return min([complete[-1], *[names.index(name) for name in needed if name in names]])
            break
    return complete[-1]


def _remove_log_files(timeline: Timeline, kept: list[_ListedBackup], oldest: datetime) -> None:
    """Remove the log files that belong to none of the remaining backups."""
    if not timeline.last_file:
        return
    names = {path.name for path, _ in kept}
    needed = [manifest.first_log_file for _, manifest in kept if manifest.first_log_file]
    # An earlier release's --keep drops that field from manifests, so the log is consulted too.
    bases = [span.verdict.base for span in timeline.spans if span.verdict.base]
    needed += [base.first_file for base in bases if base.name in names]
    if needed or any(time_of(span.end_us) >= oldest for span in timeline.spans):
        needed.append(timeline.last_file)  # A service continues from the last file.
    timeline.files.remove_before(min(needed, default=timeline.last_file + 1))


def _rename_orphans(repository: BackupRepository) -> None:
    """In an unencrypted folder, rename the data files of removed backups to ``TIME.old``."""
    for data in data_without_manifest(repository.path):
        if isinstance(data, Path):
            data.rename(data.with_suffix(SUFFIX))
    repository.sync()


def _remove_leftovers(folder: BackupPath, kept: list[_ListedBackup]) -> None:
    """Remove the temporary files of interrupted runs, and the indexes of removed backups."""
    older = folder / OLDER
    fully_indexed = {path.stem for path, manifest in kept if manifest.format == FORMAT}
    for suffix in (".json", ".index", SUFFIX, INDEX_SUFFIX):
        for path in own_files(folder, f"{suffix}.part"):
            delete(path)
    for file in store_of(folder).list():
        if UNPUBLISHED.fullmatch(file.name):
            delete(folder / file.name)
    remove_unused_pieces(folder)
    for path in own_files(older, ".part"):
        delete(path)
    for path in own_files(folder, ".index"):
        if path.stem not in fully_indexed:
            delete(path)
    for path in own_files(folder, INDEX_SUFFIX):
        if not any(path.with_suffix(suffix).is_file() for suffix in (SUFFIX, ".data")):
            delete(path)


def _needed(orphans: OrphanedDataFiles, folder: BackupPath) -> list[list[LeafSnapshot]]:
    """For each data file of a removed backup, return the parts that other backups still need."""
    names = snapshots_in_use(folder, set(orphans.contents)) if orphans.contents else set()
    needed: list[list[LeafSnapshot]] = [[] for _ in orphans.paths]
    for name, snapshot in orphans.contents.items():
        if name in names:
            needed[snapshot.file].append(snapshot)
    return needed


def _compact(
    repository: BackupRepository, orphans: OrphanedDataFiles, needed: list[list[LeafSnapshot]]
) -> None:
    """Compact the data files of removed backups, if enough of their data is no longer needed.

    The parts that other backups still need are copied to a new file, and the old files are then
    deleted.
    """
    to_remove: list[int] = []
    to_keep: list[tuple[int, int]] = []
    for number, path in enumerate(orphans.paths):
        size = data_size(path)
        if sum(snapshot.size for snapshot in needed[number]) < MIN_LIVE_FRACTION * size:
            to_remove.append(number)
        else:
            to_keep.append((size, number))
    if len(to_keep) > ORPHANED_FILES_MAX:
        to_remove += [number for _, number in sorted(to_keep)[: -ORPHANED_FILES_MAX // 2]]
    for number in to_remove:
        if not needed[number]:
            orphans.remove(number)
    if to_copy := [number for number in to_remove if needed[number]]:
        for number in _copy(repository, orphans, to_copy, needed):
            orphans.remove(number)


def _write_orphan_indexes(repository: BackupRepository, orphans: OrphanedDataFiles) -> None:
    """Write the missing indexes for the data files that removed backups left behind.

    Without an index, readers have to scan the whole data file.
    """
    for number, file in enumerate(orphans.paths):
        path = file.with_suffix(INDEX_SUFFIX)
        if file.is_file() and not path.is_file():
            snapshots = [
                snapshot for snapshot in orphans.contents.values() if snapshot.file == number
            ]
            repository.write(path, compress_with_checksum(pack_index(snapshots)))


def _copy(
    repository: BackupRepository,
    orphans: OrphanedDataFiles,
    numbers: list[int],
    needed: list[list[LeafSnapshot]],
) -> list[int]:
    """Copy the data that is still needed from the files ``numbers`` into one new file.

    Returns the numbers of the files that were copied without errors, and so can be deleted.
    """
    path = repository.path / f"{repository.new_name()}{SUFFIX}"
    # Files with a corrupt snapshot are kept, because no other file contains that data.
    damaged: set[int] = set()
    with closing(DataFile(path, 0, writes=True, is_atomic=True)) as new:
        for number in numbers:
            for snapshot in needed[number]:
                try:
                    new.copy(snapshot, orphans.file(number))
                except BackupDamaged:
                    damaged.add(number)
        new.sync()
    if not new.size:
        delete(path)
    repository.sync()
    return [number for number in numbers if number not in damaged]
