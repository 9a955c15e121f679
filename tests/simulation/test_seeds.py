"""Every guarantee holds for a fixed set of seeds, with all the faults that they generate."""

from itertools import count

import pytest

from kvorum.base.operating_system import usable_cores
from kvorum.base.thresholds import CONSTANTS
from kvorum.simulator.plans.generate import LARGE_CLUSTER_SIZES, draw_plan
from kvorum.simulator.plans.generate_backup import draw_backup
from kvorum.simulator.plans.generate_continuous import draw_continuous
from kvorum.simulator.plans.generate_dynamodb import draw_dynamodb
from kvorum.simulator.plans.generate_feeds import draw_feeds
from kvorum.simulator.plans.generate_follow import draw_follow
from kvorum.simulator.plans.generate_forgetting import draw_forgetting
from kvorum.simulator.plans.generate_listings import draw_listings
from kvorum.simulator.plans.generate_multi_region import draw_regions
from kvorum.simulator.plans.plan import Plan
from kvorum.simulator.plans.variations import with_variations
from kvorum.simulator.run import Result, Totals, run_plan, run_seed, run_seeds
from tests.simulation.mistakes.core import PlanGenerator
from tests.support.plans import (
    draw_afters,
    draw_atomic,
    draw_busy_home,
    draw_cuts,
    draw_frozen_leader,
    draw_home,
    draw_ranges,
    draw_region_ranges,
    draw_slow_links,
    draw_users,
)
from tests.support.seeds import assert_seeds_pass, first_seed

BATCHES = 15  # The seeds are split into batches, so that parallel test workers can share them.
SEEDS_PER_BATCH = 2

MANY_SEEDS = 400
OPERATIONS_MIN = 150  # The minimum average per seed.
FAULTS_MIN = 5
OTHER_SEEDS_MAX = 200
PROCESSES = max(2, usable_cores())
FULLY_CHECKED_SHARE_MIN = 0.8


def draw_large_cluster(seed: int) -> Plan:
    plans = map(draw_plan, count(100 * seed))
    return next(plan for plan in plans if plan.members in LARGE_CLUSTER_SIZES)


# The thresholds that the default workload rarely or never crosses, by a workload that does.
OTHER_WORKLOADS = {
    draw_dynamodb: (
        "item_page_bytes skipped_max checkpoint_every transaction_timeout_us backfill_items "
        "replica_read_bytes occupied_max dead_range_records dead_ranges_max running_due_calls_max"
        " horizons_max unread_horizons_max"
    ),
    draw_feeds: (
        "raft_log_bytes save_after_entries tracked_tables_max append_bytes_max retention_us "
        "retained_changes_bytes history_page_entries history_page_bytes changes_page_bytes"
        " put_ids_per_row"
    ),
    draw_continuous: "retained_wal_bytes wal_page_bytes backup_page_rows expired_data_grace_us",
    draw_backup: "restore_run_records",
    draw_listings: "key_page_bytes record_page_bytes listed_record_bytes",
    draw_ranges: "range_page_bytes",
    draw_follow: "consumer_notes_max",
    draw_forgetting: "forget_after_s",
    draw_large_cluster: "idle_peer_us queued_messages_max",
    draw_regions: "busy_rounds_max",
}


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
@pytest.mark.timeout(3600)  # It needs over ten minutes of CPU time, at the lowest priority.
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
    run_other_workloads(totals, first)
    assert not totals.thresholds_never_crossed


def run_other_workloads(totals: Totals, first: int) -> None:
    """Run the seeds that may cross a threshold which no seed has crossed yet."""
    for draw, names in OTHER_WORKLOADS.items():
        for seed in range(first, first + OTHER_SEEDS_MAX):
            missing = set(names.split()).intersection(totals.thresholds_never_crossed)
            if not missing:
                break
            plan = with_variations(draw(seed))
            if any(name in plan.thresholds or name not in CONSTANTS for name in missing):
                result = run_plan(plan)
                assert not result.failures, f"{draw.__name__}({seed})"
                totals.add(result)


@pytest.mark.long
@pytest.mark.parametrize(
    ("draw", "seeds"),
    [
        (draw_afters, 8),
        (draw_atomic, 8),
        (draw_cuts, 12),
        (draw_frozen_leader, 6),
        (draw_home, 10),
        (draw_busy_home, 3),
        (draw_ranges, 8),
        (draw_region_ranges, 8),
        (draw_slow_links, 8),
        (draw_users, 6),
        (draw_regions, 20),
    ],
)
def test_guarantees_hold_for_each_specialized_kind_of_simulation(
    draw: PlanGenerator, seeds: int
) -> None:
    assert_seeds_pass(draw, seeds)
