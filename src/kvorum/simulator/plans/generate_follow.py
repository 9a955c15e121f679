"""Generates a random plan in which consumers follow tables.

The plan extends the one that ``draw_plan`` or ``draw_regions`` generates for the same seed, and has
all of its faults.
"""

from random import Random
from typing import Final

from msgspec import structs

from kvorum.simulator.plans.generate import draw_plan
from kvorum.simulator.plans.generate_multi_region import draw_regions
from kvorum.simulator.plans.plan import Plan

REGIONS_SHARE: Final = 0.25  # Share of the plans with two regions.
SECOND_CONSUMER_SHARE: Final = 0.5  # Share of the plans that also follow another table, if any.


def draw_follow(seed: int) -> Plan:
    """Generate a plan that follows the table ``default``, which has siblings, and maybe another."""
    random = Random(f"{seed}/follow")
    plan = draw_regions(seed) if random.random() < REGIONS_SHARE else draw_plan(seed)
    plan.followed = ("default",)
    others = [table for table in plan.tables[1:] if not table.doomed]
    if others and (others[-1].atomic or random.random() < SECOND_CONSUMER_SHARE):
        plan.followed += (others[-1].name,)
    plan.config = structs.replace(plan.config, consumer_notes_max=random.choice((1, 1, 2, 256)))
    return plan
