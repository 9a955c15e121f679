"""Joins, leaves and restarts leave no gap, while an atomic and an ordinary table are written."""

from contextlib import closing
from itertools import count

import pytest

from kvorum.backup.continuous.base_schedule import BaseSchedule
from kvorum.backup.continuous.timeline import Timeline
from kvorum.features.atomic.raft.log_drain import LogDrain
from kvorum.features.rebalancing.transitions import MoveTransitions
from kvorum.simulator.faults.membership_changes import add_member, decommission
from kvorum.simulator.plans.plan import SECOND, PlannedWork
from kvorum.simulator.runtime.machine import Machine
from tests.simulation.backup.test_continuous_backup_rules import Scene

pytestmark = pytest.mark.long


def keep_writing(scene):
    client, numbers = scene.world.add_client(True), count()

    def write():
        number = next(numbers)
        table = "atomic" if number % 4 else "default"
        scene.backup.writes.start(client, PlannedWork(0, 1, "write", table, number, 0))
        scene.world.schedule.after(70_000, write)

    write()


def poll_until_settled(scene, members):
    for _ in range(200):
        scene.poll()
        topology = scene.world.ring.topology
        owners = {owner for entry in topology.partitions for owner in entry.owners}
        if scene.world.ring.is_stable and len(owners) == len(topology.members) == members:
            return
    pytest.fail("the partitions do not finish moving")


def join(scene, patch, nodes=1):
    for _ in range(nodes):
        add_member(scene.world)
    poll_until_settled(scene, 5 + nodes)


def three_joins(scene, patch):
    join(scene, patch, 3)


def three_joins_that_start_slowly(scene, patch):
    start, after = Machine.start, scene.world.schedule.after
    patch.setattr(Machine, "start", lambda machine: after(3 * SECOND, start, machine))
    join(scene, patch, 3)


def three_joins_during_bases(scene, patch):
    patch.setattr(BaseSchedule, "is_due", lambda *_: True)
    three_joins_that_start_slowly(scene, patch)


def two_leaves(scene, patch):
    for member in (1, 4):
        decommission(scene.world, scene.world.machines[member])
    poll_until_settled(scene, 3)


def rolling_restart(scene, patch):
    for machine in scene.world.machines.values():
        machine.stop()
        scene.poll(2)
        machine.start()
        scene.poll(3)


@pytest.mark.parametrize(
    "work",
    [
        join,
        three_joins,
        three_joins_that_start_slowly,
        three_joins_during_bases,
        two_leaves,
        rolling_restart,
    ],
)
def test_planned_work_leaves_no_gap(work, monkeypatch):
    with closing(Scene()) as scene:
        scene.begin(partitions=16)
        keep_writing(scene)
        work(scene, monkeypatch)
        assert not scene.failed_checkers(), scene.world.failures
        assert Timeline(scene.backup.location).gaps() == []


def test_poll_that_spans_the_replacement_of_most_owners_leaves_no_gap(monkeypatch):
    """The new owners respond before the cutover, and the old ones never get the commit index."""
    remaining = LogDrain.remaining

    def undrained(drain):
        return [0] if drain._groups.me in leaving else remaining(drain)

    with closing(Scene()) as scene:
        scene.begin(
            nodes=6,
            partitions=2,
            zones=("x", "y", "z"),
            probe_interval_ms=400,
            exchange_interval_ms=1000,
        )
        world = scene.world
        keep_writing(scene)
        scene.poll(4)
        leaving = world.ring.owners(0)
        with monkeypatch.context() as patch:
            patch.setattr(MoveTransitions, "_is_ready", lambda *_: False)  # Delay the cutover.
            for member in leaving:
                decommission(world, world.machines[member])
            scene.wait(20, lambda: len({*world.ring.next_owners(0)} - {*leaving}) == 3)
            scene.poll()
        assert world.ring.owners(0) == leaving
        with monkeypatch.context() as patch:
            patch.setattr(LogDrain, "remaining", undrained)
            scene.poll()
        assert {*leaving}.isdisjoint(world.ring.owners(0))
        poll_until_settled(scene, 3)
        assert not scene.failed_checkers(), world.failures
        assert Timeline(scene.backup.location).gaps() == []


def test_unapplied_logs_do_not_make_nodes_with_a_long_probe_interval_unreachable(monkeypatch):
    with closing(Scene()) as scene:
        scene.begin(probe_interval_ms=3000)
        with monkeypatch.context() as patch:
            patch.setattr(LogDrain, "remaining", lambda _: [0])
            scene.poll(4)
        assert not scene.failed_checkers(), scene.world.failures
        assert {gap.cause for gap in Timeline(scene.backup.location).gaps()} == {"raft_unapplied"}


def test_forgetting_a_dead_member_leaves_no_gap():
    with closing(Scene()) as scene:
        scene.begin(partitions=8, replace_after_s=2, forget_after_s=4)
        keep_writing(scene)
        scene.world.machines[5].kill()
        poll_until_settled(scene, 4)
        assert not scene.failed_checkers(), scene.world.failures
        assert Timeline(scene.backup.location).gaps() == []
