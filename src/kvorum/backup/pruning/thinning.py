"""Replaces the full indexes of older backups by deltas (``formats/index_file.py``).

Other tools copy a backup folder file by file, in any order, and can be interrupted. A backup in
such a copy must stay readable, so a file in ``older`` is written once, and refers only to a base
that already exists. The newest backup gets its delta at once, but keeps its full index until the
next backup.
"""

from typing import Final

from msgspec.structs import replace

from kvorum.backup.creation.leaf_aliases import SnapshotId
from kvorum.backup.formats.data_file import BackupDamaged
from kvorum.backup.formats.index_file import (
    OLDER,
    LeafLocations,
    pack_delta,
    read_delta,
    read_locations,
    resolve_delta,
)
from kvorum.backup.formats.manifest import AFTER_THINNING, Manifest, pack_manifest
from kvorum.backup.repository import BackupRepository
from kvorum.backup.stores.location import BackupPath, delete, own_files, size_of

# A base is named after the first backup that uses it, with this as the first digit of the year.
# Its name therefore differs from that of every backup.
BASE_PREFIX: Final = "9"


def thin(
    repository: BackupRepository, path: BackupPath, manifest: Manifest, is_newest: bool
) -> None:
    """Give a backup its delta, and remove its full index unless it is the newest backup."""
    if manifest.format not in AFTER_THINNING:
        return
    delta = repository.path / OLDER / path.stem
    if _read_intact(delta) is None:
        _write_delta(repository, delta, read_locations(path, manifest))
    if not is_newest:
        # The new format number records that the backup has only a delta.
        repository.write(
            path, pack_manifest(replace(manifest, format=AFTER_THINNING[manifest.format]))
        )
        delete(path.with_suffix(".index"))


def _read_intact(path: BackupPath) -> LeafLocations | None:
    try:
        return resolve_delta(path)
    except BackupDamaged:
        return None


def _write_delta(repository: BackupRepository, path: BackupPath, locations: LeafLocations) -> None:
    """Use the newest base, until its deltas together would be larger than a new base."""
    files = own_files(path.parent, "")
    if files and _is_base(base := files[-1]) and (shared := _read_intact(base)) is not None:
        packed = pack_delta(locations, shared, base.name)
        used = sum(size_of(file) for file in files[:-1] if _base_for(file).name >= base.name)
        if used + len(packed) <= size_of(base):
            repository.write(path, packed)
            return
    base = _base_for(path)
    repository.write(base, pack_delta(locations, LeafLocations(), ""))
    repository.write(path, pack_delta(locations, locations, base.name))


def _base_for(delta: BackupPath) -> BackupPath:
    return delta.with_name(BASE_PREFIX + delta.name[1:])


def _is_base(path: BackupPath) -> bool:
    return path.name.startswith(BASE_PREFIX)


def remove_unused_indexes(folder: BackupPath, oldest_kept: str) -> None:
    """Remove the deltas of expired backups, and the bases that no other delta refers to."""
    files = own_files(folder / OLDER, "")
    kept = [path for path in files if path.name >= oldest_kept and not _is_base(path)]
    used = {path.name for path in kept} | {read_delta(path).next for path in kept}
    for path in files:
        if path.name not in used:
            delete(path)


def snapshots_in_use(folder: BackupPath, candidates: set[SnapshotId]) -> set[SnapshotId]:
    """Return the candidates that any delta needs, either itself or through its base."""
    used: set[SnapshotId] = set()
    replaced: dict[str, set[int]] = {}  # For each base, the leaves that all its deltas replace.
    for path in own_files(folder / OLDER, ""):  # The bases sort last.
        delta = read_delta(path)
        snapshots = delta.snapshot_ids()
        ignored = replaced.get(path.name, ())
        used.update(each for each in snapshots & candidates if each[0] not in ignored)
        if delta.next.startswith(BASE_PREFIX):
            leaves = {leaf for leaf, _ in snapshots} | {*delta.gone}
            replaced[delta.next] = replaced.get(delta.next, leaves) & leaves
    return used
