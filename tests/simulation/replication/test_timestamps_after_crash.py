"""With exact clocks, a later write wins, even if the node of an earlier one had just crashed."""

import pytest

from kvorum.model.quorum import Durability
from kvorum.protocol import clock_monitor
from kvorum.simulator.plans.plan import SECOND, Plan, PlannedFault, PlannedWork, TablePlan
from tests.support.seeds import assert_seeds_pass
from tests.support.stored_plans.guards import assert_checker_catches

pytestmark = pytest.mark.long


def crash_before_network_partition(seed):
    faults = (
        PlannedFault(SECOND // 10, "kill", node=1, duration=SECOND // 10),
        PlannedFault(SECOND, "isolate", node=1, duration=3 * SECOND, dice=seed),
    )
    work = tuple(
        PlannedWork(step * SECOND // 20, step % 3 + 1, kind, "latest", step % 5, seed + step)
        for step, kind in enumerate(["blind", "get"] * 30, 22)
    )
    tables = (
        TablePlan("default", 2, 2, Durability.ONE),
        TablePlan("latest", 1, 1, Durability.ONE, lww=True),
    )
    return Plan(
        seed, 3, 3, 8, tables, clients=3, keys=5, duration=5 * SECOND, faults=faults, work=work
    )


def test_later_write_wins():
    assert_seeds_pass(crash_before_network_partition, 3)


def restarts_the_clock_at_its_lease(patch):
    patch.setattr(clock_monitor, "floor_after_crash", lambda lease, *_: lease)


@pytest.mark.pure
def test_checker_catches_a_clock_that_restarts_at_its_lease(monkeypatch):
    restarts_the_clock_at_its_lease(monkeypatch)
    assert_checker_catches(
        "restarts_the_clock_at_its_lease", crash_before_network_partition, "reordered"
    )
