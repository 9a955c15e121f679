"""Generates a random plan in which a snapshot is restored while the only witness is absent.

One owner misses the writes that follow the snapshot. The other owner stalls or fails at the
restore, for less or for more time than the restored node waits for it.

In half of the plans, the lagging owner is only paused or cut off. It then returns as the leader of
a term that the restored node still takes for the current one. That is dangerous only after the wait
for the witness, and only until another write or an election hides it, so these plans favor that.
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
LAG_AT_US: Final = SNAPSHOT_AT_US - SECOND
LAGGING_OUTAGES: Final = ("kill", "kill", "pause", "isolate")
ABSENCES_US: Final = (SECOND // 3, 3 * SECOND, 7 * SECOND, 9 * SECOND)


def draw_snapshots(seed: int) -> Plan:
    """Generate a plan with a rollback, two outages beside it, and a few ordinary faults."""
    random = Random(f"{seed}/snapshots")
    lagging_outage = Random(f"{seed}/lagging owner").choice(LAGGING_OUTAGES)
    has_old_leader = lagging_outage != "kill"
    plan = Plan(seed, random.choice((3, 3, 3, 4)), 3, 8, TABLES, inside=False)
    plan.config = NodeConfig(peer_dead_timeout_ms=1_500, replace_after_s=0)
    plan.keys = random.choice((8, 20, 20) if has_old_leader else (2, 8, 20))
    restored, lagging, witness = random.sample(range(1, plan.members + 1), 3)
    # A node that stops for its snapshot must wait for the lagging owner before it writes again.
    is_stopped = random.random() < 0.7
    age_us = (9 if is_stopped else 4) * SECOND
    absence_us = random.choice(ABSENCES_US[1:] if has_old_leader else ABSENCES_US)
    restored_at = SNAPSHOT_AT_US + age_us
    returns_at = restored_at + absence_us
    plan.duration = returns_at + 3 * SECOND
    dice = random.randrange(SEED_RANGE)
    faults = [
        PlannedFault(LAG_AT_US, lagging_outage, lagging, duration=age_us + SECOND),
        PlannedFault(
            SNAPSHOT_AT_US, "rolled_back_disk", restored, 0, age_us, int(is_stopped), dice
        ),
        PlannedFault(restored_at - 1, random.choice(OUTAGES), witness, duration=absence_us),
        *(draw_fault(plan, random, kind) for kind in random.sample(INSIDE, random.randrange(4))),
    ]
    plan.faults = tuple(sorted(faults, key=lambda fault: fault.at))
    # An old leader must have been elected, and not replaced before the snapshot.
    first_writes_end = LAG_AT_US - SECOND // 2 if has_old_leader else SNAPSHOT_AT_US
    # The forgotten history must be the longer one, and few writes may cover up its return.
    periods = {
        (SECOND, first_writes_end): 3 if has_old_leader else random.choice((0, 3, 3)),
        (restored_at - 3 * SECOND, restored_at - SECOND): 12,
        (max(restored_at, returns_at - 3 * SECOND), returns_at): 3,
        (returns_at, plan.duration): random.choice((0, 0, 1) if has_old_leader else (0, 1, 4)),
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
