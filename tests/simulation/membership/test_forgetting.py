"""Forgetting dead members loses no write, with any durability and under all kinds of faults."""

from dataclasses import replace
from functools import partial

import pytest

from kvorum.base.config import NodeConfig
from kvorum.features.rebalancing import disk_losses, forgetting
from kvorum.features.rebalancing.progress_reporter import ProgressReporter
from kvorum.model.quorum import Durability
from kvorum.simulator.plans.generate_forgetting import TABLES, draw_forgetting
from kvorum.simulator.plans.plan import SECOND, Plan, PlannedFault, PlannedWork
from kvorum.simulator.run import run_plan
from tests.simulation.mistakes.core import Mistake, Patch
from tests.support.seeds import first_seed
from tests.support.stored_plans.guards import assert_checker_catches

pytestmark = pytest.mark.long
OTHERS = (1, 2, 3)


def test_forgetting_loses_no_quorum_write_under_faults() -> None:
    for seed in range(first_seed(), first_seed() + 2):
        result = run_plan(draw_forgetting(seed))
        assert not result.failures, "\n".join([*result.failures, f"draw_forgetting({seed})"])


def draw_lost_quorum(second: PlannedFault, seed: int) -> Plan:
    """Generate a plan in which only d and e store some writes. Then e dies, and d fails too."""
    config = NodeConfig(replace_after_s=4, forget_after_s=4)
    faults = [PlannedFault(3 * SECOND, "kill", node, duration=3 * SECOND) for node in (1, 2, 3)]
    faults += [second, PlannedFault(second.at, "kill", 5, duration=40 * SECOND)]
    work = tuple(PlannedWork(4 * SECOND, 1, "blind", "default", key, key) for key in range(20))
    plan = Plan(seed, 5, 3, 8, TABLES[:1], config=config, clients=1, keys=20, duration=40 * SECOND)
    plan.faults, plan.work = tuple(faults), work
    return plan


def overlooks_lost_disks(patch: Patch) -> None:
    patch.setattr(disk_losses.DiskLosses, "_add", lambda *_: None)


def forgets_members_by_the_clock_alone(patch: Patch) -> None:
    patch.setattr(forgetting, "topology_obstacle", lambda *_: "")
    patch.setattr(forgetting, "sharing_partitions", lambda *_: [])
    patch.setattr(forgetting.Forgetting, "_objections", lambda *_: iter(()))


@pytest.mark.parametrize(
    ("mistake", "fault", "seconds", "checker"),
    [
        (overlooks_lost_disks, "wiped_disk", 1, "lost"),
        (forgets_members_by_the_clock_alone, "kill", 40, "forgotten"),
    ],
)
def test_checker_catches_a_member_that_is_forgotten_with_a_quorums_writes(
    mistake: Mistake, fault: str, seconds: int, checker: str, monkeypatch: Patch
) -> None:
    draw = partial(draw_lost_quorum, PlannedFault(5 * SECOND, fault, 4, duration=seconds * SECOND))
    # After a lost disk, a dead owner is not even replaced, which would hide the mistakes.
    # Forgetting must be safe even without the reports of such losses.
    monkeypatch.setattr(ProgressReporter, "incomplete_partitions", lambda self: [])
    result = run_plan(draw(1))
    assert (result.failures, result.counts["members forgotten"]) == ([], 0)
    mistake(monkeypatch)
    assert_checker_catches(mistake.__name__, draw, checker)


def draw_single_copy(w: int, durability: Durability, seed: int) -> Plan:
    """Generate a plan that leaves the latest writes only on d, which then stays down.

    With ``w=1``, d is cut off while it accepts them. Otherwise the disks of the other nodes are
    slow, and all nodes lose power.
    """
    table = replace(TABLES[0], w=w, durability=durability)
    config = NodeConfig(peer_dead_timeout_ms=1_500, replace_after_s=2, forget_after_s=4)
    plan = Plan(seed, 4, 3, 8, (table,), config=config, clients=2, keys=20, duration=25 * SECOND)
    begin, end = 4 * SECOND, 4 * SECOND + SECOND // 2
    if w == 1:
        faults = [PlannedFault(begin, "isolate", 4, duration=SECOND)]
    else:
        faults = [PlannedFault(begin, "slow_disk", n, duration=SECOND, amount=500) for n in OTHERS]
        faults += [PlannedFault(end, "power_loss", node, duration=SECOND) for node in OTHERS]
    plan.faults = (*faults, PlannedFault(end, "power_loss", 4, duration=20 * SECOND))
    plan.work = tuple(
        PlannedWork(begin + 5_000 * key, 1 + key % 2, "blind", "default", key % 20, key)
        for key in range(1, 60)
    )
    return plan


def overlooks_crashes(patch: Patch) -> None:
    patch.setattr(disk_losses.DiskLosses, "on_own_loss", lambda self: None)


def overlooks_tables_with_one_acknowledgment(patch: Patch) -> None:
    add = disk_losses.DiskLosses._add

    def add_after_losses(self: disk_losses.DiskLosses, members: list[int], cause: str) -> None:
        add(self, [] if cause == disk_losses.SINGLE_ACK else members, cause)

    patch.setattr(disk_losses.DiskLosses, "_add", add_after_losses)


@pytest.mark.parametrize(
    ("mistake", "w", "durability"),
    [
        (overlooks_crashes, 2, Durability.ONE),
        (overlooks_crashes, 2, Durability.NONE),
        (overlooks_tables_with_one_acknowledgment, 1, Durability.QUORUM),
    ],
)
def test_checker_catches_a_member_that_is_forgotten_with_the_only_replica_of_a_write(
    mistake: Mistake, w: int, durability: Durability, monkeypatch: Patch
) -> None:
    draw = partial(draw_single_copy, w, durability)
    result = run_plan(draw(1))
    assert (result.failures, result.counts["members forgotten"]) == ([], 0)
    mistake(monkeypatch)
    assert_checker_catches(f"{mistake.__name__}-{durability.name.lower()}", draw, "lost")
