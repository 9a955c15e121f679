"""The index of a backup: where the content of each leaf is.

    TIME.index    every content, for a backup as it was made
    older/TIME    the same for one that has been **thinned**: what differs from the next backup

Of hourly backups nearly all contents are the same, and whole indexes would soon take more space
than what has changed. So those of older backups are read from the newest one backwards, whose file
in ``older`` has every content. None of them needs an older one, or any other file of the next one.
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
    """A content, and the data file that has it by name; ``content.file`` says nothing."""

    file: str
    content: Content


Places = dict[int, Place]  # by leaf


class Difference(msgspec.Struct, array_like=True):
    """A file in ``older``, which is compressed and has a checksum."""

    next: str  # name of the backup from which this one differs; empty: here is every content
    files: list[str]  # by their number in ``changed``
    changed: bytes  # entries as in an index: what the next backup has not, or otherwise
    gone: list[int]  # leaves that only the next backup has

    def places(self) -> Places:
        return _places(self.changed, self.files)

    def names(self) -> set[tuple[int, int]]:
        """Return leaf and hash of what the next backup has not."""
        return {(entry[0], entry[-1]) for entry in _entry.iter_unpack(self.changed)}


def pack_index(contents: Iterable[Content]) -> bytes:
    return b"".join([_entry.pack(*content) for content in contents])


def unpack_index(entries: bytes) -> list[Content]:
    return [Content(*each) for each in _entry.iter_unpack(entries)]


def _places(entries: bytes, files: list[str]) -> Places:
    return {each.leaf: Place(files[each.file], each) for each in unpack_index(entries)}


def numbered(places: Iterable[Place]) -> tuple[list[str], list[Content]]:
    """Return the names of data files, and the contents with the numbers of these."""
    numbers: dict[str, int] = {}
    contents = [
        place.content._replace(file=numbers.setdefault(place.file, len(numbers)))
        for place in places
    ]
    return [*numbers], contents


def read_places(path: Path, manifest: Manifest) -> Places:
    """Return the contents of the backup with this manifest. Raises ``BackupDamaged``."""
    if manifest.format == FORMAT:
        index = path.with_suffix(".index")
        try:
            entries = index.read_bytes()
        except FileNotFoundError:
            if read_manifest(path).format == FORMAT:
                raise BackupDamaged(f"{index}: missing") from None
            # It has just been thinned.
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
    """Read a file that ``checked`` has packed. Raises ``BackupDamaged``."""
    try:
        data = path.read_bytes()
    except FileNotFoundError:
        raise BackupDamaged(f"{path}: missing") from None
    if data[:CHECKSUM_BYTES] != xxh3_128_digest(data[CHECKSUM_BYTES:]):
        raise BackupDamaged(f"{path}: damaged")
    return zlib.decompress(data[CHECKSUM_BYTES:])


def checked(data: bytes) -> bytes:
    """Return data compressed, behind a checksum."""
    packed = zlib.compress(data)
    return xxh3_128_digest(packed) + packed


def pack_difference(places: Places, following: Places, name: str) -> bytes:
    """Return the file in ``older`` of a backup before the one called ``name``."""
    hashes = {leaf: place.content.hash for leaf, place in following.items()}
    changed = [place for leaf, place in places.items() if place.content.hash != hashes.get(leaf)]
    files, contents = numbered(changed)
    gone = [leaf for leaf in following if leaf not in places]
    return checked(msgspec.msgpack.encode(Difference(name, files, pack_index(contents), gone)))
