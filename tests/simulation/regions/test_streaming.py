"""Writes of every kind of table are streamed to the current owners in every other region."""

from collections.abc import Callable
from random import Random

import pytest

from kvorum.model.cluster.regions import primary_region_of
from kvorum.model.cluster.ring import Ring
from kvorum.simulator.faults.membership_changes import add_member, decommission
from kvorum.simulator.faults.region_faults import move_home
from kvorum.simulator.plans.plan import SECOND, PlannedFault
from kvorum.simulator.simulation import World
from kvorum.wire.batch_client import OVERDUE
from tests.simulation.mistakes.core import Patch
from tests.simulation.mistakes.regions import streams_to_outdated_remote_owners
from tests.support.scripts import Stage

KEYS = [f"{table}k{number}" for table in ("", "seats:") for number in range(24)]


def write_all(stage: Stage, value: str) -> None:
    """Write to all partitions, and wait too briefly for anti-entropy to copy anything."""
    stage.play(*[f"put a {key}={value}" for key in KEYS], "pass 300ms")


def keys_not_streamed(stage: Stage) -> list[str]:
    """Write all keys, and return those whose new value is missing on an owner in a remote region.

    The primary region is not checked, because its Raft followers apply an entry only when they
    learn that it is committed.
    """
    write_all(stage, "streamed")
    world = stage.world
    primary = primary_region_of(world.ring.topology.members, world.ring.topology.voters)
    return [
        name
        for name, key in zip(KEYS, map(stage._engine_key, KEYS), strict=True)
        for machine in map(world.all_machines.__getitem__, world.owners_of(key))
        if machine.region != primary and b"streamed" not in (machine.stored(key) or b"")
    ]


def wait_for_topology(world: World) -> None:
    """Run until the topology has not changed for several seconds."""
    epoch = -1
    while epoch != world.ring.epoch:
        epoch = world.ring.epoch
        world.schedule.run_until(world.schedule.now + 5 * SECOND)


def region_is_added(stage: Stage) -> None:
    stage.play("cluster a b c n=3 atomic=seats joins=us")
    write_all(stage, "old")
    for _ in range(3):
        add_member(stage.world)
    wait_for_topology(stage.world)
    assert stage.world.ring.topology.regions == ("", "us")


def remote_node_is_replaced(stage: Stage) -> None:
    stage.play("cluster a b n=1 r=1 w=1 atomic=seats regions=eu,us")
    write_all(stage, "old")
    add_member(stage.world)
    wait_for_topology(stage.world)
    decommission(stage.world, stage.world.all_machines[2])
    wait_for_topology(stage.world)
    assert list(stage.world.machines) == [1, 3]


def primary_moves_to_the_added_region(stage: Stage) -> None:
    region_is_added(stage)
    move_home(stage.world, PlannedFault(0, "move_home", node=4), Random(1))
    wait_for_topology(stage.world)
    assert stage.world.ring.topology.voters[0] > 3
    write_all(stage, "moved")
    stage.play("pass 2s")


def leader_fails_after_a_region_is_added(stage: Stage) -> None:
    region_is_added(stage)
    stage.play("kill b", "pass 2s")
    write_all(stage, "elected")


@pytest.mark.long
@pytest.mark.parametrize(
    "history",
    [
        region_is_added,
        remote_node_is_replaced,
        primary_moves_to_the_added_region,
        leader_fails_after_a_region_is_added,
    ],
)
def test_writes_are_streamed_to_the_current_remote_owners(history: Callable[[Stage], None]) -> None:
    stage = Stage()
    history(stage)
    assert keys_not_streamed(stage) == []
    assert not stage.world.failures


@pytest.mark.long
@pytest.mark.parametrize("history", [region_is_added, remote_node_is_replaced])
def test_checker_catches_a_leader_that_streams_to_outdated_remote_owners(
    history: Callable[[Stage], None], monkeypatch: Patch
) -> None:
    streams_to_outdated_remote_owners(monkeypatch)
    stage = Stage()
    history(stage)
    late = keys_not_streamed(stage)
    assert late
    assert all(key.startswith("seats:") for key in late)


def test_write_is_streamed_to_a_slow_owner_if_no_other_owner_answers() -> None:
    stage = Stage()
    stage.play("cluster a b n=1 r=1 w=1 regions=eu,us exchange=off")
    stage.world.process(1).env.links[2].state = OVERDUE
    stage.play("put a k=1", "deliver")
    assert stage.world.machines[2].stored(stage._engine_key("k"))


def test_node_notices_an_added_region_even_if_it_skipped_topology_versions() -> None:
    stage = Stage()
    region_is_added(stage)
    ring = Ring(stage.world.founding, 1)
    ring.apply_topology(stage.world.ring.topology)
    assert ring.affected == list(range(ring.partitions))
