"""Backs up a simulated cluster with the real backup code, into a real temporary folder.

The backups of a run share the folder, so they are incremental. Some are killed, and the next backup
resumes their work. One more backup is made after all faults have been healed. Each complete backup
is checked (``checks/backup/backups.py``), and one of them is restored (``restore.py``).
"""

from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from kvorum.backup.creation.create import make_backup
from kvorum.backup.creation.survey import DRAIN_TIMEOUT_SECONDS
from kvorum.backup.pruning.retention import remove_older
from kvorum.backup.repository import Backup, BackupRepository
from kvorum.backup.restoring.state import BackupState
from kvorum.backup.stores.location import BackupPath
from kvorum.errors import TRANSIENT_ERRORS, CommandFailed
from kvorum.model.key_hashing import table_id_of
from kvorum.simulator.checks.availability.calls import Call
from kvorum.simulator.checks.availability.needs import Read
from kvorum.simulator.checks.backup.backups import (
    FinishedBackup,
    check_atomic_writes,
    check_complete_backup,
)
from kvorum.simulator.plans.plan import SECOND
from kvorum.simulator.runtime.blocking_client import BlockingClient, ClientKilled
from kvorum.simulator.simulation import World
from kvorum.simulator.workloads.atomic_table import TABLE
from kvorum.simulator.workloads.restore import check_restore

START: Final = datetime(2026, 1, 1, tzinfo=UTC)
KILLED_SHARE: Final = 0.1  # Share of the backups that are killed in their first second.
OVERTIME_US: Final = 8 * SECOND  # A backup is killed this long after the plan's duration.


class BackupWorkload:
    """Makes and checks the backups of one simulation. Its methods run the simulation's events."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._random = world.schedule.random_for("backups")
        self._folder = TemporaryDirectory(prefix="kvorum-simulated-backups-")
        self._complete: dict[BackupPath, FinishedBackup] = {}

    def run(self) -> None:
        """Make the planned backups, each at its time or when the previous one has ended."""
        schedule, plan, random = self._world.schedule, self._world.plan, self._random
        begin = schedule.now
        for at in plan.backups:
            schedule.run_until(begin + at)
            killed_at = begin + plan.duration + OVERTIME_US
            if random.random() < KILLED_SHARE:
                killed_at = schedule.now + random.randrange(SECOND)
            if schedule.now <= begin + plan.duration:
                self.back_up(killed_at, allow_incomplete=random.random() < 0.5)

    def check_final_state(self) -> None:
        """Check that the healed cluster can be backed up, and restore one complete backup."""
        world = self._world
        outcome = self.back_up(is_healed=True)
        if outcome != "complete":
            world.fail_unless(
                world.data_loss.of_backup() if outcome == "incomplete" else None,
                "",
                f"no backup: the backup of the healed cluster is {outcome}",
            )
        if self._complete:
            path = self._random.choice(list(self._complete))
            backup = self._complete[path]
            # Expire the earlier backups, so that the restore reads pruned and compacted files.
            keep = self._now() - backup.manifest.began + timedelta(microseconds=1)
            cluster = backup.manifest.cluster
            with closing(BackupRepository(path.parent, cluster, self._now)) as repository:
                remove_older(repository, keep)
            check_restore(world, lambda: BackupState(Backup(path)), backup)

    def back_up(
        self, killed_at: int | None = None, allow_incomplete: bool = False, is_healed: bool = False
    ) -> str:
        """Make one backup from any region, check it, and describe the outcome.

        Without ``killed_at``, the backup runs for as long as it advances.
        """
        world = self._world
        began_at = world.schedule.now
        io = world.add_client(True, region=self._random.choice(world.ring.topology.regions))
        if is_healed:
            # Connecting to another region can take most of the shortest timeout of a plan.
            world.schedule.run_until(world.schedule.now + SECOND)
        world.schedule.note(f"{io.name} begins a backup")
        progress = world.new_progress(int(DRAIN_TIMEOUT_SECONDS) * SECOND)
        call = Call(f"the backup of {io.name}", io, (Read(world.plan.n),))
        try:
            with BlockingClient(io, world.plan.client_timeout, killed_at or progress) as client:
                client.learn_topology()
                folder = Path(self._folder.name)
                path, manifest = make_backup(
                    client, folder, "", allow_incomplete, progress.reach, now=self._now
                )
        except (ClientKilled, CommandFailed, *TRANSIENT_ERRORS) as error:
            if not isinstance(error, ClientKilled):
                world.availability.on_end(call, error)
            world.count("backups unfinished")
            world.schedule.note(f"{io.name}: the backup is unfinished: {error!r}")
            return f"unfinished: {error!r}"
        outcome = "complete" if manifest.is_complete else "incomplete"
        world.count(f"backups {outcome}")
        world.schedule.note(f"{io.name}: the backup is {outcome}")
        if manifest.is_complete:
            backup = self._complete[path] = _read(path, began_at)
            check_complete_backup(world, backup, is_healed)
        elif manifest.for_table(TABLE).is_complete:
            world.count("backups complete only for atomic tables")
            check_atomic_writes(world, _read(path, began_at))
        return outcome

    def _now(self) -> datetime:
        return START + timedelta(microseconds=self._world.schedule.now)

    def close(self) -> None:
        self._folder.cleanup()


def _read(path: BackupPath, began_at: int) -> FinishedBackup:
    with closing(Backup(path)) as backup:
        listed = {table["id"] for table in backup.manifest.tables}
        rows = {
            row.engine_key: row
            for snapshot in backup.contents
            for row in backup.rows(snapshot)
            if table_id_of(row.engine_key).hex() in listed
        }
        return FinishedBackup(began_at, backup.manifest, rows)
