"""Applies the random variations that the plans of all workloads share."""

from dataclasses import replace
from random import Random
from typing import Final

from kvorum.simulator.plans.generate_clocks import with_wrong_clock
from kvorum.simulator.plans.generate_damage import with_bad_disk
from kvorum.simulator.plans.generate_durations import with_scaled_durations
from kvorum.simulator.plans.generate_thresholds import with_small_thresholds
from kvorum.simulator.plans.plan import Plan

# A seed has the ring layout if its random number is in this range. Moving the range would change
# the runs of seeds that tests name.
RING_LAYOUT_RANGE: Final = (0.5, 0.75)


def has_table_layout(seed: int) -> bool:
    """Return whether the cluster of a seed begins with the table layout, as three in four do."""
    low, high = RING_LAYOUT_RANGE
    return not low <= Random(f"{seed}/layout").random() < high


def with_variations(plan: Plan, scale_durations: bool = False) -> Plan:
    """Return the plan as it runs for its seed.

    With ``scale_durations``, the plan has scaled durations whatever its seed is.
    """
    plan = with_scaled_durations(plan, scale_durations)
    plan = replace(plan, table_layout=has_table_layout(plan.seed))
    if plan.disk_bytes:
        return plan  # Such a plan sets its limits in proportion to its disks.
    return with_bad_disk(with_wrong_clock(with_small_thresholds(plan)))
