"""Generates a random plan in which a snapshot is restored while the only witness is absent.

One owner misses the writes that follow the snapshot. The other owner stalls or fails at the
restore, for less or for more time than the restored node waits for it.
"""

from dataclasses import replace
from random import Random
from typing import Final

from kvorum.base.config import NodeConfig
from kvorum.model.quorum import Durability
from kvorum.simulator.plans.generate import INSIDE, SEED_RANGE, draw_fault, draw_plan
from kvorum.simulator.plans.generate_forgetting import OUTAGES
from kvorum.simulator.plans.plan import SECOND, Plan, PlannedFault, TablePlan

TABLES: Final = (
    TablePlan("default", 2, 2, Durability.QUORUM),
    TablePlan("seats", 2, 2, Durability.QUORUM, atomic=True),
)
SNAPSHOT_AT_US: Final = 4 * SECOND
ABSENCES_US: Final = (SECOND // 3, 3 * SECOND, 7 * SECOND, 9 * SECOND)


def draw_snapshots(seed: int) -> Plan:
    """Generate a plan with a rollback, two outages beside it, and a few ordinary faults."""
    random = Random(f"{seed}/snapshots")
    plan = Plan(seed, random.choice((3, 3, 3, 4)), 3, 8, TABLES, inside=False)
    plan.config = NodeConfig(peer_dead_timeout_ms=1_500, replace_after_s=0)
    plan.keys = random.choice((2, 8, 20))
    restored, lagging, witness = random.sample(range(1, plan.members + 1), 3)
    # A node that stops for its snapshot must wait for the lagging owner before it writes again.
    is_stopped = random.random() < 0.7
    age_us, absence_us = (9 if is_stopped else 4) * SECOND, random.choice(ABSENCES_US)
    restored_at = SNAPSHOT_AT_US + age_us
    returns_at = restored_at + absence_us
    plan.duration = returns_at + 3 * SECOND
    dice = random.randrange(SEED_RANGE)
    faults = [
        PlannedFault(SNAPSHOT_AT_US - SECOND, "kill", lagging, duration=age_us + SECOND),
        PlannedFault(
            SNAPSHOT_AT_US, "rolled_back_disk", restored, 0, age_us, int(is_stopped), dice
        ),
        PlannedFault(restored_at - 1, random.choice(OUTAGES), witness, duration=absence_us),
        *(draw_fault(plan, random, kind) for kind in random.sample(INSIDE, random.randrange(4))),
    ]
    plan.faults = tuple(sorted(faults, key=lambda fault: fault.at))
    # The forgotten history must be the longer one, and few writes may cover up its return.
    periods = {
        (SECOND, SNAPSHOT_AT_US): random.choice((0, 3, 3)),
        (restored_at - 3 * SECOND, restored_at - SECOND): 12,
        (max(restored_at, returns_at - 3 * SECOND), returns_at): 3,
        (returns_at, plan.duration): random.choice((0, 1, 4)),
    }
    ordinary = draw_plan(seed)
    plan.clients, plan.client_timeout = ordinary.clients, ordinary.client_timeout
    work = [
        replace(
            operation,
            at=random.randrange(*random.choices(list(periods), list(periods.values()))[0]),
            table=random.choices(TABLES, (1, 9))[0].name,
            key=random.randrange(plan.keys),
        )
        for operation in ordinary.work
        if operation.kind != "drop"
    ]
    plan.work = tuple(sorted(work, key=lambda operation: operation.at))
    return plan
