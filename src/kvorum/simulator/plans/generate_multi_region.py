"""Generates a random plan for a cluster with two distant regions.

The plan extends the one that ``draw_plan`` generates for the same seed. In addition to its faults,
entire regions are isolated briefly or for most of the run, lose power or all their disks, join and
leave. Some plans have an atomic table, which is in use while the second region is added or becomes
the primary region.
"""

from dataclasses import replace
from random import Random
from typing import Final

from msgspec import structs

from kvorum.model.quorum import Durability
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.plans.generate import (
    LARGE_CLUSTER_SIZES,
    MILLISECOND,
    SEED_RANGE,
    draw_fault,
    draw_plan,
)
from kvorum.simulator.plans.plan import SECOND, Distance, Plan, PlannedFault, TablePlan
from kvorum.simulator.workloads.atomic_table import TABLE

REGIONS: Final = ("eu", "us")
# The region names for simulations in which the second region is added later. The first region is
# then the default region, whose name is empty.
FOUNDED: Final = ("", "us")
REGION_DELAYS_MS: Final = (40, 80, 150)  # One-way delays between the regions, in milliseconds.
SIZES: Final = (1, 2, 3, 3, 3, 3, 4, 5)  # Possible numbers of members per region.
LARGE_REGION_SIZE: Final = 8  # The number of members per region in simulations of a large cluster.
# The share of simulations in which the second region is added under load.
FOUNDING_SHARE: Final = 0.25
# The share of simulations with a long network partition between the regions.
LONG_SHARE: Final = 0.2
LEAVING_SHARE: Final = 0.1  # The share of simulations in which a region is decommissioned.
DECLARED_LOST_SHARE: Final = 0.15  # The share of simulations in which a region is declared lost.
# Possible durations of the network partition during which a region is declared lost.
ISOLATION_DURATIONS_US: Final = (3 * SECOND, 10 * SECOND)
DISK_LOSSES: Final = ("wiped_disk", "wiped_region", "rolled_back_disk", "flipped_bit")
INSIDE: Final = ("cut_regions", "cut_regions", "cut_regions", "power_loss_of_region")

# The share of simulations with an atomic table, among those in which the second region is added
# later.
ATOMIC_SHARE_ADDED: Final = 0.8
# The share of simulations with an atomic table, among those that start with both regions.
ATOMIC_SHARE: Final = 0.15
# These faults can destroy the Raft logs. After such a loss, an atomic table is no longer guaranteed
# to be linearizable.
LOG_LOSSES: Final = ("wiped_region", "leave_region", "lose_region", "give_up_region")


def draw_regions(seed: int) -> Plan:
    """Generate a simulation plan with two regions whose round-trip time is 80 to 300 ms."""
    plan = draw_plan(seed)
    random = Random(f"{seed}/regions")
    size = random.choice(SIZES)
    # Keep a large cluster large enough that not every pair of members stays connected.
    if plan.members in LARGE_CLUSTER_SIZES:
        size, plan.partitions, plan.n = LARGE_REGION_SIZE, 2, min(plan.n, 3)
    plan.founds_region = random.random() < FOUNDING_SHARE
    plan.regions = FOUNDED if plan.founds_region else REGIONS
    plan.distances = (Distance(*plan.regions, random.choice(REGION_DELAYS_MS) * MILLISECOND),)
    plan.avoid(Exemption.MEMORY_ENGINE.when(bool(plan.volatile)))
    plan.zones, plan.volatile = (), ()
    plan.members = size if plan.founds_region else 2 * size
    plan.n = min(plan.n, size)
    plan.tables = tuple(
        replace(item, r=min(item.r, plan.n), w=min(item.w, plan.n)) for item in plan.tables
    )
    replace_after_s = random.choice((0, 1, 2, 600))
    plan.config = structs.replace(plan.config, replace_after_s=replace_after_s)
    faults = list(plan.faults)
    if random.random() < LONG_SHARE:
        faults.append(_draw_long_isolation(plan, random))
    kinds = INSIDE if plan.inside else (*INSIDE, "wiped_region")
    for _ in range(random.randint(0, 3)):
        faults.append(draw_fault(plan, random, random.choice(kinds)))
    if plan.founds_region:
        for _ in range(random.randint(1, size)):
            at = random.randrange(plan.duration // 2)
            faults.append(PlannedFault(at, "join", dice=random.randrange(SEED_RANGE)))
    if random.random() < LEAVING_SHARE:
        faults.append(draw_fault(plan, random, "leave_region"))
    if random.random() < DECLARED_LOST_SHARE:
        plan.inside = False
        # In these simulations, the topology that declares a region lost might be stored on only one
        # disk. Leave out the faults that destroy disks, because the operator would have to repeat
        # the declaration if that disk were destroyed.
        if plan.n == 1 or plan.founds_region:
            kept = [item for item in faults if item.kind not in DISK_LOSSES]
            plan.avoid(Exemption.LOST_METADATA.when(kept != faults))
            faults = kept
        kind = random.choice(("lose_region", "give_up_region", "give_up_region"))
        faults.append(
            replace(draw_fault(plan, random, kind), duration=random.choice(ISOLATION_DURATIONS_US))
        )
    atomic = Random(f"{seed}/regions/atomic")
    share = ATOMIC_SHARE_ADDED if plan.founds_region else ATOMIC_SHARE
    wants_atomic_table = atomic.random() < share
    if any(fault.kind in LOG_LOSSES for fault in faults):
        plan.avoid(Exemption.FAILOVER.when(wants_atomic_table))
    elif wants_atomic_table:
        add_atomic_table(plan, atomic)
        if atomic.random() < 0.3:
            at = atomic.randrange(plan.duration // 2, plan.duration)
            faults.append(PlannedFault(at, "move_home", atomic.randint(1, 2 * size)))
    plan.faults = tuple(sorted(faults, key=lambda planned: planned.at))
    return plan


def add_atomic_table(plan: Plan, random: Random) -> None:
    """Direct half of the operations to an atomic table."""
    majority = plan.n // 2 + 1
    plan.tables += (TablePlan(TABLE, majority, majority, Durability.QUORUM, atomic=True),)
    plan.work = tuple(
        replace(work, table=TABLE) if work.kind != "drop" and random.random() < 0.5 else work
        for work in plan.work
    )


def _draw_long_isolation(plan: Plan, random: Random) -> PlannedFault:
    """Lengthen the simulation, and return a fault that isolates the regions for most of it."""
    factor = random.choice((3, 6))
    plan.duration *= factor
    plan.work = tuple(replace(work, at=work.at * factor) for work in plan.work)
    at = random.randrange(2 * SECOND)
    return PlannedFault(at, "cut_regions", duration=plan.duration - at - random.randrange(SECOND))
