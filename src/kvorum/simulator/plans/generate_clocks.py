"""Adds a machine with a wrong clock to a plan of any workload (``faults/clock_faults.py``)."""

from dataclasses import replace
from random import Random
from typing import Final

from kvorum.simulator.plans.plan import SECOND, Plan, PlannedFault

WRONG_CLOCK_SHARE: Final = 0.35
WRONG_CLOCK_KINDS: Final = ("wrong_clock", "start_with_wrong_clock")
ERRORS_SECONDS: Final = (3, 7, 30, 300, 7_200, 2 * 86_400, 90 * 86_400)
EXPIRING_SHARE: Final = 0.5  # Share of the ordinary tables whose values then expire.
TTL_SECONDS: Final = 2


def with_wrong_clock(plan: Plan, share: float = WRONG_CLOCK_SHARE) -> Plan:
    """Give one machine a wrong clock, once or twice, in ``share`` of the plans that have faults."""
    random = Random(f"{plan.seed}/wrong clock")
    kinds = {fault.kind for fault in plan.faults}
    if random.random() >= share or not kinds or "clock_far_off" in kinds:
        return plan
    node, faults = random.randint(1, plan.members), list(plan.faults)
    for _ in range(random.randint(1, 2)):
        at = random.choice((0, random.randrange(plan.duration)))
        duration = random.choice((SECOND // 5, 2 * SECOND, plan.duration, plan.duration))
        error = random.choice((-1, 1)) * random.choice(ERRORS_SECONDS) * SECOND
        faults.append(
            PlannedFault(
                at, random.choice(WRONG_CLOCK_KINDS), node, duration=duration, amount=error
            )
        )
    tables = tuple(
        replace(table, ttl_seconds=TTL_SECONDS)
        if table.name in ("loose", "latest") and random.random() < EXPIRING_SHARE
        else table
        for table in plan.tables
    )
    return replace(plan, tables=tables, faults=tuple(sorted(faults, key=lambda fault: fault.at)))
