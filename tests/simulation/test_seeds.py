"""Every guarantee holds for a fixed set of seeds, with all the faults that they generate."""

from itertools import product

import pytest

from kvorum.operating_system import usable_cores
from kvorum.simulator.plans.generate_continuous import draw_continuous
from kvorum.simulator.plans.generate_dynamodb import draw_dynamodb
from kvorum.simulator.plans.generate_feeds import draw_feeds
from kvorum.simulator.plans.generate_follow import draw_follow
from kvorum.simulator.plans.generate_forgetting import draw_forgetting
from kvorum.simulator.plans.generate_listings import draw_listings
from kvorum.simulator.plans.generate_multi_region import draw_regions
from kvorum.simulator.plans.generate_thresholds import with_small_thresholds
from kvorum.simulator.run import Result, Totals, run_plan, run_seed, run_seeds
from kvorum.thresholds import CONSTANTS
from tests.simulation.mistakes.core import PlanGenerator
from tests.support.plans import (
    draw_afters,
    draw_atomic,
    draw_busy_home,
    draw_cuts,
    draw_home,
    draw_ranges,
    draw_region_ranges,
    draw_users,
)
from tests.support.seeds import assert_seeds_pass, first_seed

BATCHES = 6  # The seeds are split into batches, so that parallel test workers can share them.
SEEDS_PER_BATCH = 5

MANY_SEEDS = 400
OPERATIONS_MIN = 150  # The minimum average per seed.
FAULTS_MIN = 5
FULLY_CHECKED_SHARE_MIN = 0.8
OTHER_WORKLOADS = (
    draw_dynamodb,
    draw_feeds,
    draw_follow,
    draw_listings,
    draw_continuous,
    draw_forgetting,
    draw_ranges,
)
OTHER_SEEDS_MAX = 60
PROCESSES = max(2, usable_cores())


def check(result: Result) -> None:
    replay = f"kvorum simulate --seed {result.seed} --trace"
    assert not result.failures, "\n".join([*result.failures, f"replay: {replay}"])


@pytest.mark.parametrize(
    "part", [0, *(pytest.param(part, marks=pytest.mark.long) for part in range(1, BATCHES))]
)
def test_guarantees_hold_for_a_few_seeds(part: int) -> None:
    first = first_seed() + part * SEEDS_PER_BATCH
    for seed in range(first, first + SEEDS_PER_BATCH):
        check(run_seed(seed))


@pytest.mark.long
@pytest.mark.timeout(1200)
@pytest.mark.exhaustive
def test_guarantees_hold_for_many_seeds() -> None:
    totals = Totals()
    first = first_seed() + BATCHES * SEEDS_PER_BATCH
    for result in run_seeds(range(first, first + MANY_SEEDS), PROCESSES):
        totals.add(result)
        check(result)
    assert totals.operations >= OPERATIONS_MIN * totals.seeds
    assert totals.fault_count >= FAULTS_MIN * totals.seeds
    assert totals.inside * 2 >= totals.seeds, "half must stay within the fault model"
    assert not totals.points_never_hit, "each fault point of the code is hit by some seed"
    assert totals.counts["quorums healed"] * 3 >= totals.seeds, "too few partial heals"
    assert totals.counts["put ok"] * 2 > totals.operations // 4, "too few puts succeeded"
    assert totals.fully_checked_share >= FULLY_CHECKED_SHARE_MIN, totals.exemptions
    # The other workloads run for as long as some threshold has not been crossed.
    for seed, draw in product(range(first, first + OTHER_SEEDS_MAX), OTHER_WORKLOADS):
        plan, missing = with_small_thresholds(draw(seed)), totals.thresholds_never_crossed
        if any(name in plan.thresholds or name not in CONSTANTS for name in missing):
            result = run_plan(plan)
            assert not result.failures, f"{draw.__name__}({seed})"
            totals.add(result)
    assert not totals.thresholds_never_crossed


@pytest.mark.long
@pytest.mark.parametrize(
    ("draw", "seeds"),
    [
        (draw_afters, 8),
        (draw_atomic, 8),
        (draw_cuts, 12),
        (draw_home, 10),
        (draw_busy_home, 3),
        (draw_ranges, 8),
        (draw_region_ranges, 8),
        (draw_users, 6),
        (draw_regions, 20),
    ],
)
def test_guarantees_hold_for_each_specialized_kind_of_simulation(
    draw: PlanGenerator, seeds: int
) -> None:
    assert_seeds_pass(draw, seeds)
