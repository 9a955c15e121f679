"""Keeps damaged data from replacing intact backups, and from being reused by later ones.

A backup normally reuses earlier data without reading it. Pruning and ``kvorum backup verify`` do
read data, and leave a file in the location if they find damage. The next backup then verifies all
data that it reuses, and copies the damaged leaves from the cluster again.
"""

from contextlib import closing
from typing import Final

from kvorum.backup.formats.data_file import BackupDamaged
from kvorum.backup.formats.index_file import LeafLocations, read_locations
from kvorum.backup.formats.leaf_index import LeafIndex
from kvorum.backup.formats.manifest import read_manifest
from kvorum.backup.repository import Backup, check_backup
from kvorum.backup.stores.files import UnlessFull
from kvorum.backup.stores.location import BackupPath, store_of

REPAIR_REQUEST: Final = "kvorum-backup.damaged"


def request_repair(location: BackupPath) -> None:
    store_of(location).replace(REPAIR_REQUEST, b"The next backup verifies the data it reuses.\n")


def intact_snapshots(backup: Backup, snapshots: LeafIndex) -> LeafIndex:
    """Read some snapshots of a backup, and return those without damage."""
    in_file_order = sorted(snapshots, key=lambda each: (each.file, each.offset))
    return LeafIndex(
        each for each in in_file_order if not check_backup(backup, snapshots=[each]).damaged
    )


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
