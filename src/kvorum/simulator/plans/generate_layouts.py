"""Generates a random plan in which the nodes keep converting their layout in both directions.

The plan extends that of another workload for the same seed, and has all of its faults.
"""

from dataclasses import replace
from random import Random
from typing import Final

from kvorum.simulator.plans.generate import MILLISECOND, draw_plan
from kvorum.simulator.plans.generate_backup import draw_backup
from kvorum.simulator.plans.generate_continuous import draw_continuous
from kvorum.simulator.plans.generate_dynamodb import draw_dynamodb
from kvorum.simulator.plans.generate_listings import draw_listings
from kvorum.simulator.plans.generate_space import draw_space
from kvorum.simulator.plans.plan import Plan, PlannedFault

WORKLOADS: Final = (
    draw_plan,
    draw_backup,
    draw_listings,
    draw_dynamodb,
    draw_continuous,
    draw_space,
)
WEIGHTS: Final = (8, 4, 3, 2, 1, 1)
CONVERSIONS_PER_NODE: Final = 3
FREEZE_BYTES: Final = (2_000, 8_000)  # Only records that have been flushed are converted.


def draw_layouts(seed: int) -> Plan:
    """Generate a plan in which many conversions begin just before a fault, a backup or a drop."""
    random = Random(f"{seed}/layouts")
    (draw,) = random.choices(WORKLOADS, WEIGHTS)
    plan = draw(seed)
    nodes = range(1, plan.members + 1)
    events = [(fault.at, fault.node) for fault in plan.faults]
    events += [(at, node) for at in (*plan.backups, plan.duration // 2) for node in nodes]
    starts = [(at - random.randrange(-20, 100) * MILLISECOND, node) for at, node in events]
    starts += [(random.randrange(plan.duration), node) for node in CONVERSIONS_PER_NODE * [*nodes]]
    conversions = [
        PlannedFault(at, "convert_layout", node, dice=random.getrandbits(32))
        for at, node in starts
        if 0 <= at < plan.duration
    ]
    # Small disks set their own limits. The backup service fetches one log segment per round trip,
    # so it could not keep up with tiny segments in another region.
    keeps_limit = plan.disk_bytes or (draw is draw_continuous and plan.regions)
    return replace(
        plan,
        faults=tuple(sorted((*plan.faults, *conversions), key=lambda fault: fault.at)),
        freeze_bytes=plan.freeze_bytes if keeps_limit else random.choice(FREEZE_BYTES),
    )
