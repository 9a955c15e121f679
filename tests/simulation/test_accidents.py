"""Two overlapping accidents leave callers no worse off, and the checks catch harmful reactions."""

import pytest
from msgspec.structs import replace

from kvorum.features.atomic.raft.leadership_transfer import LeadershipTransfer
from kvorum.features.rebalancing.transitions import MoveTransitions
from kvorum.protocol.health.handover import Handover
from kvorum.protocol.health.survey import RefillSurvey
from kvorum.protocol.health.verdict import Verdict
from kvorum.simulator.runtime.damage_repair import SimulatedRepair
from kvorum.simulator.simulation import checker_of
from kvorum.status import availability
from kvorum.status.availability import _outage_seen_by
from tests.support.accidents.plans import (
    ALL,
    Accident,
    AccidentPlan,
    draw_accidents,
    draw_pair,
    draw_repair,
)
from tests.support.accidents.run import Run

pytestmark = pytest.mark.long


@pytest.mark.parametrize("seed", range(1, 31))
def test_seed_passes(seed):
    assert Run(draw_pair(seed)).run() == []


@pytest.mark.parametrize(
    "seed",
    [
        *range(31, 41),
        5201,
        5227,
        5288,
        5539,
        5544,
        5648,
        91033,
        91066,
        91196,
        200102,
        200186,
        400106,
        7300229,
        7500010,
    ],
)
def test_further_seed_passes(seed):
    assert Run(draw_pair(seed)).run() == []


@pytest.mark.parametrize("seed", [7400128, 7400159, 7400336, 7400393])
def test_seed_that_damages_every_owner_of_a_partition_passes(seed):
    assert Run(draw_repair(seed)).run() == []


@pytest.mark.parametrize(
    ("damage", "target"), [("unreadable row", "a"), ("lost log end", "a"), ("hidden row", ALL)]
)
def test_node_can_join_two_nodes_after_their_only_voter_has_refilled(damage, target):
    plan = AccidentPlan(812000395, 2, (Accident(damage, target), Accident("join", "b", 8)))
    assert Run(plan).run() == []


@pytest.mark.parametrize("seed", [914000232, 914000347])
def test_unreadable_row_costs_neither_its_neighbors_nor_the_replicas_vote(seed):
    assert Run(draw_accidents(seed)).run() == []


def test_rolled_back_node_keeps_the_records_that_a_refilling_owner_has_not_received():
    run = Run(draw_repair(7500455))
    assert run.run() == []
    machine = run.world.machines[1]
    assert machine.repair.report.is_in_place
    assert machine.process.node.stale_copies.count


def refills_without_a_handover(patch):
    patch.setattr(Handover, "is_finished", lambda self: True)
    patch.setattr(RefillSurvey, "conclude", lambda self, responses: Verdict.REFILL)


def stays_down_until_all_owners_are_up(patch):
    may_start = SimulatedRepair.may_start

    def waits(self):
        others = [one for one in self._machine.world.machines.values() if one is not self._machine]
        is_blocked = self.report.is_in_place and not all(one.process for one in others)
        return not is_blocked and may_start(self)

    patch.setattr(SimulatedRepair, "may_start", waits)


def steps_down_without_a_successor(patch):
    patch.setattr(LeadershipTransfer, "_offer_leadership", leader_steps_down)


def leader_steps_down(transfer, leader):
    core = transfer._core
    core.timers.at(core.env.now, lambda: leader.groups.step_down(leader.log))


def transfers_without_a_disk_check(patch):
    patch.setattr(LeadershipTransfer, "_can_elect_successor", lambda self, partition: True)


def replaces_without_a_disk_check(patch):
    patch.setattr(MoveTransitions, "needs_disk_check", lambda self, entry: False)


def status_ignores_the_old_owners(patch):
    def settled(topology):
        entries = tuple(replace(one, next_owners=(), last_owners=()) for one in topology.partitions)
        return replace(topology, partitions=entries)

    patch.setattr(
        availability,
        "_outage_seen_by",
        lambda topology, *rest: _outage_seen_by(settled(topology), *rest),
    )


MISTAKES = [
    (refills_without_a_handover, "lost", 2, ("kill", "b"), ("hidden row", "a", 3)),
    (stays_down_until_all_owners_are_up, "unavailable", 3, ("kill", "c"), ("hidden row", "a", 1)),
    (steps_down_without_a_successor, "worse", 3, ("hung disk", ALL), ("wrong clock", "a", 0)),
    (transfers_without_a_disk_check, "worse", 2, ("lost log end", "b"), ("hung disk", "a", 3)),
    (replaces_without_a_disk_check, "worse", 6, ("hung disk", "b"), ("replacement", "f", 3)),
    (status_ignores_the_old_owners, "status", 6, ("replacement", "f"), ("kill", "e", None)),
]


@pytest.mark.parametrize(("mistake", "check", "nodes", "first", "second"), MISTAKES)
def test_harmful_reaction_is_caught(mistake, check, nodes, first, second, monkeypatch):
    for seed in range(1, 6):
        plan = AccidentPlan(seed, nodes, (Accident(*first), Accident(*second)))
        with monkeypatch.context() as patch:
            mistake(patch)
            failures = Run(plan).run()
        if check in map(checker_of, failures):
            assert Run(plan).run() == []
            return
    pytest.fail(f"no seed fails the check {check!r}")
