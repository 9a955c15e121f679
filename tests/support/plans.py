"""Generates simulation plans for scenarios that the seeds of ``kvorum simulate`` do not cover."""

from dataclasses import replace
from random import Random
from typing import Final

import msgspec

from kvorum.model.quorum import Durability
from kvorum.simulator.exemptions import Exemption
from kvorum.simulator.plans.generate import CUTS, MILLISECOND, SEED_RANGE, draw_fault, draw_plan
from kvorum.simulator.plans.generate_multi_region import REGION_DELAYS_MS, REGIONS, draw_regions
from kvorum.simulator.plans.plan import SECOND, Distance, Plan, PlannedFault, PlannedWork, TablePlan
from kvorum.simulator.workloads.dynamodb_calls import TABLES

# The interval between a client's operations in plans with a steady workload.
WORK_INTERVAL: Final = 25 * MILLISECOND


def draw_cuts(seed: int) -> Plan:
    """Generate a plan of five fast nodes with network partitions, pauses and restarts."""
    random = Random(f"{seed}/cuts")
    plan = Plan(
        seed=seed,
        members=5,
        n=3,
        partitions=16,
        tables=(TablePlan("default", 2, 2, Durability.ONE),),
        delay=300,
        jitter=500,
        disk_delay=1_000,
        clients=5,
        keys=60,
        value_bytes=20,
        duration=8 * SECOND,
        client_timeout=5 * SECOND,
        prompt=True,
        points=("connection.goes_on",),
    )
    plan.started_by_hand = seed % 2 == 0
    plan.work = tuple(
        PlannedWork(
            at,
            client,
            random.choice(("get", "put")),
            "default",
            random.randrange(plan.keys),
            random.randrange(SEED_RANGE),
        )
        for at in range(0, plan.duration, WORK_INTERVAL)
        for client in range(1, plan.clients + 1)
    )
    faults: list[PlannedFault] = []
    at = SECOND
    while at < plan.duration - 2 * SECOND:
        fault = draw_fault(
            plan, random, random.choice((*CUTS, "apart", "pause", "kill", "reset_node"))
        )
        faults.append(replace(fault, at=at))
        at += random.choice((fault.duration // 2, fault.duration + SECOND))
    plan.faults = tuple(faults)
    return plan


def draw_frozen_leader(seed: int) -> Plan:
    """Generate a plan in which one busy node after another freezes or loses its network.

    Even seeds use an atomic table, and odd seeds the DynamoDB API.
    """
    random = Random(f"{seed}/frozen leader")
    plan = replace(
        draw_cuts(seed),
        members=random.choice((3, 3, 5)),
        partitions=4,
        duration=12 * SECOND,
        points=(),
        dynamodb=seed % 2 == 1,
    )
    if plan.dynamodb:
        # A transaction is left out, because its locks outlast the freeze of its coordinator.
        kinds, tables = ["get", "update", "replace", "job", "query", "batch_get"], list(TABLES)
        plan.avoid(Exemption.INTERRUPTED_CALL)
    else:
        kinds, tables = ["get", "blind", "update"], ["seats"]
        plan.tables += (TablePlan("seats", 2, 2, Durability.QUORUM, atomic=True),)
    plan.faults = tuple(
        PlannedFault(at, random.choice(("pause", "isolate")), node, duration=7 * SECOND // 2)
        for at, node in zip(
            (2 * SECOND, 8 * SECOND), random.sample(range(1, plan.members + 1), 2), strict=True
        )
    )
    plan.keys = 40
    plan.work = tuple(
        PlannedWork(
            fault.at + (key - plan.keys // 2) * WORK_INTERVAL,
            random.randint(1, plan.clients),
            random.choice(kinds),
            random.choice(tables),
            key,
            random.randrange(SEED_RANGE),
        )
        for fault in plan.faults
        for key in range(plan.keys)
    )
    return plan


def draw_atomic(seed: int) -> Plan:
    """Generate a plan in which nearly all operations are on an atomic table."""
    plan = draw_plan(seed)
    random = Random(f"{seed}/atomic")
    plan.members = min(plan.members, 5)
    seats = TablePlan("seats", plan.n // 2 + 1, plan.n // 2 + 1, Durability.QUORUM, atomic=True)
    plan.tables = (plan.tables[0], seats)
    plan.keys = random.choice((1, 2, 3, 5))
    plan.work = tuple(
        replace(work, table="seats" if random.random() < 0.9 else "default")
        for work in plan.work
        if work.kind != "drop"
    )
    return plan


def draw_atomic_away(seed: int) -> Plan:
    """Generate a plan like ``draw_atomic``, in which storage engines sometimes fail to read."""
    plan = draw_atomic(seed)
    plan.points = tuple(dict.fromkeys((*plan.points, "engine.comes_back")))
    return plan


def draw_home(seed: int) -> Plan:
    """Generate a plan with an atomic table and two regions, in which the primary region moves."""
    plan = draw_atomic(seed)
    random = Random(f"{seed}/home")
    size = random.choice((1, 2, 3, 3, 3))
    plan.members, plan.n, plan.regions = 2 * size, min(plan.n, size), REGIONS
    plan.distances = (Distance(*REGIONS, random.choice(REGION_DELAYS_MS) * MILLISECOND),)
    plan.avoid(Exemption.MEMORY_ENGINE.when(bool(plan.volatile)))
    plan.zones, plan.volatile = (), ()
    plan.tables = tuple(
        replace(table, r=min(table.r, plan.n), w=min(table.w, plan.n)) for table in plan.tables
    )
    moves = [
        PlannedFault(random.randrange(plan.duration), "move_home", random.randint(1, plan.members))
        for _ in range(random.randint(1, 3))
    ]
    plan.faults = tuple(sorted((*plan.faults, *moves), key=lambda fault: fault.at))
    return plan


def draw_busy_home(seed: int) -> Plan:
    """Generate a plan in which the primary region moves while many writes are being forwarded.

    There are no other faults, so that the moves finish while the clients are still active.
    """
    plan = draw_home(seed)
    random = Random(f"{seed}/busy home")
    plan.only_given, plan.clients, plan.points = True, 4, ()
    plan.duration = 12 * SECOND
    plan.faults = tuple(
        PlannedFault(at, "move_home", node) for at, node in ((0, 2), (plan.duration // 2, 1))
    )
    plan.work = tuple(
        PlannedWork(
            at,
            random.randint(1, plan.clients),
            random.choice(("blind", "blind", "update")),
            "seats",
            random.randrange(6),
            random.randrange(SEED_RANGE),
        )
        for at in range(0, plan.duration, WORK_INTERVAL)
    )
    return plan


def draw_ranges(seed: int) -> Plan:
    """Generate a plan in which clients use range reads, of three records each, instead of gets."""
    return _with_ranges(draw_plan(seed))


def draw_region_ranges(seed: int) -> Plan:
    """Generate a plan with two regions in which clients use range reads instead of gets."""
    return _with_ranges(draw_regions(seed))


def _with_ranges(plan: Plan) -> Plan:
    """Turn the gets of a plan into range reads. Atomic tables have a workload of their own."""
    atomic = {table.name for table in plan.tables if table.atomic}
    plan.keys = 9
    plan.work = tuple(
        replace(work, kind="range")
        if work.kind in ("get", "reread") and work.table not in atomic
        else work
        for work in plan.work
    )
    return plan


def draw_afters(seed: int) -> Plan:
    """Generate a plan whose reads use ``after=`` with the context of an earlier write."""
    plan = draw_plan(seed)
    plan.work = tuple(
        replace(work, kind="after") if work.kind in ("get", "reread") else work
        for work in plan.work
    )
    return plan


def draw_users(seed: int) -> Plan:
    """Generate a plan for a cluster with users, in which the nodes are up most of the time."""
    plan = draw_plan(seed)
    plan.users = 2
    plan.points = ()
    plan.work = tuple(
        work for number, work in enumerate(plan.work) if work.kind == "drop" or number % 4 == 0
    )
    return plan


def draw_expiring(seed: int) -> Plan:
    """Return a plan without faults, whose values expire long before its end."""
    default = TablePlan("default", 2, 2, Durability.ONE)
    tables = default, replace(default, name="t", ttl_seconds=1)
    work = tuple(PlannedWork(0, 1, "put", "t", key) for key in range(4))
    return Plan(seed, 3, 3, 4, tables, clients=1, keys=4, duration=40 * SECOND, work=work)


def draw_slow_links(seed: int) -> Plan:
    """Return a plan with the usual faults, in which a value needs up to 0.1 s to leave its host."""
    plan = draw_atomic(seed) if seed % 2 else draw_plan(seed)
    # A record with four siblings needs 0.4 s for each hop, so no read of it fits a short timeout.
    # Clients that gave up after a second would also fill the links with abandoned responses.
    config = msgspec.structs.replace(plan.config, request_timeout_ms=3_000)
    plan = replace(plan, config=config, client_timeout=max(plan.client_timeout, 2 * SECOND))
    plan.avoid(Exemption.OVERLOAD)
    # The siblings of all blind puts pile up in few keys, whose records would exceed the links.
    value_bytes = 25_000 * min(plan.keys, 4) // 4
    return replace(plan, bandwidth=2_000_000, value_bytes=value_bytes, work=plan.work[::4])


def draw_frozen_node(seed: int, lww: bool = False) -> Plan:
    """Return a plan in which each client writes its own key twice while one node is frozen."""
    random = Random(seed)
    members, clients = random.choice((3, 5)), 24
    work = [
        PlannedWork(at, client + 1, kind, "t", client, random.getrandbits(32))
        for at, kinds in (
            (0, ["get"]),
            (SECOND // 10, ["replace"]),
            (3 * SECOND // 10, ["replace", "remove"]),
            (SECOND, ["replace"]),
            (3 * SECOND // 2, ["get"]),  # A late delete's tombstone has not been removed yet.
            (3 * SECOND, ["get"]),
        )
        for client in range(clients)
        for kind in [random.choice(kinds)]
    ]
    default = TablePlan("default", 2, 2, Durability.ONE)
    freeze = random.choice(("pause", "isolate"))
    return Plan(
        seed,
        members,
        3,
        8,
        (default, TablePlan("t", 2, 2, Durability.ONE, lww)),
        clients=clients,
        keys=clients,
        duration=4 * SECOND,
        only_given=random.random() < 0.3,
        faults=(PlannedFault(SECOND // 4, freeze, random.randint(1, members), duration=SECOND),),
        work=tuple(work),
    )
