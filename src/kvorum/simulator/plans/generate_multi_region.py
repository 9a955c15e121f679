"""Draws the plan of a seed for a cluster with two regions, which are far apart.

It has what ``draw_plan`` draws for the seed, on both sides of a sea. Beside the faults there, whole
regions are cut off, for a moment or for most of the run, lose their power or their disks, come and
go. Some plans have an atomic table, which is in use while the second region is added or becomes the
primary region.
"""

from dataclasses import replace
from random import Random
from typing import Final

from msgspec import structs

from kvorum.model.quorum import Durability
from kvorum.simulator.plans.generate import CROWDS, DICE, MILLISECOND, draw_fault, draw_plan
from kvorum.simulator.plans.plan import SECOND, Distance, Plan, PlannedFault, TablePlan
from kvorum.simulator.workloads.atomic_table import TABLE

REGIONS: Final = ("eu", "us")
FOUNDED: Final = ("", "us")  # The first one has had no name while it was alone.
SEA: Final = (40, 80, 150)  # milliseconds, one way
SIZES: Final = (1, 2, 3, 3, 3, 3, 4, 5)  # members of each region
CROWD: Final = 8  # the same in the seeds in which ``draw_plan`` has a crowd
FOUNDING_SHARE: Final = 0.25  # of the seeds in which the second region comes while clients work
LONG_SHARE: Final = 0.2  # of the seeds in which the regions are cut off from each other for long
LEAVING_SHARE: Final = 0.1  # of the seeds in which one of them is told to leave
GIVEN_UP_SHARE: Final = 0.15  # of the seeds in which one is given up as lost
AWAY: Final = (3 * SECOND, 10 * SECOND)  # that a region is cut off which is given up
DISK_LOSSES: Final = ("wiped_disk", "wiped_region", "rolled_back_disk", "flipped_bit")
INSIDE: Final = ("cut_regions", "cut_regions", "cut_regions", "power_loss_of_region")

# The shares of seeds with an atomic table: if the second region is added later, and otherwise.
ATOMIC_SHARE_ADDED: Final = 0.8
ATOMIC_SHARE: Final = 0.15
# These may lose the Raft logs, after which the history of an atomic table is not linearizable.
LOG_LOSSES: Final = ("wiped_region", "leave_region", "lose_region", "give_up_region")


def draw_regions(seed: int) -> Plan:
    """Draw a plan of two regions that are 80 to 300 ms apart, there and back."""
    plan = draw_plan(seed)
    random = Random(f"{seed}/regions")
    size = random.choice(SIZES)
    if plan.members in CROWDS:  # Here, too, some members are not connected.
        size, plan.partitions, plan.n = CROWD, 2, min(plan.n, 3)
    plan.founds_region = random.random() < FOUNDING_SHARE
    plan.regions = FOUNDED if plan.founds_region else REGIONS
    plan.distances = (Distance(*plan.regions, random.choice(SEA) * MILLISECOND),)
    plan.zones, plan.volatile = (), ()
    plan.members = size if plan.founds_region else 2 * size
    plan.n = min(plan.n, size)
    plan.tables = tuple(
        replace(each, r=min(each.r, plan.n), w=min(each.w, plan.n)) for each in plan.tables
    )
    patience = random.choice((0, 1, 2, 600))
    plan.config = structs.replace(plan.config, replace_after_s=patience)
    faults = list(plan.faults)
    if random.random() < LONG_SHARE:
        faults.append(_stay_away(plan, random))
    kinds = INSIDE if plan.inside else (*INSIDE, "wiped_region")
    for _ in range(random.randint(0, 3)):
        faults.append(draw_fault(plan, random, random.choice(kinds)))
    if plan.founds_region:
        for _ in range(random.randint(1, size)):
            at = random.randrange(plan.duration // 2)
            faults.append(PlannedFault(at, "join", dice=random.randrange(DICE)))
    if random.random() < LEAVING_SHARE:
        faults.append(draw_fault(plan, random, "leave_region"))
    if random.random() < GIVEN_UP_SHARE:
        plan.inside = False
        # If one disk alone knew of it, a person would have to say it again.
        if plan.n == 1 or plan.founds_region:
            faults = [each for each in faults if each.kind not in DISK_LOSSES]
        kind = random.choice(("lose_region", "give_up_region", "give_up_region"))
        faults.append(replace(draw_fault(plan, random, kind), duration=random.choice(AWAY)))
    atomic = Random(f"{seed}/regions/atomic")
    share = ATOMIC_SHARE_ADDED if plan.founds_region else ATOMIC_SHARE
    if atomic.random() < share and not any(fault.kind in LOG_LOSSES for fault in faults):
        _add_atomic_table(plan, atomic)
        if atomic.random() < 0.3:
            at = atomic.randrange(plan.duration // 2, plan.duration)
            faults.append(PlannedFault(at, "move_home", atomic.randint(1, 2 * size)))
    plan.faults = tuple(sorted(faults, key=lambda one: one.at))
    return plan


def _add_atomic_table(plan: Plan, random: Random) -> None:
    """Direct half of the operations to an atomic table."""
    majority = plan.n // 2 + 1
    plan.tables += (TablePlan(TABLE, majority, majority, Durability.QUORUM, atomic=True),)
    plan.work = tuple(
        replace(work, table=TABLE) if work.kind != "drop" and random.random() < 0.5 else work
        for work in plan.work
    )


def _stay_away(plan: Plan, random: Random) -> PlannedFault:
    """Make the run longer, and cut the regions off from each other for most of it."""
    factor = random.choice((3, 6))
    plan.duration *= factor
    plan.work = tuple(replace(each, at=each.at * factor) for each in plan.work)
    at = random.randrange(2 * SECOND)
    return PlannedFault(at, "cut_regions", duration=plan.duration - at - random.randrange(SECOND))
