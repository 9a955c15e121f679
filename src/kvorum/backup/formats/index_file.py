"""The index of a backup, which maps each leaf to the location of its snapshot.

    TIME.index    the full index, as written when the backup was created
    older/TIME    the index of a **thinned** backup: only its differences from a base
    older/BASE    a full index that several backups share

Hourly backups share nearly all their leaf snapshots, so full indexes would soon take more space
than the changed data. ``pruning/thinning.py`` therefore replaces them by deltas. Earlier releases
used the next backup's delta as the base, so a reader follows the chain until it reaches a full
index.
"""

import zlib
from collections.abc import Iterable, Iterator
from typing import Final

import msgspec
from xxhash import xxh3_128_digest, xxh3_128_hexdigest

from kvorum.backup.formats.data_file import BackupDamaged, LeafSnapshot
from kvorum.backup.formats.leaf_index import ENTRY, LeafIndex
from kvorum.backup.formats.manifest import Manifest
from kvorum.backup.stores.location import BackupPath

OLDER: Final = "older"
CHECKSUM_BYTES: Final = 16


class LeafLocations:
    """Where the records of each Merkle tree leaf are stored: a data file and a position."""

    def __init__(self) -> None:
        self.files: list[str] = []  # Indexed by the file numbers in ``contents``.
        self.contents = LeafIndex()
        self._numbers: dict[str, int] = {}

    def add(self, snapshot: LeafSnapshot, files: list[str]) -> None:
        """Add a snapshot whose file number refers to ``files``."""
        name = files[snapshot.file]
        number = self._numbers.setdefault(name, len(self.files))
        if number == len(self.files):
            self.files.append(name)
        self.contents.add(snapshot if number == snapshot.file else snapshot._replace(file=number))

    def identity(self, snapshot: LeafSnapshot) -> tuple[str, int, int]:
        """Identify the stored bytes, even after ``TIME.data`` has become ``TIME.old``."""
        return self.files[snapshot.file].rpartition(".")[0], snapshot.offset, snapshot.hash


class IndexDelta(msgspec.Struct, array_like=True):
    """The difference between the index of a backup and its base.

    Each delta is a compressed and checksummed file in the subfolder ``older``.
    """

    # The name of the base in ``older``. This file stores only the differences from that index.
    # The name is empty if this file is a full index.
    next: str
    files: list[str]  # Names of the data files, indexed by the file numbers in ``changed``.
    changed: bytes  # Index entries for the leaves that are absent or different in the base.
    gone: list[int]  # The Merkle tree leaves that the base has and this backup does not.

    def snapshot_ids(self) -> set[tuple[int, int]]:
        """Return the (leaf, hash) pairs of the snapshots that the base does not contain."""
        return {(entry[0], entry[-1]) for entry in ENTRY.iter_unpack(self.changed)}


def pack_index(snapshots: Iterable[LeafSnapshot]) -> bytes:
    packed = bytearray()
    for snapshot in snapshots:
        packed += ENTRY.pack(*snapshot)
    return bytes(packed)


def unpack_index(entries: bytes) -> Iterator[LeafSnapshot]:
    return map(LeafSnapshot._make, ENTRY.iter_unpack(entries))


def _locations(deltas: list[IndexDelta]) -> LeafLocations:
    """Combine deltas, each of which overrides those after it."""
    locations = LeafLocations()
    gone: set[int] = set()
    for delta in deltas:
        for snapshot in unpack_index(delta.changed):
            if snapshot.leaf not in gone and not locations.contents.has(snapshot.leaf):
                locations.add(snapshot, delta.files)
        gone.update(delta.gone)
    return locations


def read_locations(path: BackupPath, manifest: Manifest) -> LeafLocations:
    """Return the locations of all leaf snapshots of a backup. Raises ``BackupDamaged``."""
    delta = path.parent / OLDER / path.stem
    # Either file will do, whatever the manifest's format. The backup may have been thinned since
    # the manifest was read, and an interrupted copy of the folder may have only one of the files.
    if manifest.index:
        index = path.with_suffix(".index")
        try:
            entries = index.read_bytes()
        except FileNotFoundError:
            if not delta.is_file():
                raise BackupDamaged(f"{index}: missing") from None
        else:
            if xxh3_128_hexdigest(entries) != manifest.index:
                raise BackupDamaged(f"{index}: damaged")
            return _locations([IndexDelta("", manifest.files, entries, [])])
    return resolve_delta(delta)


def resolve_delta(path: BackupPath) -> LeafLocations:
    """Return the full index that a file in ``older`` stands for. Raises ``BackupDamaged``."""
    deltas = [read_delta(path)]
    while deltas[-1].next:
        deltas.append(read_delta(path.with_name(deltas[-1].next)))
    return _locations(deltas)


def read_delta(path: BackupPath) -> IndexDelta:
    """Read an index delta from the subfolder ``older``. Raises ``BackupDamaged``."""
    return msgspec.msgpack.decode(read_checked(path), type=IndexDelta)


def read_checked(path: BackupPath) -> bytes:
    """Read a file that was encoded by ``compress_with_checksum``. Raises ``BackupDamaged``."""
    try:
        data = path.read_bytes()
    except FileNotFoundError:
        raise BackupDamaged(f"{path}: missing") from None
    if data[:CHECKSUM_BYTES] != xxh3_128_digest(data[CHECKSUM_BYTES:]):
        raise BackupDamaged(f"{path}: damaged")
    return zlib.decompress(data[CHECKSUM_BYTES:])


def compress_with_checksum(data: bytes) -> bytes:
    """Compress data and prefix it with a checksum."""
    packed = zlib.compress(data)
    return xxh3_128_digest(packed) + packed


def pack_delta(locations: LeafLocations, base: LeafLocations, name: str) -> bytes:
    """Encode how a backup's index differs from the base called ``name``."""
    changed = LeafLocations()
    for snapshot in locations.contents:
        shared = base.contents.get(snapshot.leaf)
        if shared is None or base.identity(shared) != locations.identity(snapshot):
            changed.add(snapshot, locations.files)
    gone = [each.leaf for each in base.contents if not locations.contents.has(each.leaf)]
    delta = IndexDelta(name, changed.files, bytes(changed.contents.packed), gone)
    return compress_with_checksum(msgspec.msgpack.encode(delta))
