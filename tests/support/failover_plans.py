"""Generates a random plan in which transfers between accounts run across the loss of a region.

Until then, the secondary region lags or is catching up, a link is broken, or a node of the primary
region is down. The nodes of the surviving regions keep their disks, and are up for the failover.
"""

from collections.abc import Iterator
from itertools import combinations
from random import Random
from typing import Final

from kvorum.base.config import NodeConfig
from kvorum.model.quorum import Durability
from kvorum.simulator.plans.generate import MILLISECOND, SEED_RANGE
from kvorum.simulator.plans.plan import SECOND, Distance, Plan, PlannedFault, PlannedWork, TablePlan
from kvorum.simulator.workloads.transfers import ACCOUNTS

REGIONS: Final = ("eu", "us", "asia")
# The numbers of nodes and of regions.
SHAPES: Final = ((2, 2), (2, 2), (3, 3), (4, 2), (4, 2), (4, 3), (5, 2), (6, 2), (6, 2))
FOREVER: Final = 600 * SECOND
OUTAGES: Final = ("kill", "power_loss", "pause", "isolate")
STEADY_SHARE: Final = 0.1  # Share of the plans with a single fault that must not stall the lag.
# After such a fault, the lag must be verified once. Between distant regions, that can need two
# Merkle diffs of several seconds each.
STEADY_US: Final = 18 * SECOND


def draw_failovers(seed: int) -> Plan:
    """Generate a plan with the workload of ``simulator/workloads/transfers.py``."""
    random = Random(f"{seed}/failovers")
    is_steady = random.random() < STEADY_SHARE
    members, count = (6, 2) if is_steady else random.choice(SHAPES)
    regions = REGIONS[:count]
    loss_at = STEADY_US if is_steady else random.randrange(2 * SECOND, 5 * SECOND)
    plan = Plan(
        seed=seed,
        members=members,
        n=3 if members > count else 1,
        partitions=random.choice((4, 8)),
        tables=(TablePlan("default", 1, 1, Durability.ONE),),
        config=NodeConfig(exchange_interval_ms=5_000),
        delay=300,
        jitter=random.choice((200, 5_000)),
        disk_delay=random.choice((1_000, 10_000)),
        regions=regions,
        distances=tuple(
            Distance(region, other, random.choice((5, 20, 60)) * MILLISECOND)
            for index, region in enumerate(regions)
            for other in regions[:index]
        ),
        clients=2,
        keys=random.choice((3, 5, 8)),
        duration=loss_at + SECOND,
        client_timeout=3 * SECOND,
        prompt=is_steady,
        dynamodb=True,
        transfers=True,
    )
    # Node 1 is in the primary region, and node 2 in another.
    lost = 1 if is_steady or random.randrange(8) else 2
    if is_steady:
        faults = [_steady_fault(plan, random)]
    elif count == 2 and random.randrange(8) == 0:
        faults, lost = [PlannedFault(random.randrange(SECOND), "move_home", 2)], 2
    else:
        faults = list(_faults(plan, random, loss_at, lost == 1))
    kind = random.choice(("lose_region", "lose_region", "give_up_region"))
    if count > 2:
        kind = "lose_region"  # The other kind would separate the two survivors.
    faults.append(PlannedFault(loss_at, kind, lost, duration=FOREVER))
    plan.faults = tuple(sorted(faults, key=lambda fault: fault.at))
    plan.work = tuple(sorted(_work(plan, random, loss_at), key=lambda work: work.at))
    return plan


def draw_failovers_after_an_outage(seed: int) -> Plan:
    """Generate a plan in which one of two secondary regions is down until near the failover."""
    random = Random(f"{seed}/outage")
    plan = draw_failovers(seed)
    plan.members, plan.n, plan.regions = 3, 1, REGIONS
    plan.distances = tuple(
        Distance(region, other, random.choice((5, 20, 60)) * MILLISECOND)
        for region, other in combinations(REGIONS, 2)
    )
    loss_at, down = 12 * SECOND, random.choice((2, 3))
    plan.duration = loss_at + SECOND
    plan.prompt = down == 3  # The failover promotes the region of node 2.
    at, before = random.randrange(2 * SECOND), random.choice((SECOND // 10, SECOND, 3 * SECOND))
    outage = loss_at - at - random.randrange(before)
    plan.faults = (
        PlannedFault(at, random.choice(OUTAGES), down, duration=outage),
        PlannedFault(loss_at, "lose_region", 1, duration=FOREVER),
    )
    work = [*_work(plan, random, loss_at), *_work(plan, random, loss_at // 2)]
    plan.work = tuple(sorted(work, key=lambda one: one.at))
    return plan


def _nodes(plan: Plan, region: int) -> list[int]:
    return list(range(region + 1, plan.members + 1, len(plan.regions)))


def _other(nodes: list[int], node: int, random: Random) -> int:
    return random.choice([one for one in nodes if one != node])


def _steady_fault(plan: Plan, random: Random) -> PlannedFault:
    node, other = random.sample(_nodes(plan, 0), 2)
    kind = random.choice((*OUTAGES, "cut_pair", "cut_pair"))
    return PlannedFault(random.randrange(SECOND), kind, node, other, FOREVER)


def _faults(
    plan: Plan, random: Random, loss_at: int, loses_primary: bool
) -> Iterator[PlannedFault]:
    primary, secondary = _nodes(plan, 0), _nodes(plan, 1)
    count = random.randint(1, 3)
    if loses_primary and len(primary) > 1 and random.randrange(2):
        # Only the partitions that one node leads stop replicating.
        at, ours = loss_at - random.randrange(3 * SECOND // 2), random.choice(primary)
        yield from (PlannedFault(at, "cut_pair", ours, theirs, FOREVER) for theirs in secondary)
        count -= 1
    for _ in range(count):
        at, dice = random.randrange(loss_at - SECOND // 2), random.randrange(SEED_RANGE)
        # An outage that ends just before the failover leaves the region in its catch-up.
        ending = loss_at - at - random.randrange(SECOND // 2)
        longest = FOREVER if loses_primary else ending
        lasting = random.choice((longest, longest, ending, random.randrange(ending)))
        ours, theirs = random.choice(primary), random.choice(secondary)
        choices = [
            PlannedFault(at, "cut_regions", duration=ending, amount=random.randrange(2)),
            PlannedFault(at, random.choice(("kill", "power_loss")), theirs, duration=ending),
            PlannedFault(at, "cut_pair", ours, theirs, lasting),
            PlannedFault(at, "slow_disk", theirs, duration=ending, amount=30),
        ]
        if len(primary) > 2:
            choices += [
                PlannedFault(at, random.choice(OUTAGES), ours, duration=lasting, dice=dice),
                PlannedFault(at, "cut_pair", ours, _other(primary, ours, random), lasting),
            ]
        if len(secondary) > 2:
            choices.append(PlannedFault(at, "cut_pair", secondary[1], secondary[2], lasting))
        yield random.choice(choices)


def _work(plan: Plan, random: Random, loss_at: int) -> Iterator[PlannedWork]:
    """Generate calls over the whole run, and more of them around the loss of the region."""
    times = [random.randrange(plan.duration) for _ in range(10)]
    times += [loss_at + 50 * MILLISECOND - random.randrange(400 * MILLISECOND) for _ in range(7)]
    for at in times:
        kind = random.choices(("transfer", "note", "audit"), (7, 2, 1))[0]
        client = random.choice((1, 1, 2))
        yield PlannedWork(at, client, kind, ACCOUNTS, dice=random.randrange(SEED_RANGE))
