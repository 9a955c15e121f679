"""Generates a random plan in which applications call the DynamoDB API.

The cluster and the faults come from ``draw_plan`` or ``draw_regions``. Faults after which atomic
tables promise nothing are left out: a rolled-back disk, and the loss of several disks or a region.
The plan records that as avoided exemptions.
"""

from dataclasses import replace
from random import Random
from typing import Final

from msgspec import structs

from kvorum.base.config import NodeConfig
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.plans.generate import INSIDE, OUTSIDE, SEED_RANGE, draw_fault, draw_plan
from kvorum.simulator.plans.generate_multi_region import draw_regions
from kvorum.simulator.plans.generate_thresholds import with_small_logs
from kvorum.simulator.plans.plan import SECOND, Plan, PlannedFault, PlannedWork
from kvorum.simulator.workloads.dynamodb_calls import INDEXED, TABLES
from kvorum.simulator.workloads.dynamodb_tokens import EXPIRING

REGIONS_SHARE: Final = 0.1
CALM_SHARE: Final = 0.15  # Share of the plans without faults, in which nothing may be left behind.
BACKFILL_SHARE: Final = 0.3
EXPIRY_SHARE: Final = 0.5
RATE_LIMIT_SHARE: Final = 0.3
MEMBERS_MAX: Final = 6
DURATION_MAX_US: Final = 6 * SECOND
OPERATIONS: Final = 60
# Each node's space for changes. With the larger limit, only unreadable changes are discarded.
RETAINED_BYTES: Final = (10_000, *[3_000_000] * 5)
FAULTS: Final = (*INSIDE, "join", "leave", "cut_regions", "power_loss_of_region")
DISK_LOSSES: Final = ("wiped_disk", "flipped_bit", "rot")
# The other faults, and the exemptions that the checkers of this workload would need for them.
LEFT_OUT: Final = {
    **dict.fromkeys((*DISK_LOSSES, "wiped_region"), Exemption.LOST_REPLICAS),
    **dict.fromkeys(("lose_region", "give_up_region", "leave_region"), Exemption.FAILOVER),
    "rolled_back_disk": Exemption.ROLLED_BACK_VOTER,
    "clock_far_off": Exemption.UNCORRECTABLE_CLOCKS,
}
# The kinds of operations, and their weights.
MIX: Final = {
    "get": 2, "update": 6, "replace": 2, "job": 2, "transact": 4, "snapshot": 2, "batch_get": 1,
    "query": 2, "scan": 1,
}  # fmt: skip
KINDS: Final = (*MIX, "add_index", "issue", "verify", "enable_ttl", "limit")
TABLE_NAMES: Final = (*TABLES, EXPIRING)


def draw_dynamodb(seed: int) -> Plan:
    """Generate a plan with the workload of ``workloads/dynamodb.py``."""
    random = Random(f"{seed}/dynamodb")
    draw = draw_regions if random.random() < REGIONS_SHARE else draw_plan
    plan = draw(seed)
    while plan.members > MEMBERS_MAX or plan.duration > DURATION_MAX_US:
        plan = draw(random.randrange(SEED_RANGE))
    plan.keys = random.choice((1, 2, 3))
    work, faults = _draw_work(plan, random), _draw_faults(plan, random)
    if random.random() < BACKFILL_SHARE:
        work.append(PlannedWork(random.randrange(plan.duration // 2), 1, "add_index", INDEXED))
    if random.random() < EXPIRY_SHARE:
        work += _draw_tokens(plan, random)
    if random.random() < RATE_LIMIT_SHARE:
        table = random.choice(work).table
        at, dice = random.randrange(plan.duration // 2), random.randrange(SEED_RANGE)
        work.append(PlannedWork(at, 1, "limit", table, dice=dice))
    if random.random() < CALM_SHARE:
        faults, plan.points = [], ()
    else:
        for fault in plan.faults:
            if fault not in faults and fault.kind != "move_home":  # That one is drawn again.
                plan.avoid(LEFT_OUT[fault.kind])
    plan.avoid(Exemption.MEMORY_ENGINE.when(bool(plan.volatile)))
    plan = replace(
        plan,
        seed=seed,
        dynamodb=True,
        inside=not any(fault.kind in OUTSIDE for fault in faults),
        tables=plan.tables[:1],
        volatile=(),
        only_given=False,
        partitions=random.choice((2, 4, 8)),
        freeze_bytes=max(plan.freeze_bytes, 8_000),
        config=structs.replace(
            plan.config,
            # A retry is recognized only within this window, which must outlast an SDK's attempts.
            retry_window_ms=NodeConfig().retry_window_ms,
            requests_in_flight_max=random.choice((20, *[20_000] * 5)),
            # Frequent background work would take most of the simulation's time.
            reap_interval_ms=1_000,
            exchange_interval_ms=5_000,
        ),
        faults=tuple(sorted(faults, key=lambda fault: fault.at)),
        work=tuple(sorted(work, key=lambda operation: operation.at)),
    )
    return with_small_logs(plan, RETAINED_BYTES)


def _draw_faults(plan: Plan, random: Random) -> list[PlannedFault]:
    faults = [fault for fault in plan.faults if fault.kind in FAULTS]
    if plan.regions and random.randrange(2):
        faults.append(draw_fault(plan, random, "move_home"))
    if plan.n >= 3 and not plan.regions and not any(fault.kind == "leave" for fault in faults):
        faults += [fault for fault in plan.faults if fault.kind in DISK_LOSSES][:1]
    return faults


def _draw_tokens(plan: Plan, random: Random) -> list[PlannedWork]:
    """Generate calls on the table with a time to live, which is sometimes enabled among them."""
    work = [
        replace(call, kind=random.choice(("issue", "issue", "verify")), table=EXPIRING)
        for call in _draw_work(plan, random)[::2]
    ]
    if random.random() < BACKFILL_SHARE:
        work[0] = replace(work[0], kind="enable_ttl")
    return work


def _draw_work(plan: Plan, random: Random) -> list[PlannedWork]:
    """Generate bursts of overlapping calls. Half of the bursts begin just before a fault."""
    kinds = [kind for kind in MIX if kind == "update" or random.random() < 0.8]
    longest = random.choice((2, 6, 20))
    spread = 4 * (plan.delay + plan.jitter + plan.disk_delay + plan.gather)
    work: list[PlannedWork] = []
    while len(work) < OPERATIONS:
        end = random.choice((random.randrange(plan.duration), random.choice(plan.faults).at))
        size = random.randint(1, longest)
        for kind in random.choices(kinds, [MIX[kind] for kind in kinds], k=size):
            at, client = max(end - random.randrange(spread), 0), random.randint(1, plan.clients)
            key, dice = random.randrange(plan.keys), random.randrange(SEED_RANGE)
            work.append(PlannedWork(at, client, kind, random.choice(TABLES), key, dice))
    return work
