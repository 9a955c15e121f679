"""Asserts that a stored plan still guards its fix or its checker.

``tests/simulation/conftest.py`` marks each test that calls one of these assertions directly, so
that ``make plans`` finds it. During that command, they replace a stale plan instead of failing.
"""

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from kvorum.base.probes import PROBES, REACHED
from kvorum.simulator.plans.plan import Plan
from kvorum.simulator.plans.plan_file import write_plan
from kvorum.simulator.plans.variations import with_variations
from kvorum.simulator.run import Result, run_plan
from kvorum.simulator.simulation import checker_of
from tests.support.stored_plans.files import MISTAKES, StoredPlan
from tests.support.stored_plans.search import GENERATORS, Limits, Trial, find_plan


def assert_checker_catches(
    name: str, draw: Callable[[int], Plan], checker: str, first: int = 1
) -> None:
    """Assert that ``checker`` catches the mistake that the caller has planted, in a stored plan.

    ``name`` is that of the mistake. If it has several plans, a hyphen and a suffix tell them apart.
    The search for a new plan calls ``draw`` with the seeds from ``first`` on.
    """
    file = MISTAKES / f"{name}.toml"
    comment = [f"With the mistake that this file is named after, the checker {checker!r} fails."]
    goal = f"make the checker {checker!r} fail"
    _assert_is_current(file, comment, goal, partial(_run_until_caught, checker), draw, first)


def assert_plan_reaches_its_probe(file: Path) -> None:
    """Assert that a regression plan violates no invariant, and reaches the probe that it names."""
    stored = StoredPlan.read(file)
    probe, draw = stored.probe, GENERATORS[stored.generator]
    goal = f"reach the probe {probe} ({PROBES[probe]})"
    trial = partial(_run_to_probe, probe)
    _assert_is_current(file, [], goal, trial, lambda seed: with_variations(draw(seed)), 1)


def _run_until_caught(checker: str, plan: Plan) -> Result:
    result = run_plan(plan, until=checker)
    return replace(result, failures=[one for one in result.failures if checker_of(one) == checker])


def _run_to_probe(probe: str, plan: Plan) -> Result:
    before = REACHED[probe]
    result = run_plan(plan)
    if result.failures:  # Not even a search may pass over a violation.
        shown = [write_plan(plan, ["The failing plan:"])] if Limits.of_command() else []
        pytest.fail("\n".join([*result.failures, *shown]))
    return replace(result, failures=[f"probe: {probe}"] if REACHED[probe] > before else [])


def _assert_is_current(
    file: Path, comment: list[str], goal: str, trial: Trial, draw: Callable[[int], Plan], first: int
) -> None:
    stored = StoredPlan.read(file) if file.exists() else None
    if stored is not None and trial(stored.plan).failures:
        return
    limits = Limits.of_command()
    if limits is None:
        state = "is missing, but must" if stored is None else "is stale, and does not"
        pytest.fail(
            f"the plan {file.name} {state} {goal}. Run `make plans` to find and store a new plan",
            pytrace=False,
        )
    plan = find_plan(trial, stored.plan if stored else None, draw, first, limits)
    if plan is None:
        pytest.fail(
            f"found no plan for {file.name} that can {goal}. Check that the code is still there, "
            "and try more plans with `python -m tests.support.stored_plans --reseeds N --seeds N`",
            pytrace=False,
        )
    StoredPlan(plan, stored.comment if stored else comment).write(file)
