"""Scenarios with two regions, each of which depends on one rule of the protocol.

Members a, c and e are in eu, the primary region; b, d and f are in us. As in
``tests/simulation/replication/test_histories.py``, each scenario runs with the real code, and again
with a deliberate mistake that breaks its rule.
"""

from collections.abc import Callable
from itertools import permutations
from random import Random
from typing import Any

import pytest

from kvorum.client.ops.requests import Get
from kvorum.features.rebalancing.feature import Rebalancing
from kvorum.model.quorum import Durability
from kvorum.simulator.faults.membership_changes import add_member, declare_lost, decommission
from kvorum.simulator.faults.region_faults import leave_region, move_home, wiped_region
from kvorum.simulator.plans.generate_multi_region import REGIONS, draw_regions
from kvorum.simulator.plans.plan import Plan, PlannedFault, TablePlan
from kvorum.simulator.plans.variations import with_variations
from kvorum.wire.batch_client import Link
from tests.simulation.membership.test_rebalancing import Mover, planner_disabled
from tests.simulation.mistakes.core import Mistake, Patch
from tests.simulation.mistakes.regions import (
    awaits_the_owners_of_all_regions,
    begins_at_the_first_generation,
    compares_clocks_across_regions,
    connects_to_a_region_declared_lost,
    counts_owners_of_all_regions,
    follows_the_higher_epoch,
    keeps_serving_after_being_declared_lost,
    never_compares_regions,
    reads_from_former_remote_owners,
    reads_ranges_in_one_region_only,
    reaps_in_one_region,
    reaps_without_an_unreachable_region,
    replaces_the_nodes_of_an_unreachable_region,
    sends_writes_to_all_remote_owners,
    spreads_votes_over_two_regions,
    syncs_with_only_one_complete_replica,
    trusts_new_disks,
    trusts_new_fallback_nodes,
    waits_for_a_lost_region,
    waits_for_the_next_primary_until_it_is_dead,
)
from tests.support.scripts import Stage, scenario_failures
from tests.support.stored_plans.guards import assert_checker_catches

SIX = "cluster a b c d e f n=3 r=2 w=2 regions=eu,us"
# The commands that partition the network between the two regions.
SPLIT_REGIONS = ("cut a b d f", "cut c b d f", "cut e b d f")
US = ("b", "d", "f")


def add_latency_between_regions(stage: Stage) -> None:
    """Set the round-trip time between the regions to 300 ms."""
    world = stage.world
    for source, target in permutations(world.all_machines.values(), 2):
        if source.region != target.region:
            world.network.path(source.member, target.member).distance = 150_000


def new_disks(stage: Stage, *nodes: str) -> None:
    """Wipe and restart the given nodes, which must be all the nodes of one region."""
    stage.play(*[f"wipe {node}" for node in nodes])
    world = stage.world
    world.wiped_regions.begin(world.all_machines[stage._member(nodes[0])].region)
    stage.play(*[f"start {node}" for node in nodes])


# Writes.


def only_remote_nodes_respond(stage: Stage) -> None:
    """Node a coordinates a write while it can reach no other node of its region."""
    stage.play(SIX, "cut a c e", "put a k=1", "pass 60ms", "heal")


def many_cross_region_writes(stage: Stage) -> None:
    """Each write is sent to one remote owner, and anti-entropy does not send it again."""
    stage.play(SIX)
    remote_links = {
        link
        for process in stage.world.running
        for peer, link in process.env.links.items()
        if stage.world.all_machines[peer].region != process.machine.region
    }
    crossed: list[int] = []
    original = Link.send_put_op

    def put_entry(link: Link, entry: Any, asker: Any) -> bool:
        if link in remote_links:
            crossed.append(link.peer)
        return original(link, entry, asker)

    with pytest.MonkeyPatch.context() as scoped:
        scoped.setattr(Link, "send_put_op", put_entry)
        stage.play(
            *[f"put {'abcdef'[number % 6]} k{number}={number}" for number in range(12)], "pass 30s"
        )
    assert len(crossed) == 12, "not sent exactly once"


def writes_during_a_split(stage: Stage) -> None:
    """Both regions write, and no read repairs the keys afterwards."""
    stage.play(
        SIX, *SPLIT_REGIONS, "pass 5s", "put a k=1", "put b k=2", "pass 5s", "heal", "pass 1s"
    )


def clocks_an_hour_apart(stage: Stage) -> None:
    """The clocks of us are an hour ahead, so each node agrees with two peers and not with three."""
    stage.play(SIX, "table latest lww", *[f"skew {node} 60m" for node in US], "pass 9s")
    for node in "ab":
        stage.play(f"put {node} latest:{node}=1", "pass 60ms")
        written = [write for write in stage.world.history.writes.values() if write.name[-1] == node]
        assert [write.outcome for write in written] == ["ok"], "a region refuses puts"
    stage.play(*[f"skew {node} 0s" for node in US])


# Replicas.


def restart_during_a_split(stage: Stage) -> None:
    """A killed node has caught up as soon as it has synced with the nodes of its own region."""
    stage.play(SIX, "put a k=1", "pass 60ms", *SPLIT_REGIONS, "kill a", "start a", "pass 9s")
    assert not stage.world.process(1).node.catch_up.count, "catch-up waits for the other region"
    stage.play("heal")


def move_during_a_split(stage: Stage) -> None:
    """A partition moves within eu while us is unreachable."""
    mover = Mover(stage, "a b c d e f g n=2 r=2 w=1 regions=eu,us", owners=(1, 3), fallbacks=())
    stage.play("put a k=1", "pass 60ms", *SPLIT_REGIONS, "cut g b d f")
    mover.decide(next_owners=(5, 7))
    stage.play("pass 9s")
    assert mover.is_ready(5, 7), "future owner blocked"
    stage.play("heal")


def one_owner_missed_a_write(stage: Stage) -> None:
    """A future owner has synced with only one of two owners, and that owner missed a write."""
    mover = Mover(stage, "a b c d e f n=2 r=2 w=1 regions=eu,us", owners=(1, 3), fallbacks=())
    stage.play("pass 9s", *SPLIT_REGIONS, "cut c a e", "put c k=1", "pass 60ms")
    mover.decide(next_owners=(5,))
    stage.play("pass 9s")
    if mover.is_ready(5):
        mover.cut_over()
        stage.play("get e k", "pass 60ms")
    stage.play("heal")


def empty_replicas_agree(stage: Stage) -> None:
    """All disks of us are new, and its empty replicas sync with each other before eu responds."""
    stage.play(SIX, "put a k=1", "pass 1s")
    add_latency_between_regions(stage)
    new_disks(stage, *US)
    for _ in range(100):
        stage.play("get b k", "pass 20ms")


def only_a_new_fallback_responds(stage: Stage) -> None:
    """Both disks of us are new and its only owner is down. The primary region has the write."""
    stage.play("cluster a b c d n=1 r=1 w=1 regions=eu,us reads=sloppy")
    ring = stage.world.ring_of_member(2)
    key = next(
        key
        for key in map("k{}".format, range(99))
        if ring.owners_of_engine_key(stage._engine_key(key)) == (2,)
    )
    stage.play(f"put a {key}=1", "pass 1s", "wipe b", "wipe d", "start d", "pass 5s")
    stage.play(f"get d {key} as read", "pass 1s")
    request = stage._named["read"].request
    assert isinstance(request, Get)
    assert request.outcome().values == (b"1",), "an empty fallback node was trusted"


def new_disks_during_a_split(stage: Stage) -> None:
    """us gets new disks after a reap, and must not accept writes in the initial reap generation."""
    stage.play(
        SIX, "put a k=1 as first", "pass 1s", "delete a k with first", "pass 20s", *SPLIT_REGIONS
    )
    new_disks(stage, *US)
    stage.play("pass 20s", "put b k=2", "pass 1s", "heal")


# Deletes.


def delete_during_a_split(stage: Stage) -> None:
    """A key is deleted in one region while the unreachable region still has its value."""
    stage.play(SIX, "put a k=1 as first", "pass 1s", *SPLIT_REGIONS)
    stage.play("delete a k with first", "pass 20s", "heal")


# Topologies.


def auto_replacement_during_a_split(stage: Stage) -> None:
    """Automatic replacement of dead nodes is on, and us is unreachable but alive."""
    stage.play(SIX)
    controllers = [process.node.feature(Rebalancing).controller for process in stage.world.running]
    for controller in controllers:
        controller._replace_after_us = 1_000_000
    stage.play(*SPLIT_REGIONS, "pass 20s")
    assert not any(controller.find_dead() for controller in controllers), (
        "a live region is considered dead"
    )
    stage.play("heal")


def topology_change_during_a_split(stage: Stage) -> None:
    """The primary region can change the topology alone, even with one of its voters down."""
    stage.play(SIX, "propose a", "pass 3s", *SPLIT_REGIONS, "stop c")
    epoch = stage.world.ring.epoch
    stage.play("propose a", "pass 9s")
    assert stage.world.ring.epoch > epoch, "the topology could not be changed"
    stage.play("heal")


def split_while_the_primary_moves(stage: Stage) -> None:
    """The network splits in the last step of a primary move, when Raft needs both regions."""
    stage.play(f"{SIX} atomic=seats", "propose a", "pass 2s", "put a seats:k=1", "pass 1s")
    world = stage.world
    move_home(world, PlannedFault(0, "move_home", node=2), Random(1))

    def is_last() -> bool:
        change = world.ring.topology.home_change
        return change is not None and change.joint

    world.schedule.run_until(world.schedule.now + 20_000_000, is_last)
    assert is_last()
    stage.play(*SPLIT_REGIONS, "put a seats:k=2", "pass 3s")
    assert world.atomic is not None
    assert not world.atomic._open, "writes wait for an unreachable region"
    stage.play("heal")


def declared_lost_but_alive(stage: Stage) -> None:
    stage.play(SIX, "put b k=1", "pass 1s", *SPLIT_REGIONS, "pass 5s")
    declare_lost(stage.world, "eu", ["us"])
    stage.play("pass 5s", "put b k=2", "put a k=3", "pass 1s", "heal", "pass 5s")


def both_declared_lost(stage: Stage) -> None:
    stage.play(SIX, "put b k=1", "pass 1s", *SPLIT_REGIONS, "pass 5s")
    declare_lost(stage.world, "eu", ["us"])
    declare_lost(stage.world, "us", ["eu"])
    stage.play("pass 5s", "put b k=2", "put a k=3", "pass 1s", "heal", "pass 5s", "put b k=4")


def primary_lost_before_new_disks_are_filled(stage: Stage) -> None:
    """All disks of us are new, and the primary region is destroyed before they are filled."""
    stage.play(SIX, "put a k=1", "pass 1s", *SPLIT_REGIONS)
    new_disks(stage, *US)
    for node in "ace":
        stage.play(f"wipe {node}")
        stage.world.all_machines[stage._member(node)].should_run = False
    declare_lost(stage.world, "us", ["eu"])
    stage.play("pass 20s", "put b k=2", "pass 1s")


def primary_lost_with_an_unreplicated_table(stage: Stage) -> None:
    """Only the primary region knows about a table when us declares that region lost."""
    stage.play(SIX, *SPLIT_REGIONS, "pass 5s", "table latest lww", "put a latest:k=1", "pass 1s")
    declare_lost(stage.world, "us", ["eu"])
    stage.play("pass 5s", "heal", "pass 5s")


def join_through_a_lost_region(stage: Stage) -> None:
    """A joining node knows only the addresses of a region that has been destroyed."""
    stage.play(SIX)
    for node in "ace":
        stage.play(f"wipe {node}")
        stage.world.all_machines[stage._member(node)].should_run = False
    add_member(stage.world)
    declare_lost(stage.world, "us", ["eu"])
    stage.play("pass 20s")
    assert all(request.done for request in stage.world.membership_requests), (
        "the join request never reached the surviving region"
    )


def primary_lost_while_the_other_region_leaves(stage: Stage) -> None:
    """us is being removed when eu, which was to keep all the data, is destroyed."""
    stage.play(SIX, "put a k=1", "put b l=1", "pass 1s")
    world = stage.world
    leave_region(world, PlannedFault(0, "leave_region", node=2), Random(1))
    world.schedule.run_until(
        world.schedule.now + 9_000_000, lambda: len(world.ring.topology.regions) == 1
    )
    assert world.ring.topology.regions == ("eu",)
    for node in "ace":
        stage.play(f"wipe {node}")
        world.all_machines[stage._member(node)].should_run = False
    declare_lost(world, "us", ["eu"])
    stage.play("pass 20s", "put b k=2", "pass 1s")
    assert world.ring.topology.regions == ("us",), "us was removed although it is the last region"


def node_left_before_its_region_was_lost(stage: Stage) -> None:
    """A node hands its data to other nodes of eu, which is destroyed before us receives it."""
    stage.play(
        "cluster a b c d e f g n=2 r=2 w=2 regions=eu,us", "pass 2s", *SPLIT_REGIONS, "cut g b d f"
    )
    stage.play(*[f"put a k{number}=1" for number in range(8)], "pass 1s")
    world = stage.world
    decommission(world, world.all_machines[1])
    world.schedule.run_until(world.schedule.now + 30_000_000, lambda: 1 not in world.machines)
    assert 1 not in world.machines
    for node in "ceg":
        stage.play(f"wipe {node}")
        world.all_machines[stage._member(node)].should_run = False
    declare_lost(world, "us", ["eu"])
    stage.play("pass 9s")


SCENARIOS: list[tuple[Callable[[Stage], None], Mistake, str]] = [
    (only_remote_nodes_respond, counts_owners_of_all_regions, "hollow ack"),
    (
        move_during_a_split,
        awaits_the_owners_of_all_regions,
        "future owner blocked",
    ),
    (one_owner_missed_a_write, syncs_with_only_one_complete_replica, "missed"),
    (
        many_cross_region_writes,
        sends_writes_to_all_remote_owners,
        "not sent exactly once",
    ),
    (
        restart_during_a_split,
        awaits_the_owners_of_all_regions,
        "catch-up waits for the other region",
    ),
    (empty_replicas_agree, trusts_new_disks, "renewed"),
    (only_a_new_fallback_responds, trusts_new_fallback_nodes, "an empty fallback node was trusted"),
    (new_disks_during_a_split, begins_at_the_first_generation, "set aside"),
    (delete_during_a_split, reaps_in_one_region, "reaped unproven"),
    (delete_during_a_split, reaps_without_an_unreachable_region, "reaped unproven"),
    (writes_during_a_split, never_compares_regions, "unhealed"),
    (
        auto_replacement_during_a_split,
        replaces_the_nodes_of_an_unreachable_region,
        "a live region is considered dead",
    ),
    (
        topology_change_during_a_split,
        spreads_votes_over_two_regions,
        "the topology could not be changed",
    ),
    (
        split_while_the_primary_moves,
        waits_for_the_next_primary_until_it_is_dead,
        "writes wait for an unreachable region",
    ),
    (clocks_an_hour_apart, compares_clocks_across_regions, "a region refuses puts"),
    (declared_lost_but_alive, keeps_serving_after_being_declared_lost, "given up"),
    (both_declared_lost, connects_to_a_region_declared_lost, "unavailable"),
    (both_declared_lost, follows_the_higher_epoch, "unavailable"),
    (primary_lost_before_new_disks_are_filled, waits_for_a_lost_region, "unhealed"),
]

# These scenarios have no deliberate mistake. They guard against false alarms and other bugs in the
# simulator.
WITHOUT_MISTAKE = (
    node_left_before_its_region_was_lost,
    primary_lost_while_the_other_region_leaves,
    primary_lost_with_an_unreplicated_table,
    join_through_a_lost_region,
)

# In these scenarios the test decides the topology, and the planner is disabled.
MANUAL_TOPOLOGY = (move_during_a_split, one_owner_missed_a_write)


def violations_of(scenario: Callable[[Stage], None]) -> set[str]:
    return scenario_failures(scenario, planner_disabled() if scenario in MANUAL_TOPOLOGY else None)


@pytest.mark.long
@pytest.mark.parametrize(
    "scenario", dict.fromkeys([*(scenario for scenario, _, _ in SCENARIOS), *WITHOUT_MISTAKE])
)
def test_region_scenario_violates_no_invariant(scenario: Callable[[Stage], None]) -> None:
    assert violations_of(scenario) == set()


@pytest.mark.long
@pytest.mark.parametrize(("scenario", "mistake", "expected"), SCENARIOS)
def test_region_scenario_catches_its_deliberate_mistake(
    scenario: Callable[[Stage], None], mistake: Mistake, expected: str, monkeypatch: Patch
) -> None:
    mistake(monkeypatch)
    assert expected in violations_of(scenario)


def test_region_restored_from_an_old_disk_may_return_stale_values() -> None:
    stage = Stage()
    stage.play("cluster a b n=1 r=1 w=1 regions=eu,us", "put b k=1 as old", "pass 1s", "save b")
    stage.play("put a k=2 with old", "pass 1s")
    new_disks(stage, "b")
    stage.play("kill b", "restore b", "cut a b", "start b", "pass 2s", "get b k as read", "pass 1s")
    request = stage._named["read"].request
    assert isinstance(request, Get)
    assert request.outcome().values == (b"1",)
    assert not stage.world.failures


def test_wiped_region_restarts_with_the_current_topology() -> None:
    """With the initial topology, its voters would decide the same epochs a second time."""
    stage = Stage()
    stage.play(SIX, *SPLIT_REGIONS, "propose a", "pass 1s")
    world = stage.world
    assert world.ring.epoch > 1
    wiped = wiped_region(world, PlannedFault(0, "wiped_region"), Random(1)).split()
    world.heal()
    epochs = [process.node.ring.epoch for process in world.running if process.machine.name in wiped]
    assert epochs == [world.ring.epoch] * 3


@pytest.mark.long
def test_checker_catches_a_range_read_that_ignores_other_regions(monkeypatch: Patch) -> None:
    reads_ranges_in_one_region_only(monkeypatch)
    assert_checker_catches("reads_ranges_in_one_region_only", draw_spare_nodes, "range differs")


@pytest.mark.long
def test_checker_catches_a_read_from_a_former_owner_in_another_region(monkeypatch: Patch) -> None:
    reads_from_former_remote_owners(monkeypatch)
    assert_checker_catches(
        "reads_from_former_remote_owners",
        lambda seed: with_variations(draw_regions(seed)),
        "renewed",
        first=18301316,
    )


def draw_spare_nodes(seed: int) -> Plan:
    """Generate a short plan without faults whose regions have more nodes than a key has owners."""
    plan = draw_regions(seed)
    plan.members, plan.n, plan.regions, plan.founds_region = 8, 2, REGIONS, False
    plan.tables = (TablePlan("default", 1, 1, Durability.ONE),)
    plan.distances, plan.faults = (), ()
    plan.work = tuple(work for work in plan.work if work.table == "default")[:20]
    return plan
