"""Keeps damaged data from replacing intact backups, and from being reused by later ones.

A backup verifies the data that it reuses, and copies damaged leaves from the cluster again. It
reads all data of a small backup. Of a large one, it reads the leaves whose turn has come since the
previous backup. The turns follow from the time alone, so no progress has to be stored.

Pruning, ``kvorum backup verify`` and the backup service also read data, and leave a file in the
location if they find damage. The next backup then verifies all data that it reuses.
"""

import errno
from collections.abc import Iterable, Iterator
from contextlib import closing
from datetime import datetime, timedelta
from typing import Final, NamedTuple

from kvorum.backup.formats.data_file import BackupDamaged, LeafSnapshot
from kvorum.backup.formats.index_file import LeafLocations, read_locations
from kvorum.backup.formats.leaf_index import LeafIndex
from kvorum.backup.formats.manifest import read_manifest
from kvorum.backup.repository import Backup, check_backup
from kvorum.backup.stores.files import UnlessFull, describe_error
from kvorum.backup.stores.location import BackupPath, store_of
from kvorum.backup.stores.store import BucketUnavailable
from kvorum.model.merkle import LEAVES

REPAIR_REQUEST: Final = "kvorum-backup.damaged"
SMALL_BACKUP_BYTES: Final = 64 << 20  # Up to this size, all data is verified every time.
# Each leaf has one turn in this time. With half a week, a leaf is verified at least once a week
# however the backups are spaced, provided that there is one every week.
VERIFICATION_CYCLE: Final = timedelta(days=3.5)


class Turns(NamedTuple):
    """The consecutive leaves that are due for verification. The range wraps around."""

    first: int
    length: int

    def include(self, leaf: int) -> bool:
        return (leaf - self.first) % LEAVES < self.length


ALL_TURNS: Final = Turns(0, LEAVES)


def turns_between(since: datetime, now: datetime, size: int) -> Turns:
    """Return the leaves to verify in a backup of ``size`` bytes that was last checked ``since``."""
    turn_seconds = VERIFICATION_CYCLE.total_seconds() / LEAVES
    first, last = (int(time.timestamp() / turn_seconds) for time in (since, now))
    # If the clock was set back, the time since the last check is unknown.
    is_all = size <= SMALL_BACKUP_BYTES or now < since
    return ALL_TURNS if is_all else Turns(first, last - first + 1)


def request_repair(location: BackupPath) -> None:
    store_of(location).replace(REPAIR_REQUEST, b"The next backup verifies the data it reuses.\n")


def damaged_leaves(backup: Backup, snapshots: Iterable[LeafSnapshot]) -> Iterator[tuple[int, str]]:
    """Read some snapshots of a backup, and yield the leaf and the problem of each damaged one."""
    for snapshot in sorted(snapshots, key=lambda each: (each.file, each.offset)):
        try:
            problems = check_backup(backup, snapshots=[snapshot]).problems
        except OSError as error:
            # An outage of a bucket has this number too, but says nothing about the data.
            if error.errno != errno.EIO or isinstance(error, BucketUnavailable):
                raise
            problems = [describe_error(error, backup.path.with_name(backup.files[snapshot.file]))]
        if problems:
            yield snapshot.leaf, problems[0]


def verified_snapshots(
    backup: Backup, now: datetime, needs_repair: bool
) -> tuple[LeafIndex, list[str]]:
    """Return the snapshots that a new backup may reuse, and the problem of each damaged one."""
    reusable = backup.reusable_snapshots()
    manifest = backup.manifest
    turns = ALL_TURNS if needs_repair else turns_between(manifest.began, now, manifest.bytes)
    damaged = dict(damaged_leaves(backup, (each for each in reusable if turns.include(each.leaf))))
    if not damaged:
        return reusable, []
    # A failing disk rarely damages only one block, so the remaining data is read too.
    damaged.update(
        damaged_leaves(backup, (each for each in reusable if not turns.include(each.leaf)))
    )
    return LeafIndex(each for each in reusable if each.leaf not in damaged), [*damaged.values()]


def check_successors(oldest: BackupPath, successors: list[BackupPath]) -> None:
    """Raise ``BackupDamaged`` unless a remaining backup can replace the expired ones.

    Data that a successor shares with the ``oldest`` expired backup is not read, because keeping
    that backup would not help if the data is damaged. The cost thus follows the changed data.
    """
    try:
        expired = read_locations(oldest, read_manifest(oldest))
    except BackupDamaged:
        expired = LeafLocations()
    problem = ""
    for path in successors:
        if not (problem := _first_problem(path, expired)):
            return
        with UnlessFull():
            request_repair(path.parent)
    raise BackupDamaged(
        f"all later backups are damaged ({problem}). The next backup copies the damaged parts again"
    )


def _first_problem(path: BackupPath, expired: LeafLocations) -> str:
    with closing(Backup(path)) as backup:
        changed = [
            each
            for each in backup.contents
            if (old := expired.contents.get(each.leaf)) is None
            or expired.identity(old) != backup.locations.identity(each)
        ]
        return "".join(check_backup(backup, snapshots=changed).problems[:1])
