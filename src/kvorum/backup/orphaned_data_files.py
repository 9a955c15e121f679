"""Data files of removed backups that contain leaf snapshots which later backups still need.

Such a file is named ``TIME.old``. It may also be the result of compacting several of them
(``retention.py``). The remaining backups are not rewritten when their data moves. Instead, a
snapshot is looked up by its leaf and hash in all orphaned files.

``TIME.places`` is the index of an orphaned file. If it is missing, the file's frames are scanned.
"""

from collections.abc import Iterable
from contextlib import closing
from pathlib import Path
from typing import Final

from kvorum.backup.data_file import BackupDamaged, Content, DataFile
from kvorum.backup.files import own_files
from kvorum.backup.index_file import read_checked, unpack_index

SUFFIX: Final = ".old"
PLACES: Final = ".places"
OPEN_MAX: Final = 4


class OldFiles:
    """The orphaned data files of a folder. Few are kept open, because there can be thousands."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self.paths: list[Path] = []  # Indexed by ``LeafSnapshot.file``, oldest first.
        self._known: set[Path] = set()
        self._open: dict[int, DataFile] = {}  # The least recently used file comes first.
        # Keyed by leaf and hash. If several files contain a snapshot, the newest file is used.
        self.contents: dict[tuple[int, int], Content] = {}

    def find(self, content: Content) -> tuple[DataFile, Content] | None:
        """Return the file that contains the same leaf snapshot, and the location in that file."""
        named = content.leaf, content.hash
        while True:
            if named not in self.contents:
                self.look()
            found = self.contents.get(named)
            if found is None:
                return None
            try:
                return self.file(found.file), found
            except FileNotFoundError:
                # Pruning has removed the file, after copying the needed snapshots into a new file.
                del self.contents[named]

    def file(self, number: int) -> DataFile:
        """Return an open file. Later calls may close it."""
        file = self._open.pop(number, None)
        if file is None:
            if len(self._open) >= OPEN_MAX:
                self._open.pop(next(iter(self._open))).close()
            file = DataFile(self.paths[number], number)
        self._open[number] = file
        return file

    def look(self) -> None:
        """Index the files that have appeared since the last call."""
        while not all(map(self._index, own_files(self._folder, SUFFIX))):
            pass  # A file was just compacted into a newer file, so list the folder again.

    def _index(self, path: Path) -> bool:
        """Index a file unless it is already indexed. Returns False if it no longer exists."""
        if path not in self._known:
            try:
                file = DataFile(path, len(self.paths))
            except FileNotFoundError:
                return False
            with closing(file):
                self._known.add(path)
                self.paths.append(path)
                for content in _contents_of(file):
                    self.contents[content.leaf, content.hash] = content._replace(file=file.number)
        return True

    def close(self) -> None:
        for file in self._open.values():
            file.close()
        self._open.clear()
        self.paths.clear()
        self._known.clear()
        self.contents.clear()


def _contents_of(file: DataFile) -> Iterable[Content]:
    try:
        return unpack_index(read_checked(file.path.with_suffix(PLACES)))
    except BackupDamaged:
        return file.contents()
