"""Checks that the simulator catches a deliberate mistake, with a stored plan if there is one.

Searching seeds for a run that exposes a mistake can take most of a minute, so small plans that
expose them are stored in ``tests/simulation/plans/mistakes``. ``test_plans.py`` checks that these
plans pass without their mistakes. If a change of the protocol makes a plan miss its mistake, the
seeds are searched again. With ``KVORUM_STORE_PLANS=1``, the new plan is then shrunk and stored.
"""

import os
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

import pytest

from kvorum.simulator.plans.plan import Plan
from kvorum.simulator.plans.plan_file import read_plan, write_plan
from kvorum.simulator.plans.shrink import Shrinker
from kvorum.simulator.run import Result, run_plan
from kvorum.simulator.simulation import checker_of

PLANS = Path(__file__).parents[1] / "simulation" / "plans" / "mistakes"
# The number of seeds in which a checker must catch a deliberate mistake. It leaves a margin,
# because a change to the simulator changes which seeds expose the mistake.
SEEDS_TRIED = 60
TRIALS_MAX = 40


class _QuickShrinker(Shrinker):
    """Stops early, because the plan has to be cheap to run, but need not be minimal."""

    def _try(self, candidate: Plan) -> bool:
        return self.trials < TRIALS_MAX and super()._try(candidate)


def assert_checker_catches(
    draw: Callable[[int], Plan], checker: str, first: int = 1, name: str = ""
) -> None:
    """Assert that ``checker`` catches the mistake that the caller has patched in.

    ``name`` is the name of the mistake's stored plan. The seeds begin at ``first``.
    """
    file = PLANS / f"{name}.toml"
    if file.exists() and _caught(run_plan(read_plan(file.read_text()), until=checker), checker):
        return
    verdicts: dict[str, int] = {}
    for seed in range(first, first + SEEDS_TRIED):
        result = run_plan(draw(seed), until=checker)
        if failures := _caught(result, checker):
            if name and os.environ.get("KVORUM_STORE_PLANS"):
                file.unlink(missing_ok=True)
                if seed > first + 1:  # A stored plan runs twice, so it would save nothing before.
                    _store(file, draw(seed), replace(result, failures=failures))
            return
        for failure in result.failures:
            verdicts.setdefault(checker_of(failure), seed)
    pytest.fail(
        f"{checker!r} did not catch the mistake; first seed at which other checkers failed: "
        f"{verdicts}"
    )


def _caught(result: Result, checker: str) -> list[str]:
    return [failure for failure in result.failures if checker_of(failure) == checker]


def _store(file: Path, plan: Plan, result: Result) -> None:
    shrinker = _QuickShrinker(plan, result, lambda progress: None)
    shrinker.shrink()
    comment = (
        f"With the mistake that this file is named after, the checker {shrinker.kind!r} fails."
    )
    file.write_text(write_plan(shrinker.plan, [comment]))
