"""Scenarios with two regions, each of which depends on one rule of the protocol.

Members a, c and e are in eu, the primary region; b, d and f are in us. As in
``tests/simulation/test_histories.py``, each scenario runs with the real code, and again with a
deliberate mistake that breaks its rule.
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
from kvorum.wire.batch_client import Link
from tests.simulation.mistakes.core import Break, Patch
from tests.simulation.mistakes.regions import (
    awaits_the_owners_of_all_regions,
    begins_at_the_first_generation,
    believes_fallbacks,
    believes_new_disks,
    compares_its_clock_with_far_ones,
    counts_owners_of_all_regions,
    follows_the_higher_epoch,
    never_compares_regions,
    reads_ranges_in_one_region_only,
    reaps_in_one_region,
    reaps_without_a_region_that_is_away,
    replaces_whom_a_cut_hides,
    sends_writes_to_all_far_owners,
    serves_on_when_it_is_given_up,
    spreads_votes_over_two_regions,
    takes_a_complete_copy_for_all,
    talks_to_whom_it_gave_up,
    waits_for_a_region_that_is_gone,
    waits_for_the_next_home_until_it_is_dead,
)
from tests.simulation.test_rebalancing import Mover, nobody_plans
from tests.support.scripts import Stage, ends_as
from tests.support.seeds import assert_convicted

SIX = "cluster a b c d e f n=3 r=2 w=2 regions=eu,us"
# The commands that partition the network between the two regions.
CUT = ("cut a b d f", "cut c b d f", "cut e b d f")
US = ("b", "d", "f")


def far_apart(stage: Stage) -> None:
    """Set the round-trip time between the regions to 300 ms."""
    world = stage.world
    for one, other in permutations(world.all_machines.values(), 2):
        if one.region != other.region:
            world.network.path(one.member, other.member).distance = 150_000


def new_disks(stage: Stage, *nodes: str) -> None:
    """Wipe and restart the given nodes, which must be all the nodes of one region."""
    stage.play(*[f"wipe {node}" for node in nodes])
    world = stage.world
    world.wiped_regions.begin(world.all_machines[stage._member(nodes[0])].region)
    stage.play(*[f"start {node}" for node in nodes])


# Writes.


def only_far_nodes_answer(stage: Stage) -> None:
    """Node a coordinates a write while it can reach no other node of its region."""
    stage.play(SIX, "cut a c e", "put a k=1", "pass 60ms", "heal")


def many_writes_cross(stage: Stage) -> None:
    """Each write is sent to one remote owner, and anti-entropy does not send it again."""
    stage.play(SIX)
    far = {
        link
        for process in stage.world.running
        for peer, link in process.env.links.items()
        if stage.world.all_machines[peer].region != process.machine.region
    }
    crossed: list[int] = []
    honest = Link.send_put_op

    def put_entry(link: Link, entry: Any, asker: Any) -> bool:
        if link in far:
            crossed.append(link.peer)
        return honest(link, entry, asker)

    with pytest.MonkeyPatch.context() as meanwhile:
        meanwhile.setattr(Link, "send_put_op", put_entry)
        stage.play(*[f"put {'abcdef'[each % 6]} k{each}={each}" for each in range(12)], "pass 30s")
    assert len(crossed) == 12, "each write crosses once"


def written_in_a_cut(stage: Stage) -> None:
    """Both regions write, and no read repairs the keys afterwards."""
    stage.play(SIX, *CUT, "pass 5s", "put a k=1", "put b k=2", "pass 5s", "heal", "pass 1s")


def an_hour_apart(stage: Stage) -> None:
    """The clocks of us are an hour ahead, so each node agrees with two peers and not with three."""
    stage.play(SIX, "table latest lww", *[f"skew {node} 60m" for node in US], "pass 9s")
    for node in "ab":
        stage.play(f"put {node} latest:{node}=1", "pass 60ms")
        written = [each for each in stage.world.history.writes.values() if each.name[-1] == node]
        assert [each.outcome for each in written] == ["ok"], "a region refuses puts"
    stage.play(*[f"skew {node} 0s" for node in US])


# Replicas.


def restarted_in_a_cut(stage: Stage) -> None:
    """A killed node has caught up as soon as it has synced with the nodes of its own region."""
    stage.play(SIX, "put a k=1", "pass 60ms", *CUT, "kill a", "start a", "pass 9s")
    assert not stage.world.process(1).node.catch_up.count, "it waits for the other region"
    stage.play("heal")


def moved_in_a_cut(stage: Stage) -> None:
    """A partition moves within eu while us is unreachable."""
    mover = Mover(stage, "a b c d e f g n=2 r=2 w=1 regions=eu,us", owners=(1, 3), fallbacks=())
    stage.play("put a k=1", "pass 60ms", *CUT, "cut g b d f")
    mover.decide(next_owners=(5, 7))
    stage.play("pass 9s")
    assert mover.is_ready(5, 7), "a next owner waits for the other region"
    stage.play("heal")


def one_owner_has_missed_it(stage: Stage) -> None:
    """A future owner has synced with only one of two owners, and that owner missed a write."""
    mover = Mover(stage, "a b c d e f n=2 r=2 w=1 regions=eu,us", owners=(1, 3), fallbacks=())
    stage.play("pass 9s", *CUT, "cut c a e", "put c k=1", "pass 60ms")
    mover.decide(next_owners=(5,))
    stage.play("pass 9s")
    if mover.is_ready(5):
        mover.turn()
        stage.play("get e k", "pass 60ms")
    stage.play("heal")


def nothing_agrees_with_nothing(stage: Stage) -> None:
    """All disks of us are new, and its empty replicas sync with each other before eu responds."""
    stage.play(SIX, "put a k=1", "pass 1s")
    far_apart(stage)
    new_disks(stage, *US)
    for _ in range(100):
        stage.play("get b k", "pass 20ms")


def only_a_new_fallback_answers(stage: Stage) -> None:
    """Both disks of us are new and its only owner is down. The primary region has the write."""
    stage.play("cluster a b c d n=1 r=1 w=1 regions=eu,us")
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
    assert request.outcome().values == (b"1",), "a new fallback is believed"


def new_disks_in_a_cut(stage: Stage) -> None:
    """us gets new disks after a reap, and must not accept writes in the initial reap generation."""
    stage.play(SIX, "put a k=1 as first", "pass 1s", "delete a k with first", "pass 20s", *CUT)
    new_disks(stage, *US)
    stage.play("pass 20s", "put b k=2", "pass 1s", "heal")


# Deletes.


def deleted_in_a_cut(stage: Stage) -> None:
    """A key is deleted in one region while the unreachable region still has its value."""
    stage.play(SIX, "put a k=1 as first", "pass 1s", *CUT)
    stage.play("delete a k with first", "pass 20s", "heal")


# Topologies.


def replaced_in_a_cut(stage: Stage) -> None:
    """Automatic replacement of dead nodes is on, and us is unreachable but alive."""
    stage.play(SIX)
    plannings = [each.node.feature(Rebalancing).controller for each in stage.world.running]
    for planning in plannings:
        planning._replace_after_us = 1_000_000
    stage.play(*CUT, "pass 20s")
    assert not any(planning.find_dead() for planning in plannings), "a region that lives is dead"
    stage.play("heal")


def decided_in_a_cut(stage: Stage) -> None:
    """The primary region can change the topology alone, even with one of its voters down."""
    stage.play(SIX, "propose a", "pass 3s", *CUT, "stop c")
    epoch = stage.world.ring.epoch
    stage.play("propose a", "pass 9s")
    assert stage.world.ring.epoch > epoch, "nothing can be decided"
    stage.play("heal")


def cut_off_while_it_becomes_home(stage: Stage) -> None:
    """The network splits in the last step of a primary move, when Raft needs both regions."""
    stage.play(f"{SIX} atomic=seats", "propose a", "pass 2s", "put a seats:k=1", "pass 1s")
    world = stage.world
    move_home(world, PlannedFault(0, "move_home", node=2), Random(1))

    def is_last() -> bool:
        change = world.ring.topology.home_change
        return change is not None and change.joint

    world.schedule.run_until(world.schedule.now + 20_000_000, is_last)
    assert is_last()
    stage.play(*CUT, "put a seats:k=2", "pass 3s")
    assert world.atomic is not None
    assert not world.atomic._open, "writes at home wait for a region that is cut off"
    stage.play("heal")


def given_up_and_alive(stage: Stage) -> None:
    stage.play(SIX, "put b k=1", "pass 1s", *CUT, "pass 5s")
    declare_lost(stage.world, "eu", ["us"])
    stage.play("pass 5s", "put b k=2", "put a k=3", "pass 1s", "heal", "pass 5s")


def both_given_up(stage: Stage) -> None:
    stage.play(SIX, "put b k=1", "pass 1s", *CUT, "pass 5s")
    declare_lost(stage.world, "eu", ["us"])
    declare_lost(stage.world, "us", ["eu"])
    stage.play("pass 5s", "put b k=2", "put a k=3", "pass 1s", "heal", "pass 5s", "put b k=4")


def given_up_while_half_filled(stage: Stage) -> None:
    """All disks of us are new, and the primary region is destroyed before they are filled."""
    stage.play(SIX, "put a k=1", "pass 1s", *CUT)
    new_disks(stage, *US)
    for node in "ace":
        stage.play(f"wipe {node}")
        stage.world.all_machines[stage._member(node)].should_run = False
    declare_lost(stage.world, "us", ["eu"])
    stage.play("pass 20s", "put b k=2", "pass 1s")


def given_up_with_a_table(stage: Stage) -> None:
    """Only the primary region knows about a table when us declares that region lost."""
    stage.play(SIX, *CUT, "pass 5s", "table latest lww", "put a latest:k=1", "pass 1s")
    declare_lost(stage.world, "us", ["eu"])
    stage.play("pass 5s", "heal", "pass 5s")


def asked_where_nobody_is(stage: Stage) -> None:
    """A joining node knows only the addresses of a region that has been destroyed."""
    stage.play(SIX)
    for node in "ace":
        stage.play(f"wipe {node}")
        stage.world.all_machines[stage._member(node)].should_run = False
    add_member(stage.world)
    declare_lost(stage.world, "us", ["eu"])
    stage.play("pass 20s")
    assert all(wish.done for wish in stage.world.membership_requests), (
        "those who go on are never asked"
    )


def lost_while_the_other_one_leaves(stage: Stage) -> None:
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
    assert world.ring.topology.regions == ("us",), "us goes, though nobody else is left"


def left_before_its_region_was_lost(stage: Stage) -> None:
    """A node hands its data to other nodes of eu, which is destroyed before us receives it."""
    stage.play("cluster a b c d e f g n=2 r=2 w=2 regions=eu,us", "pass 2s", *CUT, "cut g b d f")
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


HISTORIES: list[tuple[Callable[[Stage], None], Break, str]] = [
    (only_far_nodes_answer, counts_owners_of_all_regions, "hollow ack"),
    (moved_in_a_cut, awaits_the_owners_of_all_regions, "a next owner waits for the other region"),
    (one_owner_has_missed_it, takes_a_complete_copy_for_all, "missed"),
    (many_writes_cross, sends_writes_to_all_far_owners, "each write crosses once"),
    (restarted_in_a_cut, awaits_the_owners_of_all_regions, "it waits for the other region"),
    (nothing_agrees_with_nothing, believes_new_disks, "renewed"),
    (only_a_new_fallback_answers, believes_fallbacks, "a new fallback is believed"),
    (new_disks_in_a_cut, begins_at_the_first_generation, "set aside"),
    (deleted_in_a_cut, reaps_in_one_region, "reaped unproven"),
    (deleted_in_a_cut, reaps_without_a_region_that_is_away, "reaped unproven"),
    (written_in_a_cut, never_compares_regions, "unhealed"),
    (replaced_in_a_cut, replaces_whom_a_cut_hides, "a region that lives is dead"),
    (decided_in_a_cut, spreads_votes_over_two_regions, "nothing can be decided"),
    (
        cut_off_while_it_becomes_home,
        waits_for_the_next_home_until_it_is_dead,
        "writes at home wait for a region that is cut off",
    ),
    (an_hour_apart, compares_its_clock_with_far_ones, "a region refuses puts"),
    (given_up_and_alive, serves_on_when_it_is_given_up, "given up"),
    (both_given_up, talks_to_whom_it_gave_up, "unavailable"),
    (both_given_up, follows_the_higher_epoch, "unavailable"),
    (given_up_while_half_filled, waits_for_a_region_that_is_gone, "unhealed"),
]

# These scenarios have no deliberate mistake. They guard against false alarms and other bugs in the
# simulator.
JUDGED = (
    left_before_its_region_was_lost,
    lost_while_the_other_one_leaves,
    given_up_with_a_table,
    asked_where_nobody_is,
)

# In these scenarios the test decides the topology, and the planner is disabled.
MOVED = (moved_in_a_cut, one_owner_has_missed_it)


def end_of(told: Callable[[Stage], None]) -> set[str]:
    return ends_as(told, nobody_plans() if told in MOVED else None)


@pytest.mark.parametrize("told", dict.fromkeys([*(told for told, _, _ in HISTORIES), *JUDGED]))
def test_a_history_ends_well(told: Callable[[Stage], None]) -> None:
    assert end_of(told) == set()


@pytest.mark.parametrize(("told", "broken", "convicted"), HISTORIES)
def test_the_rule_that_a_history_guards_is_missed_when_it_is_broken(
    told: Callable[[Stage], None], broken: Break, convicted: str, monkeypatch: Patch
) -> None:
    broken(monkeypatch)
    assert convicted in end_of(told)


def test_a_region_that_gets_an_old_disk_back_may_answer_with_what_that_has() -> None:
    stage = Stage()
    stage.play("cluster a b n=1 r=1 w=1 regions=eu,us", "put b k=1 as old", "pass 1s", "save b")
    stage.play("put a k=2 with old", "pass 1s")
    new_disks(stage, "b")
    stage.play("kill b", "restore b", "cut a b", "start b", "pass 2s", "get b k as read", "pass 1s")
    request = stage._named["read"].request
    assert isinstance(request, Get)
    assert request.outcome().values == (b"1",)
    assert not stage.world.failures


def test_a_region_with_new_disks_begins_with_the_topology_of_today() -> None:
    """With the initial topology, its voters would decide the same epochs a second time."""
    stage = Stage()
    stage.play(SIX, *CUT, "propose a", "pass 1s")
    world = stage.world
    assert world.ring.epoch > 1
    wiped = wiped_region(world, PlannedFault(0, "wiped_region"), Random(1)).split()
    world.heal()
    epochs = [each.node.ring.epoch for each in world.running if each.machine.name in wiped]
    assert epochs == [world.ring.epoch] * 3


def test_checker_catches_a_range_that_ignores_other_regions(monkeypatch: Patch) -> None:
    reads_ranges_in_one_region_only(monkeypatch)
    assert_convicted(draw_spare_nodes, "range differs")


def draw_spare_nodes(seed: int) -> Plan:
    """Generate a short plan without faults whose regions have more nodes than a key has owners."""
    plan = draw_regions(seed)
    plan.members, plan.n, plan.regions, plan.founds_region = 8, 2, REGIONS, False
    plan.tables = (TablePlan("default", 1, 1, Durability.ONE),)
    plan.distances, plan.faults = (), ()
    plan.work = tuple(work for work in plan.work if work.table == "default")[:20]
    return plan
