"""Checks the replication lag that nodes report.

**The lag is an upper bound.** Every write that a region acknowledged longer ago than the reported
lag must be in the other region. This is checked continuously, against the smallest lag that any
node of either region reports. Writes that may have been on a disk that was later destroyed are
exempt.

**The lag returns to normal** once all nodes are up and connected, with or without load.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Final

from kvorum.model.cluster.regions import region_name, working_region
from kvorum.model.records.record import order_of
from kvorum.model.records.stored_record import record_of
from kvorum.simulator.checks.key_history import FOREVER, OK, Write
from kvorum.simulator.plans.plan import SECOND

if TYPE_CHECKING:
    from kvorum.simulator.runtime.machine import Machine
    from kvorum.simulator.runtime.process import Process
    from kvorum.simulator.simulation import World
    from kvorum.simulator.workloads.atomic_table import AcknowledgedWrite

CHECK_INTERVAL_US: Final = SECOND // 10
NORMAL_LAG_US: Final = 2 * SECOND
# The replication lag counts as recovered when it has stayed normal for this long.
NORMAL_FOR_US: Final = 3 * SECOND


@dataclass(frozen=True, slots=True)
class _Acknowledged:
    """An acknowledged write of any kind of table."""

    put_id: bytes
    text: str
    name: str  # The name of its key.
    key: bytes
    origin: "Machine"
    sent_at: int
    acked_at: int
    is_at: "Callable[[Process], bool]"


class LagChecker:
    """Checks the reported replication lag in one simulation."""

    def __init__(self, world: "World") -> None:
        self._world = world
        # By target region: its running processes, and the ids of the writes that have been found
        # there since these processes started. Those writes need not be checked again.
        self._checked: dict[str, tuple[list[Process], set[bytes]]] = {}

    def start(self) -> None:
        """Start checking at short intervals that the reported lag is never too small."""
        self.check_bound()
        self._world.schedule.after(CHECK_INTERVAL_US, self.start)

    def _lags(self) -> Iterator[tuple["Process", str, str, int | None]]:
        """Yield each reported lag, with its reporter, source region and target region."""
        for process in self._world.running:
            ring, lag = process.node.ring, process.node.anti_entropy.lag
            if ring.epoch != self._world.ring.epoch:
                # Skip a node with an outdated topology, because its report may be about an earlier
                # region of the same name.
                continue
            for other in ring.topology.regions:
                if other != ring.region:
                    yield process, ring.region, other, lag.between(ring.region, other)
                    yield process, other, ring.region, lag.between(other, ring.region)

    # Checks that the reported replication lag is never smaller than the real lag.

    def check_bound(self) -> None:
        """Check that every write older than the reported lag has reached the other regions."""
        claims: dict[tuple[str, str], tuple[int, str]] = {}
        for process, source, target, lag in self._lags():
            if lag is not None:
                claim = process.moment_of(process.env.now - lag), process.machine.name
                claims[source, target] = max(claim, claims.get((source, target), claim))
        for (source, target), (watermark, reporter) in claims.items():
            self._check_claim(source, target, watermark, reporter)

    def _check_claim(self, source: str, target: str, watermark: int, reporter: str) -> None:
        world = self._world
        machines = [
            machine
            for machine in world.machines.values()
            if working_region(world.ring.topology, machine.member) == target
        ]
        processes = [machine.process for machine in machines if machine.process is not None]
        if len(processes) < len(machines):
            # Skip the check while a node of the target region is down, because a write that seems
            # to be missing could be on that node's disk.
            return
        checked_with, checked = self._checked.get(target, ([], set()))
        if checked_with != processes:
            # A node has restarted and may have lost writes, so check all writes again.
            checked = set()
        self._checked[target] = processes, checked
        for write in self._writes(checked):
            origin = write.origin
            if origin.region == target or origin.is_declared_lost:
                # Skip this write from now on, because the reported replication lag makes no
                # guarantee about it.
                checked.add(write.put_id)
                continue
            if origin.region != source or write.acked_at >= watermark:
                continue
            checked.add(write.put_id)
            world.count("writes checked against the lag")
            if not any(write.is_at(process) for process in processes):
                world.fail_unless(
                    world.data_loss.of_replication(write.key, write.sent_at),
                    write.name,
                    f"lag: {reporter} reports {(world.schedule.now - watermark) / SECOND:.3f} s, "
                    f"but {region_name(target)} lacks {write.text}, which was acknowledged "
                    f"{(world.schedule.now - write.acked_at) / SECOND:.3f} s ago",
                )

    def _writes(self, skipped: set[bytes]) -> Iterator[_Acknowledged]:
        """Yield the acknowledged writes that still exist, except those with the given ids."""
        world = self._world
        for write in world.history.writes.values():
            if write.put_id in skipped or write.outcome != OK or write.table.doomed:
                continue
            surviving = [copy.version for copy in write.copies if copy.alive]
            if surviving:
                yield _Acknowledged(
                    write.put_id,
                    write.text,
                    write.name,
                    write.key,
                    world.all_machines[surviving[0].member],
                    write.sent_at,
                    write.acked_at,
                    partial(self._holds, write),
                )
        if world.atomic is None:
            return
        for atomic in world.atomic.acknowledged:
            if atomic.put_id not in skipped:
                yield _Acknowledged(
                    atomic.put_id,
                    atomic.text,
                    world.atomic.name_of(atomic.key),
                    atomic.key,
                    atomic.leader,
                    atomic.sent_at,
                    atomic.acked_at,
                    partial(self._holds_atomic, atomic),
                )

    def _holds(self, write: Write, process: "Process") -> bool:
        return any(self._world.history.holds(process, version) for version in write.versions)

    def _holds_atomic(self, write: "AcknowledgedWrite", process: "Process") -> bool:
        assert self._world.atomic is not None
        stored = process.stored(write.key)
        if stored and order_of(record_of(stored))[0] >= write.index:
            return True
        return self._world.atomic.reaped.get(write.key, -1) >= write.index

    # Checks that the replication lag returns to normal after the faults are healed.

    def _abnormal(self) -> str:
        """Describe a reported lag that is unknown or too large, or return an empty string."""
        for process, source, target, lag in self._lags():
            if lag is None or lag > NORMAL_LAG_US:
                value = "an unknown lag" if lag is None else f"a lag of {lag / SECOND:.1f} s"
                route = f"from {region_name(source)} to {region_name(target)}"
                return f"{process.machine.name} reports {value} {route}"
        return ""

    def check_recovery(self, load: Callable[[], None] | None = None) -> None:
        """Run the cluster, with all faults healed, until its replication lag stays normal.

        ``load`` is called at regular intervals to generate traffic.
        """
        schedule = self._world.schedule
        progress, normal_since, last_seconds = self._world.new_progress(), schedule.now, 0
        while (abnormal := self._abnormal()) or (
            load and schedule.now < normal_since + NORMAL_FOR_US
        ):
            seconds = (
                max((FOREVER if lag is None else lag for *_, lag in self._lags()), default=0)
                // SECOND
            )
            if seconds < last_seconds:
                progress.reach(seconds)
            last_seconds = seconds
            if abnormal and progress.is_stalled:
                self._world.fail(f"lag stays: {abnormal}, although everything is healed")
                return
            if abnormal:
                normal_since = schedule.now
            if load is not None:
                load()
            schedule.run_until(schedule.now + CHECK_INTERVAL_US)
