"""Applies the random variations that the plans of all workloads share."""

from dataclasses import replace

from kvorum.simulator.plans.generate_clocks import with_wrong_clock
from kvorum.simulator.plans.generate_damage import with_bad_disk
from kvorum.simulator.plans.generate_defaults import with_engine_and_calls
from kvorum.simulator.plans.generate_durations import with_scaled_durations
from kvorum.simulator.plans.generate_stopped_snapshots import with_stopped_snapshot
from kvorum.simulator.plans.generate_thresholds import with_small_thresholds
from kvorum.simulator.plans.plan import Plan


def with_variations(plan: Plan, scale_durations: bool = False) -> Plan:
    """Return the plan as it runs for its seed.

    With ``scale_durations``, the plan has scaled durations whatever its seed is.
    """
    plan = replace(plan, last_outage=True)
    plan = with_scaled_durations(with_engine_and_calls(plan), scale_durations)
    return with_bad_disk(with_wrong_clock(with_small_thresholds(with_stopped_snapshot(plan))))
