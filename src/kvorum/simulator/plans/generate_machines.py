"""Generates a random plan with several nodes on each machine, which fail together.

At most one machine loses its disks, often after it has been cut off while clients kept writing.
"""

from dataclasses import replace
from random import Random
from typing import Final

from msgspec import structs

from kvorum.base.config import NodeConfig
from kvorum.model.quorum import Durability
from kvorum.simulator.plans.generate import (
    INSIDE,
    LONGEST_CUT_US,
    SEED_RANGE,
    ZONES,
    draw_duration,
    draw_fault,
    draw_plan,
)
from kvorum.simulator.plans.plan import SECOND, Plan, PlannedFault, TablePlan

# The number of nodes on each machine, and how often each layout is drawn. Small ones are cheaper.
LAYOUTS: Final = {
    (2, 1, 1): 8,
    (2, 2, 1): 3,
    (3, 1, 1): 2,
    (2, 2, 2): 2,
    (2, 1, 1, 1): 2,
    (2, 1, 1, 2): 1,
}
OUTAGES: Final = ("kill_server", "power_loss_of_server", "pause_server", "isolate_server")
DURATION_US: Final = 4 * SECOND
OPERATIONS_MAX: Final = 36
JOINS_MAX: Final = 2
MOVING_SHARE: Final = 0.6  # The share of plans in which nodes join or leave.
LOSS_SHARE: Final = 0.7  # The share of plans in which a machine loses its disks.
OLDER_PLACEMENT_SHARE: Final = 0.15  # The share of plans with ``placed_by_node``.
ATOMIC_SHARE: Final = 0.25
FORGETTING_SHARE: Final = 0.3  # Among the plans with four machines.


def draw_machines(seed: int) -> Plan:
    random = Random(f"{seed}/machines")
    ordinary = draw_plan(seed)
    layout = random.choices(list(LAYOUTS), list(LAYOUTS.values()))[0]
    servers = [number for number, nodes in enumerate(layout, 1) for _ in range(nodes)]
    plan = Plan(
        seed,
        len(servers),
        3,
        random.choice((2, 4)),
        _draw_tables(random),
        config=NodeConfig(
            request_timeout_ms=ordinary.config.request_timeout_ms,
            reconnect_last_ms=ordinary.config.reconnect_last_ms,
            exchange_interval_ms=5_000,
            replace_after_s=random.choice((1, 2, 600)),
            probe_interval_ms=500,
            peer_dead_timeout_ms=1_500,
        ),
        delay=ordinary.delay,
        jitter=ordinary.jitter,
        disk_delay=ordinary.disk_delay,
        zones=ZONES[: random.choice((0, 0, 2, 3))],
        started_by_hand=ordinary.started_by_hand,
        clients=random.randint(2, 4),
        keys=random.choice((4, 8)),
        duration=DURATION_US,
        client_timeout=ordinary.client_timeout,
        only_given=random.random() < 0.5,
        placed_by_node=random.random() < OLDER_PLACEMENT_SHARE,
    )
    # A node joins an existing machine or a new one.
    plan.servers = (*servers, *[random.randint(1, len(layout) + 1) for _ in range(JOINS_MAX)])
    faults = _draw_failures(plan, random, len(layout))
    if random.random() < MOVING_SHARE:
        faults += _draw_moves(plan, random, layout)
    if plan.placed_by_node and random.random() < 0.7:
        faults.append(PlannedFault(random.randrange(DURATION_US), "spread"))
    if len(layout) > plan.n and random.random() < FORGETTING_SHARE:
        plan.config = structs.replace(plan.config, replace_after_s=1, forget_after_s=2)
        faults.append(PlannedFault(SECOND, "kill_server", len(layout), duration=DURATION_US))
    plan.faults = tuple(sorted(faults, key=lambda fault: fault.at))
    plan.inside = all(fault.kind != "wiped_server" for fault in faults)
    work = [
        replace(
            operation,
            at=random.randrange(DURATION_US),
            client=random.randint(1, plan.clients),
            table=random.choice(plan.tables).name,
            key=random.randrange(plan.keys),
        )
        for operation in ordinary.work[:OPERATIONS_MAX]
        if operation.kind != "drop"
    ]
    plan.work = tuple(sorted(work, key=lambda operation: operation.at))
    return plan


def _draw_tables(random: Random) -> tuple[TablePlan, ...]:
    levels = (Durability.ONE, Durability.QUORUM, Durability.QUORUM)
    tables = [TablePlan("default", 2, 2, random.choice(levels))]
    if random.random() < 0.5:
        w, sloppy = random.choice(((2, False), (3, True), (1, True)))
        tables.append(TablePlan("other", 2, w, random.choice(levels), sloppy=sloppy))
    if random.random() < ATOMIC_SHARE:
        tables.append(TablePlan("seats", 2, 2, Durability.QUORUM, atomic=True))
    return tuple(tables)


def _draw_failures(plan: Plan, random: Random, machines: int) -> list[PlannedFault]:
    faults = [
        PlannedFault(
            random.randrange(DURATION_US),
            random.choice(OUTAGES),
            random.randint(1, machines),
            duration=draw_duration(random, LONGEST_CUT_US),
        )
        for _ in range(random.randint(1, 3))
    ]
    faults += [draw_fault(plan, random, random.choice(INSIDE)) for _ in range(random.randrange(4))]
    if random.random() < LOSS_SHARE:
        # Larger machines are more likely to be chosen.
        victim = random.choice(plan.servers[: plan.members])
        at = random.randrange(2 * SECOND, DURATION_US)
        faults.append(PlannedFault(at, "wiped_server", victim, duration=SECOND))
        if random.random() < 0.7:
            before = random.randrange(2 * SECOND, at + 1)
            cut = PlannedFault(at - before, "isolate_server", victim, duration=before + SECOND)
            faults.append(cut)
    return faults


def _draw_moves(plan: Plan, random: Random, layout: tuple[int, ...]) -> list[PlannedFault]:
    """Return joins, and perhaps a leave after which at least three machines remain."""
    moves = [
        PlannedFault(random.randrange(DURATION_US), "join", dice=random.randrange(SEED_RANGE))
        for _ in range(random.randint(0, JOINS_MAX))
    ]
    if not moves or random.random() < 0.5:
        at = random.randrange(DURATION_US)
        if len(layout) > plan.n and random.random() < 0.7:
            moves.append(PlannedFault(at, "leave_server", random.randint(1, len(layout))))
        else:
            moves.append(PlannedFault(at, "leave", random.randint(1, layout[0])))
    return moves
