"""A second record of how far the write-ahead log (WAL) was synced, outside the log.

The log itself cannot show that it has lost its end, because that looks like a write which a power
loss has interrupted. After each sync, the node therefore overwrites the file ``synced``, and a log
that ends before the recorded position is damaged.

The file is never synced, so it costs a request no time on the disk. It is exact after a crash of
the process. After a power loss it can be outdated or invalid, which only weakens the check.

The file also names the directory's owner, in case the identity file is destroyed.
"""

from struct import Struct
from typing import Final, NamedTuple
from zlib import crc32

from kvorum.storage.filesystem import FileSystem

SYNCED_FILE: Final = "synced"
FORMAT: Final = 1

_fields: Final = Struct("<B8sH8sQQ")


class SyncedPosition(NamedTuple):
    """The content of the file."""

    cluster_id: bytes
    member: int
    data_id: bytes
    start_count: int
    position: int = 0


def read_synced_position(files: FileSystem) -> SyncedPosition | None:
    """Return the content of the file, or None if it is missing or invalid."""
    if SYNCED_FILE not in files.names():
        return None
    content = files.read_range(SYNCED_FILE, 0, _fields.size + 4)
    body = content[: _fields.size]
    if content[_fields.size :] != crc32(body).to_bytes(4, "little") or body[0] != FORMAT:
        return None
    return SyncedPosition(*_fields.unpack(body)[1:])


def write_synced_position(files: FileSystem, start: SyncedPosition, position: int) -> None:
    """Record that the WAL has been synced up to ``position``."""
    body = _fields.pack(FORMAT, *start[:-1], position)
    try:
        files.overwrite(SYNCED_FILE, body + crc32(body).to_bytes(4, "little"))
    except OSError:
        return  # The earlier position is still true, and the WAL reports a full or failing disk.
