"""Removes expired backups, and frees the disk space that only they needed.

The steps are ordered so that every listed backup remains restorable at all times, even after a
crash:

1. Remove the manifests of the expired backups, oldest first.
2. Rename their data files to ``TIME.old``, where the remaining backups find the leaf snapshots
   that they need (``orphaned_data_files.py``). Remove their indexes.
3. Remove the orphaned files that no backup needs. If only part of a file is needed, copy that
   part into a new file first. If there are many files, merge the smallest ones.
4. Replace the indexes of all backups but the newest by deltas (``index_file.py``).

If a call is interrupted, the next call finishes its work. The caller must hold the folder's lock
(``BackupRepository``).
"""

from contextlib import closing
from datetime import datetime, timedelta
from itertools import pairwise
from pathlib import Path
from typing import BinaryIO, Final, NamedTuple

import msgspec

from kvorum.backup.data_file import BackupDamaged, Content, DataFile
from kvorum.backup.files import make_subfolder, own_files
from kvorum.backup.index_file import (
    OLDER,
    Places,
    checked,
    pack_difference,
    pack_index,
    read_difference,
    read_places,
)
from kvorum.backup.locks import Locked, try_lock
from kvorum.backup.manifest import FORMAT, FORMAT_THINNED, Manifest, pack_manifest, read_manifest
from kvorum.backup.orphaned_data_files import PLACES, SUFFIX, OldFiles
from kvorum.backup.repository import Target, backups_in
from kvorum.operating_system import IS_POSIX

OLD_FILES_MAX: Final = 32
# An orphaned file is compacted if less than this fraction of it is still needed.
LEAST_NEEDED: Final = 0.75


class _Found(NamedTuple):
    path: Path
    manifest: Manifest


def remove_older(target: Target, keep: timedelta) -> int:
    """Remove the backups that ended more than ``keep`` ago; return how many were removed.

    The newest complete backup always stays, and so do all later ones. Raises ``BackupDamaged`` or
    ``OSError`` if a backup cannot be read, because it is then unknown which files it needs.
    """
    found = [_Found(path, read_manifest(path)) for path in backups_in(target.path)]
    if not found:
        return 0
    removed = 0
    for path in _expired(found, target.now(), keep):
        if not _remove_unless_read(path):
            break
        removed += 1
    target.sync()
    kept = found[removed:]
    _rename_data(target, kept)
    _clear(target.path, kept)
    with closing(OldFiles(target.path)) as old:
        old.look()
        _free(target, old, _needed(old, target.path, kept))
        _list(target, old)
    _thin(target, kept)
    return removed


def _expired(found: list[_Found], now: datetime, keep: timedelta) -> list[Path]:
    """Return the oldest backups, up to the first one that must be kept.

    Names give the order in which backups were made, regardless of the clock. A backup that is dated
    in the future was made with a wrong clock, and counts as being as old as its successor.
    """
    ages: list[timedelta] = []
    age = timedelta()
    for one in reversed(found):
        if one.manifest.ended <= now:
            age = now - one.manifest.ended
        ages.append(age)
    ages.reverse()
    complete = [number for number, one in enumerate(found) if one.manifest.is_complete]
    expired: list[Path] = []
    for number in range(complete[-1] if complete else 0):
        if ages[number] < keep:
            break
        expired.append(found[number].path)
    return expired


def _remove_unless_read(manifest: Path) -> bool:
    """Remove a manifest and return True, unless a restore or a check is reading its backup."""
    file: BinaryIO
    try:
        file = manifest.open("r+b")  # NFS needs write access for an exclusive lock.
    except PermissionError:
        file = manifest.open("rb")
    with file:
        if try_lock(file) is Locked.BY_ANOTHER:
            return False
        if not IS_POSIX:
            file.close()  # Windows cannot remove an open file.
        manifest.unlink()
    return True


def _rename_data(target: Target, kept: list[_Found]) -> None:
    """Rename the data files of removed backups to ``TIME.old``.

    A data file that is newer than all kept backups belongs to an unfinished backup, and is left
    alone.
    """
    names = {path.stem for path, _ in kept}
    for data in own_files(target.path, ".data"):
        if data.stem not in names and data.stem < kept[-1].path.stem:
            data.rename(data.with_suffix(SUFFIX))
    target.sync()


def _thin(target: Target, kept: list[_Found]) -> None:
    """Replace the index of each backup but the newest by a delta against the next backup."""
    older = target.path / OLDER
    newest = kept[-1]
    following: Places | None = read_places(*newest)
    target.write(older / newest.path.stem, pack_difference(following or {}, {}, ""))
    for (path, manifest), after in reversed([*pairwise(kept)]):
        if manifest.format != FORMAT:
            following = None
            continue
        if following is None:
            following = read_places(*after)
        places = read_places(path, manifest)
        target.write(older / path.stem, pack_difference(places, following, after.path.stem))
        thinned = msgspec.structs.replace(manifest, format=FORMAT_THINNED, files=[], index="")
        target.write(path, pack_manifest(thinned))
        path.with_suffix(".index").unlink()
        following = places


def _clear(folder: Path, kept: list[_Found]) -> None:
    """Remove the temporary files of interrupted runs, and the indexes of removed backups."""
    older = folder / OLDER
    make_subfolder(older)
    whole = {path.stem for path, manifest in kept if manifest.format == FORMAT}
    for suffix in (".json", ".index", SUFFIX, PLACES):
        for path in own_files(folder, f"{suffix}.part"):
            path.unlink()
    for path in own_files(older, ".part"):
        path.unlink()
    for path in own_files(folder, ".index"):
        if path.stem not in whole:
            path.unlink()
    for path in own_files(older, ""):
        if path.name < kept[0].path.stem:
            path.unlink()
    for path in own_files(folder, PLACES):
        if not path.with_suffix(SUFFIX).exists():
            path.unlink()


def _needed(old: OldFiles, folder: Path, kept: list[_Found]) -> list[list[Content]]:
    """Return, for each orphaned file, the leaf snapshots that the kept backups still need."""
    names: set[tuple[int, int]] = set()
    for path in own_files(folder / OLDER, ""):
        names |= old.contents.keys() & read_difference(path).names()
    for path, manifest in kept:
        if manifest.format == FORMAT:
            places = read_places(path, manifest).values()
            names |= old.contents.keys() & {(each[1].leaf, each[1].hash) for each in places}
    needed: list[list[Content]] = [[] for _ in old.paths]
    for name, content in old.contents.items():
        if name in names:
            needed[content.file].append(content)
    return needed


def _free(target: Target, old: OldFiles, needed: list[list[Content]]) -> None:
    """Remove sparsely used orphaned files, after copying their needed snapshots to a new file."""
    go: list[int] = []
    stay: list[tuple[int, int]] = []
    for number, path in enumerate(old.paths):
        size = path.stat().st_size
        if sum(each.size for each in needed[number]) < LEAST_NEEDED * size:
            go.append(number)
        else:
            stay.append((size, number))
    if len(stay) > OLD_FILES_MAX:
        go += [number for _, number in sorted(stay)[: -OLD_FILES_MAX // 2]]
    for number in go:
        if not needed[number]:
            old.paths[number].unlink()
    if some := [number for number in go if needed[number]]:
        for number in _copy(target, old, some, needed):
            old.paths[number].unlink()


def _list(target: Target, old: OldFiles) -> None:
    """Write the missing indexes of orphaned files, so that readers need not scan the files."""
    for number, file in enumerate(old.paths):
        path = file.with_suffix(PLACES)
        if file.exists() and not path.exists():
            contents = [each for each in old.contents.values() if each.file == number]
            target.write(path, checked(pack_index(contents)))


def _copy(
    target: Target, old: OldFiles, numbers: list[int], needed: list[list[Content]]
) -> list[int]:
    """Copy the needed snapshots of orphaned files to a new file; return the fully copied files."""
    path = target.path / f"{target.new_name()}{SUFFIX}"
    part = path.with_name(f"{path.name}.part")
    # Files with a corrupt snapshot are kept, because no other file contains that data.
    damaged: set[int] = set()
    with closing(DataFile(part, 0, writes=True)) as new:
        for number in numbers:
            for content in needed[number]:
                try:
                    new.copy(content, old.file(number))
                except BackupDamaged:
                    damaged.add(number)
        new.sync()
    if new.size:
        part.rename(path)
        target.sync()
    else:
        part.unlink()
    return [number for number in numbers if number not in damaged]
