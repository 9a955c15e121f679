"""A store in a local or mounted folder."""

import errno
import os
from contextlib import suppress
from pathlib import Path
from secrets import token_hex
from typing import Final

from kvorum.backup.stores.files import (
    UNSUPPORTED,
    check_contents,
    make_subfolder,
    open_private,
    sync_folder,
)
from kvorum.backup.stores.locks import FolderLocks
from kvorum.backup.stores.store import Store, StoredFile
from kvorum.base.operating_system import sync_file
from kvorum.base.overrides import override
from kvorum.errors import SettingsInvalid

# The suffix of a file that is still being written. A killed process can leave such a file behind.
PART: Final = ".part"


class FolderStore(Store):
    """Writes each file under a temporary name first.

    Subfolders are created as needed. Only ``prepare`` creates the folder itself, because the folder
    is also missing if its disk has been unmounted.
    """

    def __init__(self, path: Path) -> None:
        self.path = path
        self.locks = FolderLocks(path)
        self.parallel_requests = 1

    @override
    def prepare(self) -> None:
        if self.path.is_dir():
            check_contents(str(self.path), [child.name for child in self.path.iterdir()])
        elif self.path.exists():
            raise SettingsInvalid(f"{self.path}: not a folder")
        self.path.mkdir(mode=0o700, parents=True, exist_ok=True)

    @override
    def create(self, name: str, data: bytes) -> None:
        path = self.path / name
        part = path.with_name(f"{path.name}.{token_hex(4)}{PART}")
        try:
            self._write(part, data)
            _publish(part, path)
        finally:
            part.unlink(missing_ok=True)
        sync_folder(path.parent)

    @override
    def replace(self, name: str, data: bytes) -> None:
        path = self.path / name
        part = path.with_name(path.name + PART)
        # An interrupted backup may have left this temporary file behind. Remove the file rather
        # than overwrite it, because it may belong to another user.
        part.unlink(missing_ok=True)
        self._write(part, data)
        part.replace(path)
        sync_folder(path.parent)

    def _write(self, path: Path, data: bytes) -> None:
        if path.parent != self.path and not path.parent.exists():
            make_subfolder(path.parent)
            sync_folder(path.parent.parent)
        with open_private(path, "xb") as stream:
            stream.write(data)
            stream.flush()
            sync_file(stream.fileno())

    @override
    def read(self, name: str, offset: int = 0, length: int | None = None) -> bytes:
        with (self.path / name).open("rb") as stream:
            stream.seek(offset)
            return stream.read(length)

    @override
    def size(self, name: str) -> int:
        return (self.path / name).stat().st_size

    @override
    def list(self, folder: str = "", after: str = "", until: str = "") -> list[StoredFile]:
        files = []
        with (
            suppress(FileNotFoundError, NotADirectoryError),
            os.scandir(self.path / folder) as entries,
        ):
            for name, entry in sorted((each.name, each) for each in entries if each.name > after):
                with suppress(FileNotFoundError):  # The file was deleted during the listing.
                    if entry.is_file():
                        files.append(StoredFile(name, entry.stat().st_size))
                        if until and name >= until:
                            break
        return files

    @override
    def delete(self, name: str) -> None:
        (self.path / name).unlink(missing_ok=True)

    @override
    def sync(self) -> None:
        sync_folder(self.path)

    @override
    def describe(self, name: str = "") -> str:
        return str(self.path / name)


def _publish(part: Path, path: Path) -> None:
    """Give a complete file its final name, unless that name is taken."""
    try:
        os.link(part, path)
    except OSError as error:
        if error.errno not in (errno.EEXIST, errno.EPERM, *UNSUPPORTED):
            raise
        if error.errno == errno.EEXIST or path.exists():
            raise FileExistsError(errno.EEXIST, os.strerror(errno.EEXIST), str(path)) from None
        # This file system has no hard links, so only the folder's locks exclude a second writer.
        part.rename(path)
