"""Data files of removed backups that contain leaf snapshots which later backups still need.

Such a file is named ``TIME.old``. It may also be the result of compacting several of them
(``retention.py``). The remaining backups are not rewritten when their data moves. Instead, a
snapshot is looked up by its leaf and hash in all orphaned files.

Buckets and encrypted folders cannot rename files. There, ``TIME.data`` keeps its name, and is an
orphan because it has no manifest although a later backup has one.

``TIME.places`` is the index of an orphaned file. If it is missing, the file's frames are scanned.
"""

from collections.abc import Iterable
from contextlib import closing
from typing import Final

from kvorum.backup.formats.data_file import BackupDamaged, DataFile, LeafSnapshot
from kvorum.backup.formats.index_file import read_checked, unpack_index
from kvorum.backup.stores.location import BackupPath, own_files
from kvorum.backup.stores.pieces import delete_data_file

SUFFIX: Final = ".old"
INDEX_SUFFIX: Final = ".places"
OPEN_MAX: Final = 4

# The packed indexes of data files by the names of their backups, or None if a scan is needed.
KnownIndexes = dict[str, bytes | None]


class OrphanedDataFiles:
    """The data files left by removed backups, whose records later backups still need.

    Only a few files are kept open at a time, because there can be thousands.
    """

    def __init__(self, folder: BackupPath, indexes: KnownIndexes | None = None) -> None:
        self._indexes = indexes or {}
        self._folder = folder
        # The paths of the files, oldest first. ``LeafSnapshot.file`` is an index into this list.
        self.paths: list[BackupPath] = []
        self._known: set[BackupPath] = set()
        # The open files by number, with the least recently used file first.
        self._open: dict[int, DataFile] = {}
        # The location of each snapshot, keyed by its Merkle tree leaf and its hash. If several
        # files contain the same snapshot, the newest file is used.
        self.contents: dict[tuple[int, int], LeafSnapshot] = {}

    def find(self, snapshot: LeafSnapshot) -> tuple[DataFile, LeafSnapshot] | None:
        """Find a leaf snapshot by its leaf and hash, and return its file and its location there."""
        snapshot_id = snapshot.leaf, snapshot.hash
        while True:
            if snapshot_id not in self.contents:
                self.refresh()
            location = self.contents.get(snapshot_id)
            if location is None:
                return None
            try:
                return self.file(location.file), location
            except FileNotFoundError:
                # The file was deleted when old backups were removed. Any data that is still needed
                # was first copied into a new file.
                self.close()

    def file(self, number: int) -> DataFile:
        """Return the data file with this number, opening it if necessary.

        Only a few files stay open, so a later call may close the returned file.
        """
        file = self._open.pop(number, None)
        if file is None:
            if len(self._open) >= OPEN_MAX:
                self._open.pop(next(iter(self._open))).close()
            file = DataFile(self.paths[number], number)
        self._open[number] = file
        return file

    def remove(self, number: int) -> None:
        """Delete a data file. It is closed first, because Windows cannot delete an open file."""
        if (file := self._open.pop(number, None)) is not None:
            file.close()
        delete_data_file(self.paths[number])

    def refresh(self) -> None:
        """Index the files that have appeared since the last call."""
        while not all(map(self._index, self._list())):
            pass  # A file was just compacted into a newer file, so list the folder again.

    def _list(self) -> list[BackupPath]:
        files = data_without_manifest(self._folder) + own_files(self._folder, SUFFIX)
        return sorted(files, key=lambda path: path.name)

    def _index(self, path: BackupPath) -> bool:
        """Index a file unless it is already indexed. Returns False if it no longer exists."""
        if path not in self._known:
            try:
                with closing(DataFile(path, len(self.paths))) as file:
                    snapshots = [*_snapshots_of(file, self._indexes.get(path.stem))]
            except FileNotFoundError:
                return False
            self._known.add(path)
            self.paths.append(path)
            for snapshot in snapshots:
                self.contents[snapshot.leaf, snapshot.hash] = snapshot._replace(file=file.number)
        return True

    def close(self) -> None:
        for file in self._open.values():
            file.close()
        self._open.clear()
        self.paths.clear()
        self._known.clear()
        self.contents.clear()


def data_without_manifest(folder: BackupPath) -> list[BackupPath]:
    """Return the orphans that are still named ``TIME.data``.

    A data file that is newer than all manifests is no orphan. It belongs to an unfinished backup.
    """
    names = {path.stem for path in own_files(folder, ".json")}
    newest = max(names, default="")
    files = own_files(folder, ".data")
    return [path for path in files if path.stem not in names and path.stem < newest]


def _snapshots_of(file: DataFile, index: bytes | None) -> Iterable[LeafSnapshot]:
    if index:
        return unpack_index(index)
    try:
        return unpack_index(read_checked(file.path.with_suffix(INDEX_SUFFIX)))
    except BackupDamaged:
        return file.scan_snapshots()
