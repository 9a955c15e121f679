"""The identity of a data directory, and the files that a clean shutdown leaves in it.

There are three small files:

- ``identity`` names the cluster, the member and the store. Every start rewrites it, with a higher
  start count and a new nonce, before anything else is written.
- ``clean-stop`` is a marker which says that everything was on disk when the node stopped. The next
  start durably removes it before the first write. The marker contains the inode numbers of the
  directory and of the identity file, so it is not valid in a copied or restored directory.
- ``parting`` is the *checkpoint*. It contains state that could otherwise be recomputed only by
  reading all records, such as the leaves of the Merkle trees. It is written before the marker, and
  names the same store, start and WAL position. Without a matching marker, it is ignored.

A store keeps its store id only if it cannot have lost a write, which means after a clean shutdown
and with the same disk, write-ahead log and engine. Otherwise it generates a new id when it starts,
because two writes must never get the same dot (see ``protocol/replicas/version_writer.py``). A new
id costs only a few bytes in version vectors.

The file ``parting`` has this layout:

    parting   "kvorum p", u64 store id, u64 start count, u64 log position,
              checkpoint, CRC-32 of the preceding bytes

The checkpoint is the msgpack encoding of ``Checkpoint`` in ``protocol/replicas/catch_up.py``.
"""

from collections.abc import Callable
from enum import StrEnum
from struct import Struct
from typing import Final
from zlib import crc32

import msgspec

from kvorum.storage.engine import StorageError
from kvorum.storage.filesystem import FileSystem
from kvorum.storage.wal_replay import segment_number
from kvorum.storage.wal_retention import Readers

IDENTITY_FILE: Final = "identity"
CLEAN_STOP_FILE: Final = "clean-stop"
CHECKPOINT_FILE: Final = "parting"
MAGIC: Final = b"kvorum p"
FORMAT: Final = 1  # The format of the clean-stop marker, and of the oldest identity files.
# The format of an identity file whose engine may have rows under table keys (``layout.py``).
FORMAT_WITH_LAYOUT: Final = 3
# The engine of an identity file that names none. It was the default up to 0.8.0.
FIRST_ENGINE: Final = "lmdb"

# The node generates a random value (nonce) each time it starts. The identity file keeps the nonces
# of this many earlier starts.
EARLIER_NONCES_MAX: Final = 200

IDENTITY_ADVICE: Final = (
    "The records are not affected. If other nodes have replicas, move the whole data directory "
    "away, and start the node with an empty one. Otherwise, restore only the identity file from a "
    "copy of the directory that has the same engine, or restore a backup with `kvorum restore`."
)
# Up to this size, a CRC-32 tells one flipped bit from two or three with certainty.
CORRECTABLE_BYTES_MAX: Final = 4096

# Checkpoint header: magic, store id, start count, WAL position.
_checkpoint_header = Struct("<8s8sQQ")

RandomBytes = Callable[[int], bytes]  # A function that returns the given number of random bytes.


class DirectoryRefused(StorageError):
    """This node cannot use the data directory in its current state. The message says why."""


class DirectoryDamaged(DirectoryRefused):
    """The files of the data directory do not fit together, or one of them is corrupt."""


class Layout(StrEnum):
    """The order in which an engine holds the records. A store opens only with ``TABLE``."""

    TABLE = "table"  # Under their table keys (``layout.py``).
    # Compatibility with data of 0.8.0: ``migrations/table_layout.py`` converts these two.
    RING = "ring"  # Some or all records are under their engine keys.
    UNDECIDED = "undecided"  # The same, in a store that had yet to learn its cluster's layout.


class Identity(msgspec.Struct, frozen=True, omit_defaults=True):
    """The content of the identity file."""

    format: int
    cluster: str  # All ids in this file are hexadecimal.
    member: int
    name: str
    # The random id of this data directory. The WAL and the engine store it too, so that files from
    # another directory are detected.
    data: str
    # The random id under which this store creates versions. It is replaced whenever the store may
    # have lost a write, so that no version id is used twice.
    store: str
    start_count: int
    nonce: str
    engine: str = FIRST_ENGINE  # The engine that stores this directory's records.
    # The random values (nonces) that identified the node's most recent earlier starts.
    earlier: tuple[str, ...] = ()
    # The last WAL position of each of the last starts in ``earlier``. Earlier releases did not
    # store this field and the next, so there can be fewer positions than nonces.
    ends: tuple[int, ...] = ()
    # The inode number of the directory, or 0 if it is unknown. In a copy, it remains that of the
    # original until the copy has been accepted (``protocol/health/rollbacks.py``).
    folder_inode: int = 0
    layout: Layout = Layout.RING

    @property
    def data_id(self) -> bytes:
        return bytes.fromhex(self.data)

    @property
    def store_id(self) -> bytes:
        return bytes.fromhex(self.store)


def for_next_start(identity: Identity, name: str, nonce: bytes) -> Identity:
    """Return the identity of a directory for its next start."""
    return msgspec.structs.replace(
        identity,
        name=name,
        start_count=identity.start_count + 1,
        nonce=nonce.hex(),
        earlier=(*identity.earlier, identity.nonce)[-EARLIER_NONCES_MAX:],
    )


def with_previous_end(identity: Identity, position: int) -> Identity:
    """Return the identity with the last WAL position that has survived from the previous start."""
    return msgspec.structs.replace(identity, ends=(*identity.ends, position)[-EARLIER_NONCES_MAX:])


class CleanStop(msgspec.Struct, frozen=True, omit_defaults=True):
    """The content of the marker file that a node writes at the end of a clean shutdown."""

    format: int
    store: str
    start_count: int
    folder_inode: int
    identity_inode: int
    position: int  # The last position in the write-ahead log.
    next_stamp: int
    last_clock: int
    readers: Readers | None = None  # The backups that were reading the write-ahead log, if any.


class _FormatOnly(msgspec.Struct):
    format: int


def _encode_file(content: Identity | CleanStop) -> bytes:
    """Encode a file as one line of JSON followed by one line with its checksum."""
    body = msgspec.json.encode(content)
    return body + b"\n" + b"%08x\n" % crc32(body)


def _is_intact(data: bytes) -> bool:
    body, _, check = data.partition(b"\n")
    return check == b"%08x\n" % crc32(body)


def _corrected(data: bytes) -> bytes:
    """Undo a single flipped bit, if that makes a file's checksum right."""
    if _is_intact(data) or len(data) > CORRECTABLE_BYTES_MAX:
        return data
    for offset, byte in enumerate(data):
        for bit in range(8):
            candidate = data[:offset] + bytes([byte ^ 1 << bit]) + data[offset + 1 :]
            if _is_intact(candidate):
                return candidate
    return data


def _verified_json(data: bytes, name: str) -> bytes:
    """Return a file's JSON. Raises `DirectoryRefused` if the file is damaged or too new."""
    body = data.partition(b"\n")[0]
    if not _is_intact(data):
        raise DirectoryDamaged(
            f"the file {name!r} in the data directory is damaged (wrong checksum). "
            + IDENTITY_ADVICE
        )
    version = msgspec.json.decode(body, type=_FormatOnly).format
    if version > FORMAT_WITH_LAYOUT:
        raise DirectoryRefused(
            f"the data directory has format {version}, written by a newer kvorum; this version "
            f"reads formats up to {FORMAT_WITH_LAYOUT}. Start the newer version."
        )
    return body


def read_identity(files: FileSystem) -> Identity | None:
    """Return the identity of the data directory, or None if the directory is new."""
    names = files.names()
    if IDENTITY_FILE in names:
        body = _verified_json(_corrected(files.read(IDENTITY_FILE)), IDENTITY_FILE)
        return msgspec.json.decode(body, type=Identity)
    segments = [name for name in names if segment_number(name) >= 0]
    if segments:
        raise DirectoryDamaged(
            f"the data directory has a write-ahead log ({segments[0]}) but no identity file, so "
            f"it is unknown which node the data belongs to. {IDENTITY_ADVICE}"
        )
    return None


def check_owner(identity: Identity, cluster_id: bytes, member_id: int, name: str) -> None:
    """Raise `DirectoryRefused` if the directory belongs to another node or another cluster."""
    if identity.cluster != cluster_id.hex():
        raise DirectoryRefused(
            f"the data directory belongs to cluster {identity.cluster} (node {identity.name!r}), "
            f"but this node was started for cluster {cluster_id.hex()}. Give this node a "
            "directory of its own."
        )
    if identity.member != member_id:
        raise DirectoryRefused(
            f"the data directory belongs to node {identity.name!r} (id {identity.member}), but "
            f"this is node {name!r} (id {member_id}). Give each node a directory of its own."
        )


def read_clean_stop(files: FileSystem, identity: Identity) -> CleanStop | None:
    """Return the marker of a clean shutdown, or None if there is no valid marker.

    A marker is valid only if it was written on this disk, after the node's last start.
    """
    if CLEAN_STOP_FILE not in files.names():
        return None
    try:
        body = _verified_json(files.read(CLEAN_STOP_FILE), CLEAN_STOP_FILE)
        marker = msgspec.json.decode(body, type=CleanStop)
    except (DirectoryRefused, msgspec.DecodeError):
        return None  # An unreadable marker does not prove a clean shutdown.
    if (
        marker.store != identity.store
        or marker.start_count != identity.start_count
        or marker.folder_inode != files.inode("")
        or marker.identity_inode != files.inode(IDENTITY_FILE)
    ):
        return None
    return marker


def consume_clean_stop(files: FileSystem) -> None:
    """Durably remove the clean-stop marker. Call this at startup, before the first write."""
    if CLEAN_STOP_FILE in files.names():
        files.remove(CLEAN_STOP_FILE)
        files.sync_folder()


def write_identity(files: FileSystem, identity: Identity) -> None:
    """Write the identity file and sync it to disk."""
    files.replace(IDENTITY_FILE, _encode_file(identity))


def replace_identity(files: FileSystem, identity: Identity) -> None:
    """Write the identity file of a stopped store, whose last shutdown still counts as clean."""
    marker = read_clean_stop(files, identity)
    write_identity(files, identity)
    if marker is not None:  # It contains the inode number of the file that was just replaced.
        renewed = msgspec.structs.replace(marker, identity_inode=files.inode(IDENTITY_FILE))
        files.replace(CLEAN_STOP_FILE, _encode_file(renewed))


def write_clean_stop(
    files: FileSystem,
    identity: Identity,
    position: int,
    next_stamp: int,
    last_clock: int,
    readers: Readers | None = None,
) -> None:
    """Write the clean-stop marker. This must not be called after a failed sync."""
    marker = CleanStop(
        FORMAT,
        identity.store,
        identity.start_count,
        files.inode(""),
        files.inode(IDENTITY_FILE),
        position,
        next_stamp,
        last_clock,
        readers,
    )
    files.replace(CLEAN_STOP_FILE, _encode_file(marker))


def write_checkpoint(files: FileSystem, identity: Identity, position: int, content: bytes) -> None:
    """Save in-memory state (``content``) at a clean shutdown, for use by the next start."""
    head = _checkpoint_header.pack(MAGIC, identity.store_id, identity.start_count, position)
    body = head + content
    files.replace(CHECKPOINT_FILE, body + crc32(body).to_bytes(4, "little"))


def take_checkpoint(files: FileSystem, marker: CleanStop | None) -> bytes:
    """Read and remove the file with the state that was saved at the last clean shutdown.

    Returns ``b""`` unless the file belongs to the shutdown that ``marker`` describes.
    """
    if CHECKPOINT_FILE not in files.names():
        return b""
    data = files.read(CHECKPOINT_FILE)
    files.remove(CHECKPOINT_FILE)
    if marker is None or len(data) < _checkpoint_header.size + 4:
        return b""
    if crc32(data[:-4]).to_bytes(4, "little") != data[-4:]:
        return b""
    bound_to = (MAGIC, bytes.fromhex(marker.store), marker.start_count, marker.position)
    return (
        data[_checkpoint_header.size : -4]
        if _checkpoint_header.unpack_from(data) == bound_to
        else b""
    )
