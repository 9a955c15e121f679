"""Generates a random plan in which consumers read the change feeds of several atomic tables.

The plan extends the one that ``draw_plan`` or ``draw_regions`` generates for the same seed, and has
all of its faults.
"""

from random import Random
from typing import Final

from msgspec import structs

from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.plans.generate import draw_fault, draw_plan
from kvorum.simulator.plans.generate_multi_region import LOG_LOSSES, draw_regions
from kvorum.simulator.plans.generate_thresholds import with_small_logs
from kvorum.simulator.plans.plan import Plan

REGIONS_SHARE: Final = 0.35  # Share of the plans with two regions.
PROMOTION_SHARE: Final = 0.3  # Share of those in which the primary role moves.
# Raft logs are compacted after two retry windows, which must fit into a run.
RETRY_WINDOW_MS: Final = 2_000
# Each node's space for changes. Only the busy table can need more than an equal share of it.
RETAINED_BYTES: Final = (52_000, 52_000, 500_000)


def draw_feeds(seed: int) -> Plan:
    """Generate a plan with the workload of ``workloads/feeds.py``."""
    random = Random(f"{seed}/feeds")
    plan = draw_regions(seed) if random.random() < REGIONS_SHARE else draw_plan(seed)
    plan.feeds = True
    plan.config = structs.replace(plan.config, retry_window_ms=RETRY_WINDOW_MS)
    if any(fault.kind in LOG_LOSSES for fault in plan.faults):
        plan.avoid(Exemption.FAILOVER.when(random.random() < PROMOTION_SHARE))
    elif plan.regions and random.random() < PROMOTION_SHARE:
        faults = (*plan.faults, draw_fault(plan, random, "move_home"))
        plan.faults = tuple(sorted(faults, key=lambda fault: fault.at))
    # The consumer of the plan's own atomic table expects no discarded changes.
    has_atomic_table = any(table.atomic for table in plan.tables)
    plan.avoid(Exemption.TRIMMED_CHANGES.when(has_atomic_table))
    return with_small_logs(plan, (0,) if has_atomic_table else RETAINED_BYTES)
