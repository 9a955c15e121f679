"""Extends a plan so that its stored changes are compacted, trimmed and moved during the run."""

from dataclasses import replace
from random import Random
from typing import Final

from kvorum.simulator.plans.plan import Plan, PlannedFault

LOG_BYTES: Final = (0, 1, 2_000, 2_000, 20_000)  # With 0, nodes keep their default.
REPLACEMENT_SHARE: Final = 0.3  # Share of the suitable plans in which all nodes are replaced.
REPLACED_MEMBERS_MAX: Final = 5


def with_small_logs(plan: Plan, retained_bytes: tuple[int, ...]) -> Plan:
    """Return the plan with small Raft logs, and one of the given limits on stored changes."""
    random = Random(f"{plan.seed}/retention")
    faults = list(plan.faults)
    is_suitable = faults and not plan.regions and plan.members <= REPLACED_MEMBERS_MAX
    if is_suitable and random.random() < REPLACEMENT_SHARE:
        at = random.randrange(plan.duration // 2, plan.duration)
        faults.append(PlannedFault(at, "replace_all"))
    return replace(
        plan,
        log_bytes_max=random.choice(LOG_BYTES),
        retained_bytes_max=random.choice(retained_bytes),
        faults=tuple(sorted(faults, key=lambda fault: fault.at)),
    )
