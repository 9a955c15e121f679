"""Generates a random plan in which members are down for longer than ``forget_after_s``.

They return at the end of the run, when the cluster may have forgotten them.
"""

from dataclasses import replace
from random import Random
from typing import Final

import msgspec

from kvorum.base.config import NodeConfig
from kvorum.model.quorum import Durability
from kvorum.simulator.plans.generate import INSIDE, draw_fault, draw_plan
from kvorum.simulator.plans.plan import SECOND, Plan, PlannedFault, TablePlan

DURATION_US: Final = 30 * SECOND
OUTAGES: Final = ("kill", "power_loss", "clean_restart", "pause", "isolate")
REGIONS_SHARE: Final = 0.15  # Share of the plans with two regions.
STAGGERED_SHARE: Final = 0.6  # Share of the larger plans with a second, later outage.
STAGGERED_MEMBERS_MIN: Final = 5
# Share of the plans in which no node crashes and returns, which would keep the dead members.
CRASHLESS_SHARE: Final = 0.6
CRASHLESS_FAULTS: Final = ("leave", "join", "pause", "cut_pair", "isolate", "slow_disk", "reset")
TABLES: Final = (
    TablePlan("default", 2, 2, Durability.QUORUM),
    TablePlan("loose", 2, 2, Durability.ONE),
    TablePlan("seats", 2, 2, Durability.QUORUM, atomic=True),
)
# The alternatives to the second table. With ``w=1``, no member may be forgotten.
LOOSE_TABLES: Final = (
    *[TABLES[1], TablePlan("loose", 2, 2, Durability.NONE)] * 2,
    TablePlan("loose", 1, 1, Durability.ONE),
)


def draw_forgetting(seed: int) -> Plan:
    """Generate a plan with a long outage, often a second failure, and some ordinary faults."""
    random = Random(f"{seed}/forgetting")
    plan = Plan(seed, random.randint(4, 6), 3, 8, TABLES, keys=30, duration=DURATION_US)
    if random.random() < REGIONS_SHARE:
        plan.members, plan.regions = 8, ("eu", "us")
    plan.config = NodeConfig(
        probe_interval_ms=500,
        peer_dead_timeout_ms=1_500,
        replace_after_s=2,
        forget_after_s=random.randint(2, 6),
    )
    ordinary = draw_plan(seed)
    plan.clients, plan.client_timeout = ordinary.clients, ordinary.client_timeout
    failure_at = random.randrange(4 * SECOND, 7 * SECOND)
    plan.faults = _draw_faults(plan, random, failure_at)
    # Half of the operations run just before the failure, so that some are not fully replicated.
    periods = ((failure_at - SECOND, failure_at), (0, DURATION_US))
    work = [
        replace(
            operation,
            at=random.randrange(*random.choice(periods)),
            table=random.choices(TABLES, (3, 1, 1))[0].name,
            key=random.randrange(plan.keys),
        )
        for operation in ordinary.work
        if operation.kind != "drop"
    ]
    plan.work = tuple(sorted(work, key=lambda operation: operation.at))
    plan.tables = (TABLES[0], random.choice(LOOSE_TABLES), TABLES[2])
    if random.random() < CRASHLESS_SHARE:
        plan.faults = tuple(map(_without_crash, plan.faults))
    plan.inside = all(fault.kind != "wiped_disk" for fault in plan.faults)
    return plan


def _without_crash(fault: PlannedFault) -> PlannedFault:
    """Return the fault if its node keeps its memory or stays down, and otherwise a clean stop."""
    if fault.kind in CRASHLESS_FAULTS or fault.duration >= DURATION_US:
        return fault
    return PlannedFault(fault.at, "clean_restart", fault.node, duration=fault.duration)


def _draw_faults(plan: Plan, random: Random, at: int) -> tuple[PlannedFault, ...]:
    first, second, lagging = random.sample(range(1, plan.members + 1), 3)
    faults = [
        PlannedFault(at - SECOND, "kill", lagging, duration=SECOND + SECOND // 10),
        PlannedFault(at, random.choice(OUTAGES), first, duration=DURATION_US),
    ]
    around = at + random.randrange(-2 * SECOND, 4 * SECOND)
    faults += random.choice(
        (
            [],
            [PlannedFault(around, "leave", first)],
            [PlannedFault(around, "join")],
            [PlannedFault(at, "kill", second, duration=random.choice((8 * SECOND, DURATION_US)))],
            [PlannedFault(at, "wiped_disk", second, duration=SECOND)],
        )
    )
    if plan.members >= STAGGERED_MEMBERS_MIN and random.random() < STAGGERED_SHARE:
        # Another node dies when the first has been replaced, and may return before it.
        later = at + random.randrange(5 * SECOND, 9 * SECOND)
        duration = random.choice((10 * SECOND, DURATION_US))
        faults.append(PlannedFault(later, random.choice(OUTAGES), lagging, duration=duration))
        if random.randrange(2):
            plan.config = msgspec.structs.replace(plan.config, forget_after_s=0)
    faults += [draw_fault(plan, random, random.choice(INSIDE)) for _ in range(random.randrange(7))]
    return tuple(sorted(faults, key=lambda fault: fault.at))
