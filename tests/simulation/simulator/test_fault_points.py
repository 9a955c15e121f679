"""Fault points in the simulator: a plan enables some, and they fire only during the workload."""

import pytest

from kvorum.base.fault_points import POINTS
from kvorum.simulator.plans.generate import draw_plan
from kvorum.simulator.plans.plan import Plan
from kvorum.simulator.run import Result, Run

CRASH = "put.before_replicate"


def plan_with(seed: int, *points: str) -> Plan:
    plan = draw_plan(seed)
    plan.points = points
    return plan


def run_with_points(seed: int, *points: str) -> Result:
    result = Run(plan_with(seed, *points), keep_trace=True).result()
    assert result.failures == []
    return result


def test_seed_enables_about_a_quarter_of_the_fault_points() -> None:
    live = sum(len(draw_plan(seed).points) for seed in range(400))
    assert 0.2 < live / (400 * len(POINTS)) < 0.3


@pytest.mark.long
def test_disabled_fault_point_is_never_hit() -> None:
    result = run_with_points(5, "repair.drop", "replica.answer_later")
    assert set(result.points) <= {"repair.drop", "replica.answer_later"}
    assert result.points["replica.answer_later"] > 1
    assert not run_with_points(5).points


def test_crash_point_kills_the_node_only_until_faults_are_healed() -> None:
    result = run_with_points(3, CRASH)
    lines = result.text.splitlines()
    hits = [index for index, line in enumerate(lines) if f"fault point {CRASH}" in line]
    assert len(hits) == result.points[CRASH] > 0
    assert "is killed" in lines[hits[0] + 1]
    healed = next(index for index, line in enumerate(lines) if "everything is healed" in line)
    assert max(hits) < healed
