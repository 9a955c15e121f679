"""Lets one-time backups notice a loss of data, by the rule of ``continuous/disk_watch.py``.

Each backup compares the nodes' disks with those that the previous backup saw. As with a continuous
backup, the last state before a loss is kept until the operator accepts the loss.
"""

from datetime import datetime
from typing import Final

import msgspec

from kvorum.backup.continuous.log_file import Disk
from kvorum.backup.continuous.losses import FOLDER
from kvorum.backup.continuous.periods import local_text
from kvorum.backup.formats.data_file import BackupDamaged
from kvorum.backup.formats.index_file import compress_with_checksum, read_checked
from kvorum.backup.formats.manifest import readable_manifests
from kvorum.backup.repository import backups_in
from kvorum.backup.stores.location import BackupPath, store_of
from kvorum.backup.stores.store import Store
from kvorum.base.quantities import plural

FILE: Final = "kvorum-backup.disks"


class LossBeforeBackup(msgspec.Struct):
    """A loss of data that a one-time backup has noticed."""

    name: str  # The name of that backup.
    time: datetime
    nodes: tuple[str, ...]  # Empty if the earlier disks are unknown, so that a loss is possible.

    @property
    def description(self) -> str:
        finding = f"{FILE} was unreadable, and could not rule out a loss"
        if nodes := self.nodes:
            finding = f"the data of {plural('node', len(nodes))} {', '.join(nodes)} was lost"
        return (
            f"at {local_text(self.time)}, a backup found that {finding}, so it and later backups "
            "may lack earlier writes"
        )

    def accept(self, store: Store) -> None:
        store.replace(f"{FOLDER}/{self.name}", self.description.encode() + b"\n")

    def last_backup_before(self, location: BackupPath) -> BackupPath | None:
        """Return the last complete backup before the loss, or else the last incomplete one."""
        earlier = [path for path in reversed(backups_in(location)) if path.stem < self.name]
        complete = (path for path, manifest in readable_manifests(earlier) if manifest.is_complete)
        return next(complete, earlier[0] if earlier else None)


class DiskHistory(msgspec.Struct):
    """The contents of the file."""

    disks: dict[int, Disk] = {}
    losses: list[LossBeforeBackup] = []
    format: int = 1

    def save(self, store: Store) -> None:
        store.replace(FILE, compress_with_checksum(msgspec.msgpack.encode(self)))


def read_disk_history(location: BackupPath, name: str, now: datetime) -> DiskHistory:
    """Read the file for the new backup ``name``. Damage counts as a loss before that backup."""
    try:
        return _read(location)
    except (BackupDamaged, PermissionError):
        return DiskHistory(losses=[LossBeforeBackup(name, now, ())])


def _read(location: BackupPath) -> DiskHistory:
    if not (location / FILE).is_file():
        return DiskHistory()
    return msgspec.msgpack.decode(read_checked(location / FILE), type=DiskHistory)


def open_backup_losses(location: BackupPath) -> list[LossBeforeBackup]:
    """Return the losses that have not been accepted, oldest first."""
    try:
        losses = _read(location).losses
    except (BackupDamaged, PermissionError):
        newest = readable_manifests(backups_in(location)[-1:])
        losses = [LossBeforeBackup(path.stem, manifest.ended, ()) for path, manifest in newest]
    accepted = {file.name for file in store_of(location).list(FOLDER)} if losses else set()
    return [loss for loss in losses if loss.name not in accepted]
