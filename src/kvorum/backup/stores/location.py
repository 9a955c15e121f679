"""Paths that name a backup location, or a file in it.

An unencrypted folder is named by an ordinary ``Path``. A bucket or an encrypted folder is named by
a ``StorePath``, which has the few methods of ``Path`` that backups need.
"""

from dataclasses import dataclass
from pathlib import Path, PurePosixPath

from kvorum.backup.stores.files import BACKUP_NAME
from kvorum.backup.stores.folder import FolderStore
from kvorum.backup.stores.store import Store
from kvorum.base.overrides import override


@dataclass(frozen=True)
class StorePath:
    """A file or folder in a store."""

    store: Store
    relative: str = ""  # The name in the store, which is empty for the location itself.

    def __truediv__(self, name: str) -> "StorePath":
        return StorePath(self.store, f"{self.relative}/{name}" if self.relative else name)

    @override
    def __str__(self) -> str:
        return self.store.describe(self.relative)

    @property
    def parent(self) -> "StorePath":
        return StorePath(self.store, self.relative.rpartition("/")[0])

    @property
    def name(self) -> str:
        return self.relative.rpartition("/")[2]

    @property
    def stem(self) -> str:
        return PurePosixPath(self.name).stem

    @property
    def suffix(self) -> str:
        return PurePosixPath(self.name).suffix

    def with_name(self, name: str) -> "StorePath":
        return self.parent / name

    def with_suffix(self, suffix: str) -> "StorePath":
        return self.with_name(self.stem + suffix)

    def is_file(self) -> bool:
        try:
            self.store.size(self.relative)
        except FileNotFoundError:
            return False
        return True

    def read_bytes(self) -> bytes:
        return self.store.read(self.relative)


BackupPath = Path | StorePath


def store_of(location: BackupPath) -> Store:
    """Return the store of a backup location."""
    return FolderStore(location) if isinstance(location, Path) else location.store


def in_store(path: BackupPath) -> StorePath:
    """Return a ``StorePath`` for a file."""
    return StorePath(FolderStore(path.parent), path.name) if isinstance(path, Path) else path


def size_of(path: BackupPath) -> int:
    """Return the size of a file. Raises ``FileNotFoundError``."""
    path = in_store(path)
    return path.store.size(path.relative)


def delete(path: BackupPath) -> None:
    """Delete a file, if it exists."""
    path = in_store(path)
    path.store.delete(path.relative)


def own_files(folder: BackupPath, suffix: str) -> list[BackupPath]:
    """Return the files that are named like a backup followed by ``suffix``, oldest first.

    Other files were not written by kvorum, and are never read, renamed or removed.
    """
    if isinstance(folder, Path):
        # Unlike the store's listing, this needs no system call for each file.
        names = sorted(path.name for path in folder.iterdir()) if folder.exists() else []
    else:
        names = [file.name for file in folder.store.list(folder.relative)]
    return [
        folder / name
        for name in names
        if name.endswith(suffix) and BACKUP_NAME.fullmatch(name.removesuffix(suffix))
    ]
