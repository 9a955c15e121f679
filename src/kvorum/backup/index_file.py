"""The index of a backup, which maps each leaf to the location of its snapshot.

    TIME.index    the full index, as written when the backup was created
    older/TIME    the index of a **thinned** backup: only its differences from the next backup

Hourly backups share nearly all their leaf snapshots, so full indexes would soon take more space
than the changed data. Older backups therefore store reverse deltas. To read such an index, start
from the newest backup, whose file in ``older`` lists every leaf, and apply the deltas backward. A
backup never depends on the index of an older backup, and it needs no file of a later backup other
than the one in ``older``.
"""

import zlib
from collections.abc import Iterable
from pathlib import Path
from struct import Struct
from typing import Final, NamedTuple

import msgspec
from xxhash import xxh3_128_digest, xxh3_128_hexdigest

from kvorum.backup.data_file import BackupDamaged, LeafSnapshot
from kvorum.backup.manifest import FORMAT, Manifest, read_manifest

OLDER: Final = "older"
CHECKSUM_BYTES: Final = 16

_entry = Struct("<HHIQQQ")


class LeafLocation(NamedTuple):
    """Where the records of one Merkle tree leaf are stored: a data file and a position.

    The file is identified by its name, so the file number in the snapshot is unused.
    """

    file: str
    content: LeafSnapshot


# Maps the number of each Merkle tree leaf to the location of its records.
LeafLocations = dict[int, LeafLocation]


class IndexDelta(msgspec.Struct, array_like=True):
    """The difference between the index of a backup and the index of the next backup.

    Each delta is a compressed and checksummed file in the subfolder ``older``.
    """

    # The name of the next backup. This file stores only the differences from that backup's index.
    # The name is empty if this file is a full index.
    next: str
    files: list[str]  # Names of the data files, indexed by the file numbers in ``changed``.
    changed: bytes  # Index entries for the leaves that are absent or different in the next backup.
    gone: list[int]  # The Merkle tree leaves that the next backup has and this backup does not.

    def locations(self) -> LeafLocations:
        return _locations(self.changed, self.files)

    def snapshot_ids(self) -> set[tuple[int, int]]:
        """Return the (leaf, hash) pairs of the snapshots that the next backup does not contain."""
        return {(entry[0], entry[-1]) for entry in _entry.iter_unpack(self.changed)}


def pack_index(snapshots: Iterable[LeafSnapshot]) -> bytes:
    return b"".join([_entry.pack(*snapshot) for snapshot in snapshots])


def unpack_index(entries: bytes) -> list[LeafSnapshot]:
    return [LeafSnapshot(*fields) for fields in _entry.iter_unpack(entries)]


def _locations(entries: bytes, files: list[str]) -> LeafLocations:
    return {
        snapshot.leaf: LeafLocation(files[snapshot.file], snapshot)
        for snapshot in unpack_index(entries)
    }


def number_files(locations: Iterable[LeafLocation]) -> tuple[list[str], list[LeafSnapshot]]:
    """Number the data files; return their names, and the snapshots with those file numbers."""
    numbers: dict[str, int] = {}
    snapshots = [
        location.content._replace(file=numbers.setdefault(location.file, len(numbers)))
        for location in locations
    ]
    return [*numbers], snapshots


def read_locations(path: Path, manifest: Manifest) -> LeafLocations:
    """Return the locations of all leaf snapshots of a backup. Raises ``BackupDamaged``."""
    if manifest.format == FORMAT:
        index = path.with_suffix(".index")
        try:
            entries = index.read_bytes()
        except FileNotFoundError:
            if read_manifest(path).format == FORMAT:
                raise BackupDamaged(f"{index}: missing") from None
            # The index file no longer exists. After the manifest was read, a cleanup replaced the
            # file with a delta (its differences from the next backup's index), so read the deltas
            # instead.
        else:
            if xxh3_128_hexdigest(entries) != manifest.index:
                raise BackupDamaged(f"{index}: damaged")
            return _locations(entries, manifest.files)
    deltas = [read_delta(path.parent / OLDER / path.stem)]
    while deltas[-1].next:
        deltas.append(read_delta(path.parent / OLDER / deltas[-1].next))
    locations: LeafLocations = {}
    for delta in reversed(deltas):
        for leaf in delta.gone:
            locations.pop(leaf, None)
        locations |= delta.locations()
    return locations


def read_delta(path: Path) -> IndexDelta:
    """Read an index delta from the subfolder ``older``. Raises ``BackupDamaged``."""
    return msgspec.msgpack.decode(read_checked(path), type=IndexDelta)


def read_checked(path: Path) -> bytes:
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


def pack_delta(locations: LeafLocations, following: LeafLocations, name: str) -> bytes:
    """Encode how a backup's index differs from that of the next backup, called ``name``."""
    hashes = {leaf: location.content.hash for leaf, location in following.items()}
    changed = [
        location
        for leaf, location in locations.items()
        if location.content.hash != hashes.get(leaf)
    ]
    files, snapshots = number_files(changed)
    gone = [leaf for leaf in following if leaf not in locations]
    return compress_with_checksum(
        msgspec.msgpack.encode(IndexDelta(name, files, pack_index(snapshots), gone))
    )
