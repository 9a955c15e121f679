"""Checks that a complete backup has every write that was acknowledged before the backup began.

A write is exempt if faults have destroyed all of its acknowledged copies. While nodes may be
unreachable, it is also exempt if it has fewer copies than the write quorum of its table, because it
asked for a lower quorum or has lost a copy. No backup can know that such a write exists.
"""

from typing import TYPE_CHECKING, NamedTuple

from kvorum.backup.formats.data_file import BackupRow
from kvorum.backup.formats.manifest import Manifest
from kvorum.model.key_hashing import table_id_of
from kvorum.model.records.merge import values_by_dot
from kvorum.model.records.record import Value, order_of
from kvorum.simulator.checks.key_history import KeyHistory, Write
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.workloads.atomic_table import TABLE
from kvorum.simulator.workloads.collections import Addition

if TYPE_CHECKING:
    from kvorum.simulator.simulation import World


class FinishedBackup(NamedTuple):
    """A backup, as it was read back from its folder."""

    began_at: int
    manifest: Manifest
    # The records that a restore writes, by engine key. Records of unlisted tables are left out.
    rows: dict[bytes, BackupRow]


def check_complete_backup(world: "World", backup: FinishedBackup, is_healed: bool) -> None:
    """Check a backup that has just ended. ``is_healed`` says that all nodes were available."""
    for key, history in world.history.keys.items():
        if history.versions[0].write.table.name in world.checks.drop_begun:
            continue
        record = backup.rows[key].record if key in backup.rows else b""
        for write in history.acked:
            if write.acked_at < backup.began_at:
                world.count("writes checked in backups")
                if not _contains(history, record, write, backup.began_at):
                    revived = history.brought_back
                    is_explained = _contains(history, record, write, backup.began_at, revived)
                    world.fail_unless(
                        _lost_table(world, backup, key, write.table.name)
                        or (world.data_loss.of_deletes(history, revived) if is_explained else None)
                        or world.data_loss.of_quorum(write, 1 if is_healed else write.table.w),
                        write.name,
                        f"backup: a complete backup lacks {write.text}",
                    )
    check_atomic_writes(world, backup)
    names = {table["name"] for table in backup.manifest.tables}
    for addition in earlier_additions(world, backup):
        if addition.table not in names and is_missing_wrongly(world, addition):
            world.fail(f"backup: a complete backup lacks the table {addition.table}")


def check_atomic_writes(world: "World", backup: FinishedBackup) -> None:
    """Check the atomic table, which can be complete in an otherwise incomplete backup."""
    if (atomic := world.atomic) is not None:
        for commit in atomic.acknowledged:
            if commit.acked_at < backup.began_at:
                world.count("atomic writes checked in backups")
                row = backup.rows.get(commit.key)
                index = order_of(row.record)[0] if row else atomic.reaped.get(commit.key, -1)
                if index < commit.index:
                    world.fail_unless(
                        _lost_table(world, backup, commit.key, TABLE)
                        or world.data_loss.of_atomic_key(commit.key),
                        atomic.name_of(commit.key),
                        f"backup: a complete backup lacks the atomic write {commit.text}",
                    )


def _lost_table(world: "World", backup: FinishedBackup, key: bytes, name: str) -> Exemption | None:
    is_listed = any(table["id"] == table_id_of(key).hex() for table in backup.manifest.tables)
    return None if is_listed else world.data_loss.of_table(name)


def is_missing_wrongly(world: "World", write: Addition) -> bool:
    """Return whether a backup should have had a write to a set, map or counter that it lacks."""
    loss = world.data_loss
    exemption = (
        loss.of_any_copy(lambda key: key == write.key, write.table_created_at) or loss.of_failover()
    )
    return not world.exemptions.use(exemption, write.table)


def earlier_additions(world: "World", backup: FinishedBackup) -> list[Addition]:
    """Return the writes to sets, maps and counters that were acknowledged before a backup."""
    writes = world.collections.acknowledged if world.collections else []
    return [write for write in writes if write.acked_at < backup.began_at]


def _contains(
    history: KeyHistory, record: bytes, write: Write, began_at: int, ignored: int = 0
) -> bool:
    """Return whether a record has seen a write, or the write's tombstone has been removed."""
    seen = history.mask_of_record(record) if record else 0
    if any(seen & version.bit for version in write.versions):
        return True
    # A delete may be missing only if the values that it has deleted are missing too.
    values = values_by_dot(record) if record else {}
    live = sum(
        version.bit
        for version in history.versions
        if version.dot in values and not Value(values[version.dot]).tombstone
    )
    live &= ~ignored
    reaped = history.reaped_since(began_at)
    return any(reaped & version.bit and not live & version.past for version in write.versions)
