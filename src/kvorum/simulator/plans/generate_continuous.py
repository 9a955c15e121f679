"""Generates a random plan in which a continuous backup runs.

The cluster and the faults come from ``draw_plan`` or ``draw_regions``. Only some of the faults are
kept, and spread over a longer time, because a cluster in which several nodes are always down has no
restore points to check.
"""

from dataclasses import replace
from random import Random
from typing import Final

from msgspec import structs

from kvorum.model.quorum import Durability
from kvorum.simulator.checks.backup.restore_points import ITEM_TABLES, TABLES
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.plans.generate import SEED_RANGE, draw_plan
from kvorum.simulator.plans.generate_multi_region import draw_regions
from kvorum.simulator.plans.plan import SECOND, Plan, PlannedFault, PlannedWork

REGIONS_SHARE: Final = 0.3
PROMOTION_SHARE: Final = 0.2  # Share of the plans with regions in which the primary region changes.
DURATION_US: Final = 10 * SECOND
MEMBERS_MAX: Final = 6  # Larger clusters take too long for the number of restore points.
FAULTS_MAX: Final = 5
# These rare faults are always kept.
TOPOLOGY_CHANGES: Final = ("join", "leave", "leave_region", "lose_region", "give_up_region")
FAULT_POINTS_SHARE: Final = 0.3
OPERATIONS: Final = 100
# Most writes move on to a new key this often, so that the old keys can expire and be reaped.
KEY_LIFETIME_US: Final = 2 * SECOND
CLOCK_SKEW_MS: Final = 1_000  # Expired records are only reaped after this time.
KINDS: Final = ("write", "write", "write", "delete", "expire")


def draw_continuous(seed: int) -> Plan:
    """Generate a plan with numbered writes, and a backup service that crashes up to twice."""
    random = Random(f"{seed}/continuous")
    draw = draw_regions if random.random() < REGIONS_SHARE else draw_plan
    plan = draw(seed)
    while plan.members > MEMBERS_MAX:
        plan = draw(random.randrange(SEED_RANGE))
    kept = random.choices(plan.faults, k=random.randint(2, FAULTS_MAX))
    faults = [
        _rescaled(fault, plan)
        for fault in plan.faults
        if fault in kept or fault.kind in TOPOLOGY_CHANGES
    ]
    if plan.regions and random.random() < PROMOTION_SHARE:
        faults.append(PlannedFault(random.randrange(DURATION_US), "move_home", 2))
    default = plan.tables[0]
    if default.durability is Durability.NONE:
        default = replace(default, durability=Durability.ONE)
        plan.avoid(Exemption.BACKUP_BELOW_QUORUM)
    plan.avoid(Exemption.MEMORY_ENGINE.when(bool(plan.volatile)))
    tables = [*random.sample(list(TABLES), 3), "default", ITEM_TABLES[0]]
    work = []
    for at in sorted(random.randrange(DURATION_US) for _ in range(OPERATIONS)):
        newest = at // KEY_LIFETIME_US
        key = random.choice((newest, newest, newest, random.randint(0, newest)))
        client, dice = random.randint(1, plan.clients), random.randrange(SEED_RANGE)
        work.append(PlannedWork(at, client, random.choice(KINDS), random.choice(tables), key, dice))
    crashes = sorted(random.randrange(DURATION_US) for _ in range(random.randrange(3)))
    return replace(
        plan,
        seed=seed,
        tables=(default,),
        volatile=(),
        partitions=random.choice((2, 4, 8)),
        freeze_bytes=max(plan.freeze_bytes, 8_000),
        timer_slack=20_000,
        points=plan.points if random.random() < FAULT_POINTS_SHARE else (),
        config=structs.replace(plan.config, max_clock_skew_ms=CLOCK_SKEW_MS),
        duration=DURATION_US,
        backup_service_starts=(0, *crashes),
        faults=tuple(sorted(faults, key=lambda fault: fault.at)),
        work=tuple(work),
    )


def _rescaled(fault: PlannedFault, plan: Plan) -> PlannedFault:
    if fault.kind in ("clock_skew", "clock_step"):
        fault = replace(fault, amount=fault.amount * CLOCK_SKEW_MS // plan.config.max_clock_skew_ms)
    return replace(fault, at=fault.at * DURATION_US // plan.duration)
