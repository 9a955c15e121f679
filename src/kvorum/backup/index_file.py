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

from kvorum.backup.data_file import BackupDamaged, Content
from kvorum.backup.manifest import FORMAT, Manifest, read_manifest

OLDER: Final = "older"
CHECKSUM_BYTES: Final = 16

_entry = Struct("<HHIQQQ")


class Place(NamedTuple):
    """A leaf snapshot and the name of its data file. The file number in the snapshot is unused."""

    file: str
    content: Content


Places = dict[int, Place]  # Keyed by leaf.


class Difference(msgspec.Struct, array_like=True):
    """The contents of a file in ``older``. It is stored compressed, with a checksum."""

    next: str  # Name of the backup to which this delta applies. Empty if the file lists every leaf.
    files: list[str]  # Names of the data files, indexed by the file numbers in ``changed``.
    changed: bytes  # Index entries for the leaves that are absent or different in the next backup.
    gone: list[int]  # Leaves that exist only in the next backup.

    def places(self) -> Places:
        return _places(self.changed, self.files)

    def names(self) -> set[tuple[int, int]]:
        """Return the (leaf, hash) pairs of the snapshots that the next backup does not contain."""
        return {(entry[0], entry[-1]) for entry in _entry.iter_unpack(self.changed)}


def pack_index(contents: Iterable[Content]) -> bytes:
    return b"".join([_entry.pack(*content) for content in contents])


def unpack_index(entries: bytes) -> list[Content]:
    return [Content(*each) for each in _entry.iter_unpack(entries)]


def _places(entries: bytes, files: list[str]) -> Places:
    return {each.leaf: Place(files[each.file], each) for each in unpack_index(entries)}


def numbered(places: Iterable[Place]) -> tuple[list[str], list[Content]]:
    """Number the data files; return their names, and the snapshots with those file numbers."""
    numbers: dict[str, int] = {}
    contents = [
        place.content._replace(file=numbers.setdefault(place.file, len(numbers)))
        for place in places
    ]
    return [*numbers], contents


def read_places(path: Path, manifest: Manifest) -> Places:
    """Return the locations of all leaf snapshots of a backup. Raises ``BackupDamaged``."""
    if manifest.format == FORMAT:
        index = path.with_suffix(".index")
        try:
            entries = index.read_bytes()
        except FileNotFoundError:
            if read_manifest(path).format == FORMAT:
                raise BackupDamaged(f"{index}: missing") from None
            # Otherwise the backup was thinned after its manifest was read, so use the deltas below.
        else:
            if xxh3_128_hexdigest(entries) != manifest.index:
                raise BackupDamaged(f"{index}: damaged")
            return _places(entries, manifest.files)
    differences = [read_difference(path.parent / OLDER / path.stem)]
    while differences[-1].next:
        differences.append(read_difference(path.parent / OLDER / differences[-1].next))
    places: Places = {}
    for difference in reversed(differences):
        for leaf in difference.gone:
            places.pop(leaf, None)
        places |= difference.places()
    return places


def read_difference(path: Path) -> Difference:
    """Read a file in ``older``. Raises ``BackupDamaged``."""
    return msgspec.msgpack.decode(read_checked(path), type=Difference)


def read_checked(path: Path) -> bytes:
    """Read a file that was encoded by ``compress_with_checksum``. Raises ``BackupDamaged``."""
    try:
        data = path.read_bytes()
    except FileNotFoundError:
        raise BackupDamaged(f"{path}: missing") from None
    if data[:CHECKSUM_BYTES] != xxh3_128_digest(data[CHECKSUM_BYTES:]):
        raise BackupDamaged(f"{path}: damaged")
    return zlib.decompress(data[CHECKSUM_BYTES:])


def checked(data: bytes) -> bytes:
    """Compress data and prefix it with a checksum."""
    packed = zlib.compress(data)
    return xxh3_128_digest(packed) + packed


def pack_difference(places: Places, following: Places, name: str) -> bytes:
    """Encode the delta between a backup and the following backup, which is called ``name``."""
    hashes = {leaf: place.content.hash for leaf, place in following.items()}
    changed = [place for leaf, place in places.items() if place.content.hash != hashes.get(leaf)]
    files, contents = numbered(changed)
    gone = [leaf for leaf in following if leaf not in places]
    return checked(msgspec.msgpack.encode(Difference(name, files, pack_index(contents), gone)))
