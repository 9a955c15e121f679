"""Runs the real continuous backup service during the faults, and checks its restore points.

The service writes to a real temporary folder. It is killed and restarted at the planned times. Once
the faults are healed, it must make the cluster restorable again. All restore points are
then read with the real restore code, and checked by ``checks/restore_points.py``.
"""

from collections.abc import Callable
from contextlib import closing
from datetime import datetime
from functools import partial
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Final

from kvorum.backup.continuous.periods import microseconds_of, time_of
from kvorum.backup.continuous.service import ContinuousBackup, Intervals
from kvorum.backup.continuous.timeline import NotRestorable, RestorePoint, Timeline
from kvorum.backup.state import BackupState
from kvorum.errors import TRANSIENT_ERRORS
from kvorum.features.backup.reader import BackupReader
from kvorum.model.dynamodb_names import public_names
from kvorum.model.key_hashing import engine_key, table_id_of
from kvorum.simulator.checks.backups import FinishedBackup
from kvorum.simulator.checks.convergence import record_at
from kvorum.simulator.checks.restore_points import ITEM_TABLES, TABLES, Key, RestorePointChecker
from kvorum.simulator.faults.membership_changes import recover
from kvorum.simulator.plans.plan import SECOND
from kvorum.simulator.runtime.blocking_client import BlockingClient, ClientKilled
from kvorum.simulator.runtime.machine import EPOCH
from kvorum.simulator.simulation import World
from kvorum.simulator.workloads.numbered_writes import NumberedWrites
from kvorum.simulator.workloads.restore import check_restore

INTERVALS: Final = Intervals(poll_us=SECOND // 3, save_us=SECOND, base_us=7 * SECOND)
IMPATIENT_SHARE: Final = 0.7  # Share of the services whose bases do not wait for missing nodes.
RESTORED_SHARE: Final = 0.25  # Share of the runs that also write one point into a second cluster.
SETTLE_US: Final = 2 * SECOND
RECOVERY_TIMEOUT_US: Final = 90 * SECOND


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
        self.serve(self._world.schedule.now + RECOVERY_TIMEOUT_US, lambda: self.reported_at > 0)

    def run(self) -> None:
        """Run the service until the end of the plan. Each start kills the previous process."""
        schedule, plan = self._world.schedule, self._world.plan
        begin = schedule.now
        schedule.run_until(begin + plan.backup_service_starts[0])
        for at in (*plan.backup_service_starts[1:], plan.duration):
            self.serve(begin + min(at, plan.duration))

    def serve(self, killed_at: int, is_enough: Callable[[], bool] = lambda: False) -> None:
        """Run the service in any region, kill it, and check the time that it has reported."""
        world = self._world
        while world.schedule.now < killed_at and not is_enough():
            io = world.add_client(True, region=self._random.choice(world.ring.topology.regions))
            world.schedule.note(f"{io.name} starts the backup service")
            started_at = world.schedule.now
            try:
                with BlockingClient(io, world.plan.client_timeout, killed_at) as client:
                    client.learn_topology()
                    service = ContinuousBackup(
                        client,
                        self.location,
                        now=self.now,
                        intervals=INTERVALS,
                        allow_incomplete=self._random.random() < IMPATIENT_SHARE,
                    )
                    with closing(service):
                        while not is_enough():
                            service.step()
            except ClientKilled:
                world.count("backup services killed")
            except TRANSIENT_ERRORS as error:
                world.schedule.note(f"{io.name}: the backup service has failed: {error!r}")
                world.schedule.run_until(min(world.schedule.now + SECOND // 2, killed_at))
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
        self.serve(idle_at + RECOVERY_TIMEOUT_US, lambda: self.reported_at > idle_at)
        if self.reported_at > idle_at:
            unchanged = dict(sorted(before.items() & self._live_records().items()))
            self.checker.check_equal(self._restore(self._point_at(self.reported_at)), unchanged)
        elif not any(process.store.buffer.quarantined() for process in world.running):
            world.fail(
                f"not restorable: the healed cluster has {Timeline(self.location).gaps()[-1:]}"
            )
        self.check_points()
        points = list(Timeline(self.location).points())
        if points and self._random.random() < RESTORED_SHARE:
            self._restore_into_cluster(self._random.choice(points))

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

    def _restore(self, point: RestorePoint) -> dict[Key, bytes]:
        """Return the records that a restore to a point writes."""
        with closing(BackupState.at_point(self.location, point)) as state:
            names = _table_names(point)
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
        for key in self.checker.by_key:
            table = world.running[0].node.registry.by_name(key.table)
            if table is not None and key.table not in ITEM_TABLES:
                stored_key = engine_key(world.ring.hash_key, table.id, key.name, b"")
                owners = [world.all_machines[owner] for owner in world.owners_of(stored_key)]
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


def _table_names(point: RestorePoint) -> dict[bytes, str]:
    return {
        bytes.fromhex(table["id"]): public_names([table["name"]])[0]
        for table in point.manifest.tables
    }
