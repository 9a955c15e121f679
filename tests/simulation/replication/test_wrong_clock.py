"""One wrong clock passes all checkers without an exemption, and only because it is corrected."""

import pytest

from kvorum.model.quorum import Durability
from kvorum.protocol.clock_monitor import PeerClocks
from kvorum.simulator.plans.plan import SECOND, Plan, PlannedFault, PlannedWork, TablePlan
from kvorum.simulator.run import run_plan
from kvorum.simulator.runtime.process import SimulatedEnvironment

MONTH = 30 * 86_400 * SECOND
TABLES = (
    TablePlan("default", 2, 2, Durability.ONE),
    TablePlan("fleeting", 1, 1, Durability.ONE, ttl_seconds=2),
)
MISTAKES = {
    "wrong_clock": (PeerClocks, "_has_peers", lambda self: False),
    "start_with_wrong_clock": (SimulatedEnvironment, "clock_wait_us", 0),
}


def plan_with(kind: str, error: int) -> Plan:
    """Return a plan in which the node with the wrong clock is alone at first."""
    work = [
        PlannedWork(step * SECOND // 10, 1, ("blind", "get")[step % 2], "fleeting", step % 9, step)
        for step in range(60)
    ]
    faults = (
        *[PlannedFault(SECOND // 4, "kill", other, duration=2 * SECOND) for other in (1, 3)],
        PlannedFault(SECOND // 2, kind, 2, duration=6 * SECOND, amount=error),
    )
    return Plan(
        1, 3, 3, 8, TABLES, clients=1, keys=9, duration=6 * SECOND, faults=faults, work=tuple(work)
    )


@pytest.mark.long
@pytest.mark.pure
@pytest.mark.parametrize("error", [7 * SECOND, -7 * SECOND, MONTH, -MONTH])
@pytest.mark.parametrize("kind", MISTAKES)
def test_wrong_clock_is_harmless_unless_the_node_believes_it(kind, error, monkeypatch) -> None:
    result = run_plan(plan_with(kind, error))
    assert (result.failures, result.faults[kind], result.fully_checked_share) == ([], 1, 1)
    assert not result.counts["wrong clocks repaired early"]
    monkeypatch.setattr(*MISTAKES[kind])
    monkeypatch.setattr("kvorum.simulator.faults.clock_faults._can_correct", lambda *_: True)
    failures = run_plan(plan_with(kind, error)).failures
    assert any(failure.startswith("expir") for failure in failures), failures
