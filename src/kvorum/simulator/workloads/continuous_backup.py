"""Runs the real continuous backup service during the faults, and checks its restore points.

The service writes to a real temporary folder. It is killed and restarted at the planned times. Once
the faults are healed, it must make the cluster restorable again. All restore points are
then read with the real restore code, and checked by ``checks/backup/restore_points.py``. Some runs
end with a disaster, after which ``checks/backup/default_restore.py`` checks a restore without a
time.
"""

from collections.abc import Callable
from contextlib import closing
from datetime import datetime
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from kvorum.backup.continuous.follower import BACKLOG_TIMEOUT_US
from kvorum.backup.continuous.log_file import Batch
from kvorum.backup.continuous.periods import microseconds_of, time_of
from kvorum.backup.continuous.service import ContinuousBackup, Intervals
from kvorum.backup.continuous.timeline import NotRestorable, RestorePoint, Timeline
from kvorum.backup.formats.manifest import read_manifest
from kvorum.backup.repository import Backup
from kvorum.backup.restoring.newest_state import ChoiceRequired, newest_state
from kvorum.backup.restoring.state import BackupState
from kvorum.backup.stores.location import BackupPath
from kvorum.base.overrides import override
from kvorum.base.probes import probe
from kvorum.errors import TRANSIENT_ERRORS
from kvorum.features.backup.reader import BackupReader
from kvorum.model.dynamodb_names import public_names
from kvorum.model.key_hashing import engine_key, table_id_of
from kvorum.simulator.allowances import SETTLE_US
from kvorum.simulator.checks.availability.calls import Call
from kvorum.simulator.checks.backup.backups import FinishedBackup
from kvorum.simulator.checks.backup.default_restore import is_skipped_silently, omitted_writes
from kvorum.simulator.checks.backup.restore_points import (
    ITEM_TABLES,
    TABLES,
    Key,
    RestorePointChecker,
)
from kvorum.simulator.checks.replicas.convergence import record_at
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.faults.membership_changes import recover
from kvorum.simulator.plans.plan import SECOND, PlannedWork
from kvorum.simulator.progress import Progress
from kvorum.simulator.runtime.blocking_client import BlockingClient, ClientKilled
from kvorum.simulator.runtime.machine import EPOCH
from kvorum.simulator.simulation import World
from kvorum.simulator.workloads.numbered_writes import NumberedWrites
from kvorum.simulator.workloads.restore import check_restore

INTERVALS: Final = Intervals(
    poll_us=SECOND // 3, save_us=SECOND, base_us=7 * SECOND, recent_files=1
)
# Each poll takes a round trip or more to fetch, and the simulated service has no thread for its
# bases. With a distant region, it can only reduce a backlog at the real intervals.
DISTANT_INTERVALS: Final = Intervals(save_us=INTERVALS.save_us, recent_files=1)
IMPATIENT_SHARE: Final = 0.7  # Share of the services whose bases do not wait for missing nodes.
RESTORED_SHARE: Final = 0.25  # Share of the runs that also write one point into a second cluster.
DISASTER_SHARE: Final = 0.3
FIRST_DISASTER_KEY: Final = 1_000  # The writes before a disaster use keys of their own.


class _WatchedService(ContinuousBackup):
    """A service that reports how far it has fetched the nodes' records, and copied its base."""

    progress: Progress

    @override
    def _add_batch(self, batch: Batch) -> None:
        for member, cursor in self._follower.cursors.items():
            self.progress.reach("log", member, cursor.position)
        super()._add_batch(batch)

    @override
    def _poll_during_base(self, percent: int, records: int) -> None:
        self.progress.reach("base", percent, records)
        super()._poll_during_base(percent, records)


class ContinuousBackupWorkload:
    """The backup service of one simulation. Its methods run the simulation's events."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._random = world.schedule.random_for("continuous backup")
        self._folder = TemporaryDirectory(prefix="kvorum-simulated-backups-")
        self.location = Path(self._folder.name)
        self.checker = RestorePointChecker(world)
        self.writes = NumberedWrites(world, self.checker)

    def make_first_base(self) -> None:
        self.serve(None, lambda: self.reported_at > 0)

    def run(self) -> None:
        """Run the service until the end of the plan. Each start kills the previous process."""
        schedule, plan = self._world.schedule, self._world.plan
        begin = schedule.now
        schedule.run_until(begin + plan.backup_service_starts[0])
        for at in (*plan.backup_service_starts[1:], plan.duration):
            self.serve(begin + min(at, plan.duration))
            self.check_default_choice()

    def serve(
        self,
        killed_at: int | None,
        is_enough: Callable[[], bool] = lambda: False,
        intervals: Intervals = INTERVALS,
    ) -> None:
        """Run the service in any region, kill it, and check the time that it has reported.

        If ``killed_at`` is None, the service runs for as long as it advances.
        """
        world = self._world
        progress = world.new_progress(BACKLOG_TIMEOUT_US)
        while world.schedule.now < (end := killed_at or progress.stalls_at()) and not is_enough():
            io = world.add_client(True, region=self._random.choice(world.ring.topology.regions))
            world.schedule.note(f"{io.name} starts the backup service")
            started_at, call = world.schedule.now, Call(f"the backup service of {io.name}", io)
            try:
                with BlockingClient(io, world.plan.client_timeout, killed_at or progress) as client:
                    client.learn_topology()
                    service = _WatchedService(
                        client,
                        self.location,
                        now=self.now,
                        intervals=intervals,
                        allow_incomplete=self._random.random() < IMPATIENT_SHARE,
                    )
                    service.progress = progress
                    with closing(service):
                        while not is_enough():
                            service.step()
            except ClientKilled:
                world.count("backup services killed")
            except TRANSIENT_ERRORS as error:
                world.availability.on_end(call, error)
                world.schedule.note(f"{io.name}: the backup service has failed: {error!r}")
                world.schedule.run_until(min(world.schedule.now + SECOND // 2, end))
            if (topology := io.session.routes.topology) is not None and topology.removals:
                lost = {one.region for one in world.all_machines.values()} - set(topology.regions)
                self.checker.services.append((range(started_at, world.schedule.now + 1), lost))
        self.check_reported_time()

    @property
    def reported_at(self) -> int:
        """The latest restorable time that any node shows, or a negative time if there is none."""
        periods = [
            process.node.feature(BackupReader).restorable.period for process in self._world.running
        ]
        return max((period.latest for period in periods if period), default=0) * SECOND - EPOCH

    def check_reported_time(self) -> None:
        if self.reported_at >= 0:
            self._world.count("reported times checked")
            try:
                self._point_at(self.reported_at)
            except NotRestorable as error:
                self._world.fail(f"false report: the reported time is refused: {error}")

    def _point_at(self, at: int) -> RestorePoint:
        return Timeline(self.location).point_at(time_of(EPOCH + at), self.now())

    def check_final_state(self) -> None:
        """Heal the cluster, wait until its idle state is restorable, and check the points."""
        world, schedule = self._world, self._world.schedule
        world.heal()
        self.writes.stop()
        for client in world.clients:
            client.call_session(lambda session: session.close())
        schedule.run_until(world.network.all_arrived_at + SETTLE_US)
        recover(world)
        idle_at = schedule.now
        before = self._live_records()
        intervals = DISTANT_INTERVALS if world.plan.regions else INTERVALS
        self.serve(None, lambda: self.reported_at > idle_at, intervals)
        if self.reported_at > idle_at:
            if schedule.now - idle_at > BACKLOG_TIMEOUT_US:
                probe("simulator.backup_service_catches_up_slowly")
            unchanged = dict(sorted(before.items() & self._live_records().items()))
            self.checker.check_equal(self._restore(self._point_at(self.reported_at)), unchanged)
        else:
            world.fail_unless(
                world.data_loss.of_backup(),
                "",
                f"not restorable: the healed cluster has {Timeline(self.location).gaps()[-1:]}",
            )
        self.check_points()
        points = list(Timeline(self.location).points())
        if points and self._random.random() < RESTORED_SHARE:
            self._restore_into_cluster(self._random.choice(points))
        is_intact = not (world.ledger.all_losses(None) or world.data_loss.of_failover())
        if is_intact and any(span.verdict.is_data_loss for span in Timeline(self.location).spans):
            world.fail("false loss: the service reports a loss of data, but all disks are intact")
        if self.reported_at > idle_at and self._random.random() < DISASTER_SHARE:
            machines = [process.machine.member for process in world.running]
            failing = self._random.sample(machines, self._random.randrange(len(machines)))
            self.fail_in_two_steps(failing, self._random.choice((3, 14)))
            self.lose_all_disks()

    def fail_in_two_steps(self, first: list[int], seconds: int) -> None:
        """Kill some members, let a client write for a while, and then kill the others."""
        world, schedule = self._world, self._world.schedule
        client = world.add_client(True)
        for member in first:
            schedule.after(SECOND, world.all_machines[member].kill)

        def write(key: int) -> None:
            for table in ("default", "atomic"):
                self.writes.start(client, PlannedWork(0, 1, "write", table, key, 0))

        for second in range(seconds):
            schedule.after(second * SECOND, write, FIRST_DISASTER_KEY + second)
        for process in world.running:
            schedule.after(seconds * SECOND, process.machine.kill)
        self.serve(schedule.now + (seconds + 4) * SECOND)
        self.writes.stop()
        client.call_session(lambda session: session.close())
        world.count("disasters")
        self.check_default_choice()

    def lose_all_disks(self) -> None:
        """Start all nodes with empty disks, and let the service back up what is left."""
        world, lost_at = self._world, self._world.schedule.now
        last = Timeline(self.location).last_point()
        assert last is not None
        for machine in list(world.all_machines.values()):
            machine.kill()
            machine.wipe()
        for machine in list(world.machines.values()):
            machine.start()
        self.serve(lost_at + 5 * SETTLE_US, lambda: self.reported_at > lost_at)
        if (choice := self._default_choice([])) is not None:
            for write in omitted_writes(self.checker, choice[0], self._restore(last), lost_at):
                world.fail(f"restore crosses a loss: the default state lacks {write}")

    def check_default_choice(self) -> None:
        """Check that restores without a time do not skip the writes at the end of the log."""
        latest = Timeline(self.location).last_point(allow_incomplete=True)
        if latest is None:
            return
        saved, until = self._restore(latest), microseconds_of(latest.began) - EPOCH
        for tables in ([], ["default"], ["atomic"]):
            if (choice := self._default_choice(tables)) is not None:
                restored, at, note = choice
                wanted = {key: saved[key] for key in saved if not tables or key.table in tables}
                for write in omitted_writes(self.checker, restored, wanted, until):
                    if write.began_at > at:
                        self._world.fail_unless(
                            Exemption.FINAL_GAP.when(not is_skipped_silently(write, at, note)),
                            write.keys[0].label,
                            f"restore is stale: the state of {at} lacks {write}",
                        )

    def _default_choice(self, tables: list[str]) -> tuple[dict[Key, bytes], int, str] | None:
        """Return the records, time and note of a restore without a time, unless it is refused."""
        try:
            chosen, note = newest_state(self.location, tables, allow_incomplete=False)
        except ChoiceRequired:
            self._world.count("default restores refused")
            return None
        self._world.count("default restores checked")
        time = chosen.ended if isinstance(chosen, RestorePoint) else read_manifest(chosen).ended
        return self._restore(chosen), microseconds_of(time) - EPOCH, note

    def _restore_into_cluster(self, point: RestorePoint) -> None:
        open_state = partial(BackupState.at_point, self.location, point)
        with closing(open_state()) as state:
            rows = {row.engine_key: row for row in state.rows(set(_table_names(point)))}
        began_at = microseconds_of(point.began) - EPOCH
        check_restore(self._world, open_state, FinishedBackup(began_at, point.manifest, rows))

    def check_points(self) -> None:
        """Check all complete restore points, and the tables that each gap does not affect."""
        timeline = Timeline(self.location)
        for point in timeline.points():
            self._check_point(point, set(TABLES))
        for span in timeline.spans:
            if span.verdict.complete_tables and span.start_us <= span.end_us:
                point = timeline.point_at(time_of(span.end_us), self.now(), allow_incomplete=True)
                names = _table_names(point)
                self._check_point(point, {names[table] for table in span.verdict.complete_tables})

    def _check_point(self, point: RestorePoint, tables: set[str]) -> None:
        began, ended = (microseconds_of(time) - EPOCH for time in (point.began, point.ended))
        self.checker.check(self._restore(point), tables, began, ended)

    def _restore(self, point: RestorePoint | BackupPath) -> dict[Key, bytes]:
        """Return the records that a restore of a point or a backup writes."""
        if isinstance(point, RestorePoint):
            state = BackupState.at_point(self.location, point)
        else:
            state = BackupState(Backup(point))
        with closing(state):
            names = _table_names(state)
            records = {
                Key(names[table_id_of(row.engine_key)], row.partition_key): row.record
                for row in state.rows(set(names))
            }
            for problem in state.damaged:
                self._world.fail(f"restore damaged: {problem}")
        return records

    def _live_records(self) -> dict[Key, bytes]:
        """Return the records on which all owners agree and that have no hints, without items."""
        world, records = self._world, {}
        # The nodes of a region that is leaving own nothing, but can still have writes to hand over.
        staying = [member.id for member in world.ring.topology.staying]
        leaving = [one for one in world.machines.values() if one.member not in staying]
        for key in self.checker.by_key:
            table = world.running[0].node.registry.by_name(key.table)
            if table is not None and key.table not in ITEM_TABLES:
                stored_key = engine_key(world.ring.hash_key, table.id, key.name, b"")
                owners = [world.all_machines[owner] for owner in world.owners_of(stored_key)]
                owners += [one for one in leaving if record_at(one, stored_key)]
                stored = {record_at(owner, stored_key) or b"" for owner in owners}
                has_hint = any(process.node.hints.holds(stored_key) for process in world.running)
                if len(stored) == 1 and not has_hint:
                    records[key] = stored.pop()
        return records

    def now(self) -> datetime:
        return time_of(EPOCH + self._world.schedule.now)

    def close(self) -> None:
        self.writes.stop()
        self._folder.cleanup()


def _table_names(point: RestorePoint | BackupState) -> dict[bytes, str]:
    return {
        bytes.fromhex(table["id"]): public_names([table["name"]])[0]
        for table in point.manifest.tables
    }
