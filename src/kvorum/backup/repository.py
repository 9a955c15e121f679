"""The folder or bucket that holds the backups of one cluster.

    kvorum-backup.json     identifies the location and its cluster (``formats/marker.py``)
    kvorum-backup.aliases  optional; keeps backups incremental (``creation/leaf_aliases.py``)
    TIME.data              the records copied by the backup that started at TIME
    TIME.index             the location of each leaf's snapshot in this backup
    TIME.json              the manifest; it is written last, so a backup without it is unfinished

Backups are incremental: a backup copies only the leaves that the previous one lacks, and lists the
earlier files that it needs. The data of a finished backup never changes. ``pruning/retention.py``
describes what happens to the data when backups expire. Files with other names are ignored.
"""

import os
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from itertools import islice
from pathlib import Path
from struct import error as StructError
from typing import Final, NamedTuple

from xxhash import xxh3_128_hexdigest

from kvorum.backup.formats.data_file import BackupDamaged, BackupRow, DataFile, LeafSnapshot
from kvorum.backup.formats.index_file import pack_index, read_locations
from kvorum.backup.formats.leaf_index import LeafIndex
from kvorum.backup.formats.manifest import Manifest, pack_manifest, read_manifest
from kvorum.backup.formats.marker import check_key, mark_folder, mark_store
from kvorum.backup.pruning.orphaned_data_files import OrphanedDataFiles
from kvorum.backup.stores.files import MARKER
from kvorum.backup.stores.location import BackupPath, StorePath, own_files, store_of
from kvorum.backup.stores.locks import FolderLocks
from kvorum.backup.stores.pieces import data_size
from kvorum.backup.stores.store import Lock
from kvorum.errors import SettingsInvalid
from kvorum.model.records.record import RecordInvalid, check_record

# Format of a backup's name. The fraction has three digits (milliseconds).
NAME_FORMAT: Final = "%Y%m%dT%H%M%S.%fZ"
MILLISECOND: Final = timedelta(milliseconds=1)


Clock = Callable[[], datetime]  # Returns the current time in UTC.


def now_in_utc() -> datetime:
    return datetime.now(UTC)


PROBLEMS_MAX = 10
# The maximum number of data files that a backup keeps open. A few are enough, because the files are
# read one after another.
OPEN_MAX: Final = 8


class Backup:
    """A finished backup that is open for reading. Pruning does not remove an open backup."""

    def __init__(self, path: BackupPath) -> None:
        """Open the backup whose manifest is ``path``. Raises ``BackupDamaged``."""
        self.path = path
        self._lock = store_of(path.parent).locks.for_reader(path.name)
        try:
            self.manifest = read_manifest(path)
            self.locations = read_locations(path, self.manifest)
            self.files, self.contents = self.locations.files, self.locations.contents
        except BaseException:
            self._lock.close()
            raise
        # Open files by number. None means that the file no longer exists under its original name.
        self._open: dict[int, DataFile | None] = {}
        self._orphans = OrphanedDataFiles(path.parent)

    def rows(self, snapshot: LeafSnapshot) -> Iterator[BackupRow]:
        """Yield the records of a leaf snapshot. Raises ``BackupDamaged``."""
        done = 0
        while True:
            file, stored = self._file(snapshot.file), snapshot
            if file is None:
                orphaned = self._orphans.find(snapshot)
                if orphaned is None:
                    missing = self.path.with_name(self.files[snapshot.file])
                    raise BackupDamaged(f"{missing}: missing")
                file, stored = orphaned
            try:
                for row in islice(file.rows(stored), done, None):
                    done += 1
                    yield row
                    if file.is_closed:
                        break  # The caller has read from many other files in the meantime.
                else:
                    return
            except FileNotFoundError:
                # Pruning has moved the data. Unlike an open file, a deleted object is unreadable.
                self._open[snapshot.file] = None
                self._orphans.close()

    def _file(self, number: int) -> DataFile | None:
        if number in self._open:
            file = self._open.pop(number)
        else:
            if len(self._open) >= OPEN_MAX and (oldest := self._open.pop(next(iter(self._open)))):
                oldest.close()
            try:
                file = DataFile(self.path.with_name(self.files[number]), number)
            except FileNotFoundError:
                file = None
        # Reinsert the file, so that the dict stays in least-recently-used order.
        self._open[number] = file
        return file

    def reusable_snapshots(self) -> LeafIndex:
        """Return the leaf snapshots of this backup that a new backup can reuse.

        A leaf snapshot (the saved records of one Merkle tree leaf) is reusable if its data file is
        readable and not truncated. If the snapshot is now in a file that a removed backup left
        behind, the name of that file is appended to ``files``.
        """
        paths = [self.path.with_name(name) for name in self.files]
        sizes = [_readable_size(path) for path in paths]
        snapshots = LeafIndex(
            snapshot
            for snapshot in self.contents
            if snapshot.offset + snapshot.size <= sizes[snapshot.file]
        )
        numbers: dict[str, int] = {}
        for content in self.contents:
            if sizes[content.file] < 0 and (orphaned := self._find_readable(content)) is not None:
                file, location = orphaned
                number = numbers.setdefault(file.path.name, len(self.files))
                if number == len(self.files):
                    self.files.append(file.path.name)
                snapshots.add(location._replace(file=number))
        return snapshots

    def _find_readable(self, snapshot: LeafSnapshot) -> tuple[DataFile, LeafSnapshot] | None:
        try:
            return self._orphans.find(snapshot)
        except PermissionError:
            # The data is unusable, so the new backup will copy this leaf from the cluster again.
            return None

    def close(self) -> None:
        for file in self._open.values():
            if file is not None:
                file.close()
        self._open.clear()
        self._orphans.close()
        self._lock.close()


def _readable_size(data: BackupPath) -> int:
    """Return the size of a data file, or -1 if it is missing or may not be read."""
    try:
        store_of(data.parent).read(data.name, 0, 1)
        return data_size(data)
    except (FileNotFoundError, PermissionError, BackupDamaged):
        return -1


def find_backup(source: BackupPath, at: datetime | str | None = None) -> BackupPath:
    """Return the path of a backup's manifest. ``source`` is a backup folder or a manifest.

    ``at`` selects a backup by name or by time. A time selects the newest backup that had ended by
    then. Without ``at``, the newest backup is selected.
    """
    if source.suffix == ".json" and source.name != MARKER and source.is_file():
        if at is not None and at != source.stem:
            raise SettingsInvalid(
                f"{source}: this is a single backup; to select a backup by time, specify the "
                "folder that contains all the backups"
            )
        return source
    manifests = backups_in(source)
    if not manifests:
        raise SettingsInvalid(f"{source}: this folder contains no finished backup")
    if at is None:
        return manifests[-1]
    if isinstance(at, str):
        if (named := source / f"{at}.json") not in manifests:
            raise SettingsInvalid(
                f"{source}: there is no backup named {at}. `kvorum backup list` shows the names"
            )
        return named
    ends = []
    for path in manifests:
        # Skip a backup whose manifest is damaged (it cannot be restored) or missing (it was just
        # removed).
        with suppress(BackupDamaged, FileNotFoundError):
            ends.append((read_manifest(path).ended, path.name))
    if not ends:
        raise BackupDamaged(f"{source}: the manifests of all backups are damaged")
    ended = [end for end in ends if end[0] <= at]
    if not ended:
        first = min(ends)[0].astimezone().isoformat(" ", "seconds")
        raise SettingsInvalid(
            f"{source}: no backup had finished by the requested time; the first of {len(ends):,} "
            f"backups ended {first}"
        )
    return source / max(ended)[1]


def backups_in(folder: BackupPath) -> list[BackupPath]:
    """Return the paths of the manifests in a folder, oldest first."""
    if isinstance(folder, Path) and not folder.is_dir():
        raise SettingsInvalid(f"{folder}: {'not a' if folder.exists() else 'no such'} folder")
    if isinstance(folder, StorePath) and folder.relative:
        problem = "not a folder" if folder.is_file() else "no such backup"
        raise SettingsInvalid(f"{folder}: {problem}")
    manifests = _manifests(folder)
    if not manifests and not (folder / MARKER).is_file():
        raise SettingsInvalid(f"{folder}: this folder contains no kvorum backups")
    return manifests


def _manifests(folder: BackupPath) -> list[BackupPath]:
    return own_files(folder, ".json")


class BackupRepository:
    """A backup folder that is open for writing, and locked against other writers."""

    def __init__(self, path: BackupPath, cluster: str, now: Clock = now_in_utc) -> None:
        """Create or open the folder.

        Raises ``SettingsInvalid`` if the folder is in use for something else.
        """
        self.path = path
        self.store = store_of(path)
        self.now = now
        check_key(path)
        self.store.prepare()
        self._lock: Lock
        if isinstance(path, StorePath):
            mark_store(path, cluster)
            self._lock = self.store.locks.for_writer()
            return
        self._lock = marker = FolderLocks(path).for_writer()
        try:
            mark_folder(path, marker.file, cluster)
        except BaseException:
            self.close()
            raise

    def latest_backup(self) -> Backup | None:
        """Return the newest finished backup that can be read."""
        for path in reversed(_manifests(self.path)):
            try:
                return Backup(path)
            except (BackupDamaged, PermissionError):
                continue  # Fall back to an older backup, at the cost of copying more data.
        return None

    def begin(self) -> BackupPath:
        """Return the path of a new backup's data file.

        In an unencrypted folder, the data file of an interrupted backup is renamed and continued.
        """
        data = self.path / f"{self.new_name()}.data"
        if isinstance(data, Path):
            for path in reversed(self.unfinished_files()):
                if isinstance(path, Path) and os.access(path, os.W_OK):
                    return path.rename(data)
        return data

    def unfinished_files(self) -> list[BackupPath]:
        """Return the readable data files of the backups that were interrupted most recently."""
        finished = max((path.stem for path in _manifests(self.path)), default="")
        files = own_files(self.path, ".data")
        return [path for path in files if path.stem > finished and _readable_size(path) >= 0]

    def new_name(self) -> str:
        """Return a name based on the current time that sorts after all existing names."""
        moment = self.now()
        for file in self.store.list():
            stem = file.name.rpartition(".")[0]
            with suppress(ValueError):
                moment = max(
                    moment,
                    datetime.strptime(stem, NAME_FORMAT).replace(tzinfo=UTC) + MILLISECOND,
                )
        return f"{moment:%Y%m%dT%H%M%S.%f}"[:-3] + "Z"

    def finish(
        self, data: BackupPath, manifest: Manifest, snapshots: Iterable[LeafSnapshot]
    ) -> BackupPath:
        """Write the index and the manifest of a backup whose data file has been synced."""
        index = pack_index(snapshots)
        manifest.index = xxh3_128_hexdigest(index)
        path = data.with_suffix(".json")
        self.write(data.with_suffix(".index"), index)
        self.write(path, pack_manifest(manifest))
        return path

    def write(self, path: BackupPath, data: bytes) -> None:
        """Write a file atomically and durably."""
        name = (
            path.relative_to(str(self.path)).as_posix() if isinstance(path, Path) else path.relative
        )
        self.store.replace(name, data)

    def sync(self) -> None:
        """Make renames and deletions in the backup folder durable."""
        self.store.sync()

    def close(self) -> None:
        self._lock.close()


class VerificationResult(NamedTuple):
    """The result of verifying a backup."""

    records: int  # Number of records that can be restored.
    # The number of Merkle tree leaves, out of 65,536, that contain unreadable records.
    damaged: int
    problems: list[str]  # The first ``PROBLEMS_MAX`` error messages.


def check_backup(
    backup: Backup,
    progress: Callable[[int], None] = lambda records: None,
    snapshots: list[LeafSnapshot] | None = None,
) -> VerificationResult:
    """Verify a backup by reading and validating all its records, or those in ``snapshots``."""
    records = damaged = 0
    problems: list[str] = []
    contents = backup.contents if snapshots is None else snapshots
    for snapshot in sorted(contents, key=lambda snapshot: (snapshot.file, snapshot.offset)):
        try:
            count = 0
            for row in backup.rows(snapshot):
                check_record(row.record)
                count += 1
        except (BackupDamaged, RecordInvalid, StructError, IndexError) as error:
            damaged += 1
            if len(problems) < PROBLEMS_MAX:
                problems.append(str(error))
        else:
            records += count
            progress(records)
    return VerificationResult(records, damaged, problems)
