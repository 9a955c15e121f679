"""Removes expired backups, and frees the disk space that only they needed.

The steps are ordered so that every listed backup remains restorable at all times, even after a
crash:

1. Verify that a later backup can replace the expired ones (``damage.py``). Remove their manifests,
   oldest first, and then the log files that precede all remaining base backups.
2. Rename their data files to ``TIME.old``, where the remaining backups find the leaf snapshots
   that they need (``orphaned_data_files.py``). Remove their indexes.
3. Replace the indexes of all backups but the newest by deltas (``thinning.py``).
4. Remove the orphaned files that no backup needs. If only part of a file is needed, copy that
   part into a new file first. If there are many files, merge the smallest ones.

If a call is interrupted, the next call finishes its work. Steps 3 and 4 write files, so in a full
location the data files that no backup needs are deleted first.

The index of a removed backup says what its data file contains, so pruning reads only the records
that it has to move.
"""

import re
from contextlib import ExitStack, closing
from datetime import datetime, timedelta
from pathlib import Path
from typing import Final, NamedTuple

from kvorum.backup.continuous.losses import held_bases
from kvorum.backup.continuous.periods import time_of
from kvorum.backup.continuous.timeline import Timeline
from kvorum.backup.creation.disk_history import open_backup_losses
from kvorum.backup.damage import check_successors
from kvorum.backup.formats.data_file import BackupDamaged, DataFile, LeafSnapshot
from kvorum.backup.formats.index_file import (
    OLDER,
    compress_with_checksum,
    pack_index,
    read_locations,
)
from kvorum.backup.formats.manifest import AFTER_THINNING, Manifest, read_manifest
from kvorum.backup.pruning.orphaned_data_files import (
    INDEX_SUFFIX,
    SUFFIX,
    KnownIndexes,
    OrphanedDataFiles,
    data_without_manifest,
)
from kvorum.backup.pruning.thinning import remove_unused_indexes, snapshots_in_use, thin
from kvorum.backup.repository import BackupRepository, Clock, backups_in
from kvorum.backup.stores.files import BACKUP_NAME, UnlessFull, is_full
from kvorum.backup.stores.location import BackupPath, delete, own_files, store_of
from kvorum.backup.stores.parallel import run_ahead
from kvorum.backup.stores.pieces import data_size, remove_unused_pieces

# The temporary name of a data file's first piece in an encrypted folder.
UNPUBLISHED: Final = re.compile(BACKUP_NAME.pattern + r"\.(data|old)\.[0-9a-f]+\.part")
ORPHANED_FILES_MAX: Final = 32
# A data file left by a removed backup is compacted when the remaining backups need less than this
# fraction of the file's data.
MIN_LIVE_FRACTION: Final = 0.75


class _ListedBackup(NamedTuple):
    path: BackupPath
    manifest: Manifest


def prune(
    location: BackupPath, cluster: str, keep: timedelta, now: Clock, clock_lead: timedelta
) -> int:
    """Lock a location and call ``remove_older``. This also works if the location is full."""
    try:
        repository = BackupRepository(location, cluster, now)
    except OSError as error:
        backups = _list_backups(location) if is_full(error) and own_files(location, ".json") else []
        if not backups or backups[-1].manifest.cluster != cluster:
            raise
        with ExitStack() as stack:
            # Some servers refuse even the empty object of a lease. No other writer can then take
            # the lock either, and one that starts meanwhile relies only on the newest backup.
            with UnlessFull():
                stack.enter_context(closing(store_of(location).locks.for_writer()))
            indexes = _remove_expired(location, backups, now(), keep, clock_lead)
            _delete_unneeded(location, indexes)
        with UnlessFull(), closing(BackupRepository(location, cluster, now)) as repository:
            _reclaim(repository, _list_backups(location), indexes)
        return len(indexes)
    with closing(repository):
        return remove_older(repository, keep, clock_lead)


def remove_older(
    repository: BackupRepository, keep: timedelta, clock_lead: timedelta = timedelta()
) -> int:
    """Remove the backups that restore no time within ``keep``; return how many were removed.

    The backup with the newest complete state always stays, and so do all later ones.
    ``clock_lead`` is how far the local clock is ahead of the cluster's. Raises ``BackupDamaged`` or
    ``OSError`` if a backup cannot be read, because it is then unknown which files it needs.
    """
    backups = _list_backups(repository.path)
    if not backups:
        return 0
    indexes = _remove_expired(repository.path, backups, repository.now(), keep, clock_lead)
    _reclaim(repository, backups[len(indexes) :], indexes)
    return len(indexes)


def _reclaim(
    repository: BackupRepository, kept: list[_ListedBackup], indexes: KnownIndexes
) -> None:
    """Free the space of the removed backups (steps 2 to 4)."""
    _rename_orphans(repository)
    _remove_leftovers(repository.path, kept)
    with UnlessFull():
        _reorganize(repository, kept, indexes)
        return
    _delete_unneeded(repository.path, indexes)
    _reorganize(repository, kept, indexes)


def _list_backups(location: BackupPath) -> list[_ListedBackup]:
    manifests = run_ahead(store_of(location), read_manifest, backups_in(location))
    return [_ListedBackup(path, manifest()) for path, manifest in manifests]


def _remove_expired(
    location: BackupPath,
    backups: list[_ListedBackup],
    now: datetime,
    keep: timedelta,
    clock_lead: timedelta,
) -> KnownIndexes:
    """Remove the expired manifests and log files. Return an entry for each removed backup."""
    # Otherwise a clock that has jumped ahead would make every backup look expired.
    keep += max(clock_lead, timedelta())
    store, timeline = store_of(location), Timeline(location)
    indexes: KnownIndexes = {}
    if count := len(_expired(backups, timeline, now, keep)):
        # A backup from after a loss of data cannot replace one from before it.
        losses = [loss.name for loss in open_backup_losses(location)]
        complete = [
            number
            for number, (path, manifest) in enumerate(backups)
            if manifest.is_complete and all(path.stem < name for name in losses)
        ]
        if count := min(count, max(complete, default=0)):
            check_successors(backups[0].path, [backups[at].path for at in complete if at >= count])
    for path, manifest in backups[:count]:
        index = _index_of_own_data(path, manifest)
        if not store.locks.delete_unless_read(path.name):
            break
        indexes[path.stem] = index
    store.sync()
    _remove_log_files(timeline, backups[len(indexes) :], now - keep)
    return indexes


def _index_of_own_data(path: BackupPath, manifest: Manifest) -> bytes | None:
    """Return the snapshots in a backup's own data file, so that the file need not be scanned.

    Later backups can have inherited no other snapshot of that file.
    """
    try:
        locations = read_locations(path, manifest)
    except BackupDamaged:
        return None
    return pack_index(
        each for each in locations.contents if locations.identity(each)[0] == path.stem
    )


def _reorganize(
    repository: BackupRepository, kept: list[_ListedBackup], indexes: KnownIndexes
) -> None:
    for backup in kept:
        thin(repository, *backup, is_newest=backup is kept[-1])
    remove_unused_indexes(repository.path, kept[0].path.stem)
    with closing(OrphanedDataFiles(repository.path, indexes)) as orphans:
        orphans.refresh()
        _compact(repository, orphans, _needed(orphans, repository.path))
        _write_orphan_indexes(repository, orphans)
    remove_unused_pieces(repository.path)


def _delete_unneeded(location: BackupPath, indexes: KnownIndexes) -> None:
    """Delete the orphaned files that no backup needs, without writing anything."""
    with closing(OrphanedDataFiles(location, indexes)) as orphans:
        orphans.refresh()
        # The backups are listed last, because a new backup can make an orphan of a file it uses.
        needed = {
            found.file
            for backup in _list_backups(location)
            for snapshot in read_locations(*backup).contents
            if (found := orphans.contents.get((snapshot.leaf, snapshot.hash)))
        }
        for number in range(len(orphans.paths)):
            if number not in needed:
                orphans.remove(number)
    for stem in indexes:
        delete(location / f"{stem}.index")


def _expired(
    backups: list[_ListedBackup], timeline: Timeline, now: datetime, keep: timedelta
) -> list[BackupPath]:
    """Return the oldest backups, stopping before the first backup that must be kept.

    The names of the backups give the order in which they were made, even if the clock was wrong. A
    backup that is dated in the future is treated as having the same age as the next backup.
    """
    ends = _ends(backups, timeline, now)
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


def _ends(backups: list[_ListedBackup], timeline: Timeline, now: datetime) -> dict[str, datetime]:
    """Return the last time that each backup restores: its own end, or that of its log."""
    ends = {
        path.name: manifest.ended + timedelta(seconds=manifest.clock_lag_seconds)
        for path, manifest in backups
    }
    for span in timeline.spans:
        if (base := span.verdict.base) and base.name in ends:
            # The times of a span may be wrong, but the span certainly follows the previous one.
            start, end = time_of(span.start_us), time_of(span.end_us)
            at_least = ends[base.name] + (end - start)
            ends[base.name] = max(at_least, end) if start <= now else at_least
    return ends


def _newest_complete(backups: list[_ListedBackup], timeline: Timeline) -> int:
    """Return the index of the first backup that the newest complete state may need."""
    complete = [number for number, backup in enumerate(backups) if backup.manifest.is_complete]
    if not complete:
        return 0
    newest = backups[complete[-1]].manifest
    for span in reversed(timeline.spans):
        if span.verdict.cause is None and span.verdict.base is not None:
            if timeline.check_files(span):
                return _newest_complete(backups, timeline)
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
    fully_indexed = {path.stem for path, manifest in kept if manifest.format in AFTER_THINNING}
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
    index = bytearray()
    with closing(DataFile(path, 0, writes=True, is_atomic=True)) as new:
        for number in numbers:
            for snapshot in needed[number]:
                try:
                    index += pack_index([new.copy(snapshot, orphans.file(number))])
                except BackupDamaged:
                    damaged.add(number)
        new.sync()
    if not new.size:
        delete(path)
    else:
        with UnlessFull():  # The index is optional, and deleting the old files frees space.
            repository.write(path.with_suffix(INDEX_SUFFIX), compress_with_checksum(bytes(index)))
    repository.sync()
    return [number for number in numbers if number not in damaged]
