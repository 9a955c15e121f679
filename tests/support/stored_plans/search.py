"""Finds and shrinks a replacement for a stale or missing plan."""

import os
from collections.abc import Callable, Iterable
from dataclasses import dataclass, replace

from kvorum.cli.tools.simulate import VARIANTS
from kvorum.simulator.plans.plan import Plan
from kvorum.simulator.plans.shrink import ENTRIES, Shrinker
from kvorum.simulator.run import Result
from kvorum.simulator.workloads.transfers import REGION_LOSSES
from tests.support.exploration.workloads import SPECIALIZED

GENERATORS = {
    option.removeprefix(" --") or "default": draw for option, draw in VARIANTS.items()
} | SPECIALIZED
# The command passes its limits to the tests in this variable.
LIMITS_VARIABLE = "KVORUM_PLAN_SEARCH"

# Runs a plan. The result has failures exactly if the run has shown what the plan is meant to show.
Trial = Callable[[Plan], Result]


@dataclass(frozen=True)
class Limits:
    # The number of other seeds with which a stale plan is run.
    reseeds: int = 20
    # The number of plans that are then generated.
    seeds: int = 100
    # The number of runs that may be spent on shrinking a generated plan.
    trials: int = 20

    def encoded(self) -> str:
        return f"{self.reseeds} {self.seeds} {self.trials}"

    @classmethod
    def of_command(cls) -> "Limits | None":
        """Return the limits of the running command, or None in an ordinary run of the tests."""
        encoded = os.environ.get(LIMITS_VARIABLE)
        return cls(*map(int, encoded.split())) if encoded else None


def find_plan(
    trial: Trial, stale: Plan | None, draw: Callable[[int], Plan], first: int, limits: Limits
) -> Plan | None:
    """Try the stale plan with other seeds, and then the plans that ``draw`` generates."""
    if stale is not None:
        seeds = range(stale.seed + 1, stale.seed + 1 + limits.reseeds)
        if found := _first_success(trial, (replace(stale, seed=seed) for seed in seeds)):
            return found[0]
    if found := _first_success(trial, map(draw, range(first, first + limits.seeds))):
        shrinker = _QuickShrinker(*found, trial, limits.trials)
        shrinker.shrink()
        return shrinker.plan
    return None


def _first_success(trial: Trial, plans: Iterable[Plan]) -> tuple[Plan, Result] | None:
    return next(((plan, result) for plan in plans if (result := trial(plan)).failures), None)


class _QuickShrinker(Shrinker):
    """Only removes entries, and stops early, because the plan must be cheap but not minimal."""

    def __init__(self, plan: Plan, result: Result, trial: Trial, trials_max: int) -> None:
        def run(candidate: Plan, until: str) -> Result:
            return result if candidate is plan else trial(candidate)

        super().__init__(plan, result, lambda progress: None, run)
        self._trials_max = trials_max

    def shrink(self) -> None:
        self._drop_late()
        # Operations are most of a plan's entries, and most of the cost of its run.
        for name in dict.fromkeys(("work", *ENTRIES)):
            self._drop_entries(name)

    def _try(self, candidate: Plan) -> bool:
        if candidate.transfers and not any(one.kind in REGION_LOSSES for one in candidate.faults):
            return False  # That workload cannot run without the loss of a region.
        return self.trials < self._trials_max and super()._try(candidate)
