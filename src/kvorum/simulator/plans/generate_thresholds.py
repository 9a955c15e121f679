"""Lowers the thresholds of ``base/thresholds.py`` in a plan, so that its workload crosses them."""

from dataclasses import replace
from random import Random
from typing import Final

from msgspec import structs

from kvorum.base.thresholds import (
    CONSTANTS,
    RAFT_LOG_BYTES,
    REMEMBERED_PUTS_MAX,
    RETAINED_CHANGES_BYTES,
    RETENTION_US,
    THRESHOLDS,
)
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.plans.plan import Plan, PlannedFault

# Each plan lowers one of these shares of the thresholds.
LOWERED_SHARES: Final = (0.0, 0.2, 0.5, 0.8)
AGING_SHARE: Final = 0.4  # Aging is rarer, because it excuses the gaps in all change feeds.
SHORT_RETRY_WINDOW_MS: Final = 2_000
LOG_BYTES: Final = (0, 1, 2_000, 2_000, 20_000)  # With 0, nodes keep their default.
REPLACEMENT_SHARE: Final = 0.3  # Share of the suitable plans in which all nodes are replaced.
REPLACED_MEMBERS_MAX: Final = 5


def with_small_thresholds(plan: Plan) -> Plan:
    """Return the plan with small values for some of the thresholds that it has not set itself."""
    share = Random(f"{plan.seed}/thresholds").choice(LOWERED_SHARES)
    constants: dict[str, int] = {}
    settings: dict[str, int] = {}
    for name, threshold in THRESHOLDS.items():
        random = Random(f"{plan.seed}/threshold/{name}")
        chance = share * AGING_SHARE if threshold is RETENTION_US else share
        if threshold.small_values and random.random() < chance:
            (constants if name in CONSTANTS else settings)[name] = random.choice(
                threshold.small_values
            )
    plan = replace(plan)
    # The consumer of an atomic table must receive every change.
    if any(table.atomic for table in plan.tables) and constants.pop(RETENTION_US.name, 0):
        plan.avoid(Exemption.TRIMMED_CHANGES)
    # A node at this limit refuses puts for up to a retry window, which the checkers must outwait.
    is_too_long = plan.prompt or plan.config.retry_window_ms > SHORT_RETRY_WINDOW_MS
    if is_too_long and settings.pop(REMEMBERED_PUTS_MAX.name, 0):
        plan.avoid(Exemption.OVERLOAD)
    config = structs.replace(plan.config, **settings)
    return replace(plan, config=config, thresholds=constants | plan.thresholds)


def with_small_logs(plan: Plan, retained_bytes: tuple[int, ...]) -> Plan:
    """Return the plan with small Raft logs, and one of the given limits on stored changes."""
    random = Random(f"{plan.seed}/retention")
    faults = list(plan.faults)
    is_suitable = faults and not plan.regions and plan.members <= REPLACED_MEMBERS_MAX
    if is_suitable and random.random() < REPLACEMENT_SHARE:
        at = random.randrange(plan.duration // 2, plan.duration)
        faults.append(PlannedFault(at, "replace_all"))
    sizes = {
        RAFT_LOG_BYTES.name: random.choice(LOG_BYTES),
        RETAINED_CHANGES_BYTES.name: random.choice(retained_bytes),
    }
    return replace(
        plan,
        thresholds={name: size for name, size in sizes.items() if size},
        faults=tuple(sorted(faults, key=lambda fault: fault.at)),
    )
