"""File system access for backup folders.

A backup folder is often on a network share. It may contain files that kvorum did not write, it may
be used by more than one user, and its file system may be unable to sync a directory.
"""

import errno
import os
import re
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO, Final, cast

from kvorum.base.operating_system import (
    IS_POSIX,
    O_DIRECTORY,
    O_NOFOLLOW,
    change_owner,
    create_private,
    sync_directory,
    user_id,
    user_name,
)
from kvorum.errors import SettingsInvalid

MARKER: Final = "kvorum-backup.json"
ENCRYPTED_MARKER: Final = "kvorum-backup.encrypted"
LEASES: Final = "kvorum-backup.leases"  # The subfolder with the locks of a bucket.
ALIASES: Final = "kvorum-backup.aliases"
# A backup scheduler locks this file, so that no second scheduler uses the same folder.
CLAIM: Final = "kvorum-backup.service"
# On file systems without flock, a writer creates this lock file instead of locking
# kvorum-backup.json.
LOCK: Final = "kvorum-backup.lock"
# Names that file servers and desktop systems create in otherwise empty folders. Names that begin
# with one of the prefixes are also ignored, such as .snapshot, @eaDir and #recycle.
SYSTEM_NAMES: Final = ("lost+found", "system volume information", "thumbs.db", "desktop.ini")
SYSTEM_PREFIXES: Final = (".", "@", "#", "$", "~snap")

# The name of a backup, which is also the stem of each of its files.
BACKUP_NAME: Final = re.compile(r"[0-9]{8}T[0-9]{6}\.[0-9]{3}Z")
# The errors with which file systems reject an operation that they do not implement.
UNSUPPORTED: Final = (errno.EINVAL, errno.ENOSYS, errno.ENOTSUP, errno.EOPNOTSUPP)


def check_contents(location: str, names: list[str]) -> None:
    """Raise ``SettingsInvalid`` unless a location with these files is empty or has backups."""
    if MARKER in names or any(BACKUP_NAME.match(name) for name in names):
        return
    for name in sorted(names):
        is_system = name.lower() in SYSTEM_NAMES or name.startswith(SYSTEM_PREFIXES)
        if not is_system and not name.startswith((CLAIM, LOCK, LEASES, MARKER)):
            raise SettingsInvalid(
                f"{location}: this folder has other files, such as {name}, and no backups; "
                "specify an empty or a new folder"
            )


def open_private(path: Path, mode: str) -> BinaryIO:
    """Open a binary file. If the file is created, only its owner may read it."""

    def opener(name: str, flags: int) -> int:
        if not flags & os.O_CREAT:
            return os.open(name, flags)
        try:
            descriptor = create_private(name, flags)
        except FileExistsError:
            return os.open(name, flags | O_NOFOLLOW, 0o600)
        _give_to_folder_owner(descriptor, path.parent)
        return descriptor

    return cast(BinaryIO, open(path, mode, opener=opener))


def make_subfolder(path: Path) -> None:
    """Create a private folder inside a backup folder, unless it exists."""
    try:
        path.mkdir(mode=0o700)
    except FileExistsError:
        return
    if user_id() != 0:
        return
    descriptor = os.open(path, os.O_RDONLY | O_DIRECTORY | O_NOFOLLOW)
    try:
        _give_to_folder_owner(descriptor, path.parent)
    finally:
        os.close(descriptor)


def _give_to_folder_owner(descriptor: int, folder: Path) -> None:
    """If root has just created this file, give the file to the user who owns the folder.

    Otherwise one backup made with sudo would leave files that the backup service cannot read.
    """
    if user_id() == 0:
        # Some network shares do not let root change owners. The file is still valid, and if a user
        # cannot read it later, the error message names the file and its owner.
        with suppress(OSError):
            owner = folder.stat()
            if owner.st_uid != 0:
                change_owner(descriptor, owner.st_uid, owner.st_gid)


def sync_folder(path: Path) -> None:
    """Sync a folder's directory entries to disk, if its file system supports that."""
    try:
        sync_directory(path)
    except OSError as error:
        if error.errno not in UNSUPPORTED:
            raise


def is_full(error: OSError) -> bool:
    """Return whether an error says that the disk is full."""
    return error.errno in (errno.ENOSPC, errno.EDQUOT)


class UnlessFull:
    """A context manager that leaves its block without an error if the location is full."""

    def __enter__(self) -> None:
        """There is nothing to prepare."""

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> bool:
        return isinstance(error, OSError) and is_full(error)


def describe_error(error: OSError, folder: object) -> str:
    """Return a message that names the file and the cause of an error in a backup folder."""
    path = str(error.filename if isinstance(error.filename, str | Path) else folder)
    text = f"{path}: {error.strerror or error}"
    if IS_POSIX and isinstance(error, PermissionError):
        with suppress(OSError):  # If the owner cannot be determined, return the plain message.
            owner = Path(path).stat().st_uid
            if owner != user_id():
                text += (
                    f". It belongs to the user {user_name(owner)}. Run the command as that user, "
                    f"or use chown to make {user_name(user_id())} the owner of the backup "
                    "folder's files"
                )
    return text
