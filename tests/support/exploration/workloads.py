"""Every kind of random simulation, and how to repeat one of its seeds."""

import traceback
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial

from kvorum.cli.tools.simulate import VARIANTS
from kvorum.simulator.run import run_seed
from tests.support import plans
from tests.support.accidents.plans import draw_accidents
from tests.support.accidents.run import Run
from tests.support.api_model import simulated
from tests.support.consistency import run as consistency
from tests.support.failover_plans import draw_failovers, draw_failovers_after_an_outage
from tests.support.machine_comparison.plans import draw_comparison
from tests.support.machine_comparison.run import compare

MODULE = "python -m tests.support.exploration"
# The generators of plans that ``kvorum simulate`` has no option for.
SPECIALIZED = {
    name.removeprefix("draw_").replace("_", "-"): draw
    for name, draw in vars(plans).items()
    if name.startswith("draw_") and draw.__module__ == plans.__name__
} | {"failovers": draw_failovers, "late-region": draw_failovers_after_an_outage}


@dataclass(frozen=True)
class Workload:
    name: str
    # Runs a seed, and returns its failures.
    run: Callable[[int], list[str]]
    # The command that traces a seed, with a placeholder for the seed.
    command: str
    # The number of seeds in each rotation.
    turns: int = 1

    def failures_of(self, seed):
        try:
            return self.run(seed)
        except Exception:
            return [f"exception: {traceback.format_exc()}"]


def _run_plan(draw, seed):
    return run_seed(seed, draw).failures


WORKLOADS = {
    workload.name: workload
    for workload in (
        *(
            Workload(
                option.removeprefix(" --") or "default",
                partial(_run_plan, draw),
                f"kvorum simulate --seed {{}}{option} --trace",
                turns=2 if option else 6,
            )
            for option, draw in VARIANTS.items()
        ),
        Workload(
            "accidents",
            lambda seed: Run(draw_accidents(seed)).run(),
            "python -m tests.support.accidents --seed {}",
            turns=6,
        ),
        Workload(
            "api-model",
            lambda seed: simulated.run_seed(seed).failures,
            "python -m tests.support.api_model --seed {} --trace",
            turns=6,
        ),
        Workload(
            "consistency",
            consistency.run_seed,
            "python -m tests.support.consistency --seed {}",
            turns=6,
        ),
        Workload(
            "machine-comparison",
            lambda seed: compare(draw_comparison(seed)),
            "python -m tests.support.machine_comparison --seed {} --trace",
            turns=2,
        ),
        *(
            Workload(name, partial(_run_plan, draw), f"{MODULE} --only {name} --seed {{}}")
            for name, draw in SPECIALIZED.items()
        ),
    )
}


def rotation(names):
    """Return the workloads in the order of their turns. Each comes once before any comes twice."""
    chosen = [WORKLOADS[name] for name in names]
    rounds = range(max(one.turns for one in chosen))
    return [one for number in rounds for one in chosen if number < one.turns]
