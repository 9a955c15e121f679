"""Replaces a file so that a crash leaves either the old content or the new one."""

import os
import stat
from contextlib import suppress
from pathlib import Path

from kvorum.base.operating_system import change_owner, create_private, sync_directory, sync_file
from kvorum.server.disk.filesystem import make_folder


def write_atomically(file: Path, data: bytes) -> None:
    """Replace a file atomically and durably. Only its owner can read a new file.

    A replaced file keeps its owner and its group's access, so that a service can still read a file
    that root has updated.
    """
    make_folder(str(file.parent))
    draft = file.with_name(f"{file.name}.new")
    draft.unlink(missing_ok=True)
    with open(create_private(draft, os.O_WRONLY), "wb") as stream:
        # The file may be new, and only root can give a file to another user.
        with suppress(FileNotFoundError, PermissionError):
            old = file.stat()
            change_owner(stream.fileno(), old.st_uid, old.st_gid)
            if not old.st_mode & stat.S_IROTH:
                draft.chmod(0o600 | old.st_mode & stat.S_IRGRP)
        stream.write(data)
        stream.flush()
        sync_file(stream.fileno())
    draft.replace(file)
    sync_directory(file.parent)
