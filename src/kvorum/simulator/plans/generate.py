"""Generates a random plan from a seed.

Each plan first selects a subset of the fault kinds, and the sizes of the cluster and workload. This
finds more bugs than enabling everything at once, because some bugs appear only when other faults
are absent (swarm testing, Groce et al. 2012).
"""

from dataclasses import replace
from itertools import combinations
from random import Random
from typing import Final

from msgspec import structs

from kvorum.base.config import NodeConfig
from kvorum.base.fault_points import POINTS
from kvorum.model.quorum import Durability
from kvorum.simulator.plans.plan import SECOND, Distance, Plan, PlannedFault, PlannedWork, TablePlan

# The faults inside the fault model, under which the cluster must keep all of its guarantees.
INSIDE: Final = (
    "kill", "kill_in_turn", "kill_all", "power_loss", "power_loss_of_all", "pause", "cut_one_way",
    "cut_pair", "isolate", "split", "cut_client", "slow_paths", "slow_disk", "reset",
    "reset_node", "clock_skew", "clock_step", "full_disk", "full_engine", "clean_restart",
    "failed_sync", "halves", "ring_of_paths", "bridge", "swizzle", "stalls", "failing_disk",
)  # fmt: skip
# The faults outside the fault model, which are allowed to lose data.
OUTSIDE: Final = ("wiped_disk", "rolled_back_disk", "rot", "flipped_bit", "clock_far_off")

# The share of the fault points (places in the code that can inject a fault) that each simulation
# enables.
LIVE_SHARE: Final = 0.25
MEMBERS: Final = (3, 3, 3, 3, 3, 4, 5, 5, 6, 7, 8, 9, 1, 2)
MOVING_SHARE: Final = 0.25  # The share of simulations in which members join and leave.
DISTANT_SHARE: Final = 0.1  # The share of simulations whose members are in distant zones.
ZONES: Final = ("north", "south", "west")
# The share of simulations with so many members that not every pair stays connected.
LARGE_CLUSTER_SHARE: Final = 0.05
# The share of simulations in which clients connect only to the addresses that they were given.
ONLY_GIVEN_SHARE: Final = 0.25
# The share of simulations whose nodes start one after another, as an operator would start them.
STARTED_BY_HAND_SHARE: Final = 0.5
LARGE_CLUSTER_SIZES: Final = (11, 13, 16)
SEED_RANGE: Final = 1 << 32
MILLISECOND: Final = 1_000
# The longest duration of a fault. Network partitions may last longer.
LONGEST_FAULT_US: Final = 3 * SECOND
LONGEST_CUT_US: Final = 5 * SECOND
CUTS: Final = (
    "cut_one_way", "cut_pair", "isolate", "split", "cut_client", "halves", "ring_of_paths",
    "bridge", "swizzle",
)  # fmt: skip
FAR_OFF_SKEW_US: Final = 7_200 * SECOND

# The kinds of client operations, and their shares in percent.
MIX: Final = {
    "get": 30, "put": 25, "update": 20, "blind": 8, "delete": 7, "remove": 5, "reread": 5,
}  # fmt: skip
KINDS: Final = tuple(MIX)
SHARES: Final = tuple(MIX.values())


def draw_plan(seed: int) -> Plan:
    """Generate the simulation plan for a seed. The same seed always gives the same plan."""
    random = Random(f"{seed}/plan")
    members = random.choice(MEMBERS)
    crowd = Random(f"{seed}/crowd")
    is_crowded = crowd.random() < LARGE_CLUSTER_SHARE
    if is_crowded:
        members = crowd.choice(LARGE_CLUSTER_SIZES)
    n = min(members, random.choice((3, 3, 3, 3, 2, 4, 5, 1)))
    inside = random.random() < 0.6
    volatile: tuple[int, ...] = ()
    if random.random() < 0.08:
        volatile = tuple(m for m in range(1, members + 1) if random.random() < 0.5)
    freeze = random.choice((2_000, 8_000, 32_000, 1 << 20))
    plan = Plan(
        seed=seed,
        members=members,
        n=n,
        partitions=random.choice((8, 16, 32)),
        volatile=volatile,
        tables=_draw_tables(random, n, inside),
        config=_draw_config(random),
        freeze_bytes=freeze,
        limit_bytes=max(freeze * random.choice((3, 20)), 40_000),
        delay=random.choice((100, 300, 1_000, 5_000)),
        jitter=random.choice((100, 1_000, 5_000, 30_000)),
        disk_delay=random.choice((200, 1_000, 5_000, 20_000)),
        clients=random.randrange(1, 6),
        keys=random.choice((1, 2, 4, 8, 20)),
        value_bytes=random.choice((0, 10, 100, 1_000, 4_000)),
        duration=random.choice((2, 3, 3, 4, 6, 9)) * SECOND,
        client_timeout=random.choice((1, 2, 4)) * SECOND,
        inside=inside,
        timer_slack=random.choice((0, 5_000, 20_000, 20_000)),
        gather=random.choice((50, 500, 3_000)),
    )
    plan.started_by_hand = Random(f"{seed}/start").random() < STARTED_BY_HAND_SHARE
    if is_crowded:
        plan.partitions = crowd.choice((2, 4))
        plan.config = structs.replace(plan.config, mesh_members_max=1)
    plan.config = _draw_hint_limits(plan, Random(f"{seed}/hints"))
    plan.work = _draw_work(plan, Random(f"{seed}/work"))
    plan.faults = _draw_faults(plan, Random(f"{seed}/faults"))
    moves = Random(f"{seed}/moves")
    if moves.random() < MOVING_SHARE:
        _draw_moves(plan, moves)
    plan.points = tuple(
        name for name in POINTS if Random(f"{seed}/point/{name}").random() < LIVE_SHARE
    )
    plan.only_given = Random(f"{seed}/only given").random() < ONLY_GIVEN_SHARE
    distances = Random(f"{seed}/distances")
    if distances.random() < DISTANT_SHARE:
        draw_distances(plan, distances)
    return plan


def draw_distances(plan: Plan, random: Random) -> None:
    """Spread members and clients over two or three zones, with a random delay between each pair."""
    plan.zones = ZONES[: random.choice((2, 3))]
    plan.distances = tuple(
        Distance(zone, other, random.choice((500, 5_000, 20_000, 40_000)))
        for zone, other in combinations(plan.zones, 2)
    )


def _draw_moves(plan: Plan, random: Random) -> None:
    """Add joins and leaves to the plan, and choose how soon dead members are replaced."""
    moves = [
        PlannedFault(
            random.randrange(plan.duration),
            random.choice(("join", "join", "leave")),
            random.randint(1, plan.members),
            dice=random.randrange(SEED_RANGE),
        )
        for _ in range(random.randint(1, 4))
    ]
    plan.faults = tuple(sorted([*plan.faults, *moves], key=lambda fault: fault.at))
    replace_after_s = random.choice((0, 1, 2, 600))
    plan.config = structs.replace(plan.config, replace_after_s=replace_after_s)


def _draw_tables(random: Random, n: int, inside: bool) -> tuple[TablePlan, ...]:
    levels = [Durability.ONE, Durability.ONE, Durability.QUORUM, Durability.ALL]
    if not inside:
        levels.append(Durability.NONE)
    majority = n // 2 + 1

    def table(name: str, r: int = majority, w: int = majority) -> TablePlan:
        sloppy = name == "default" or random.random() < 0.5
        return TablePlan(name, r, w, random.choice(levels), sloppy=sloppy)

    tables = [table("default")]
    if random.random() < 0.5:
        tables.append(table("loose", random.randint(1, n), random.randint(1, n)))
    if random.random() < 0.4:
        tables.append(replace(table("latest"), lww=True))
    if random.random() < 0.1:
        tables.append(replace(table("fleeting"), ttl_seconds=2))
    if random.random() < 0.15:
        tables.append(replace(table("doomed"), doomed=True))
    return tuple(tables)


def _draw_config(random: Random) -> NodeConfig:
    dead = random.choice((1_500, 5_000))
    return NodeConfig(
        request_timeout_ms=random.choice((500, 1_000, 3_000)),
        retry_window_ms=random.choice((2_000, 60_000)),
        peer_dead_timeout_ms=dead,
        probe_interval_ms=random.choice((500, 1_500)) if dead > 4_500 else 500,
        reconnect_last_ms=random.choice((200, 1_000)),
        max_clock_skew_ms=random.choice((2_000, 10_000, 10_000, 60_000)),
        large_bytes=random.choice((200, 2_000, 64 << 10)),
        batch_bytes_max=random.choice((2_000, 1 << 20)),
        requests_in_flight_max=random.choice((20, 20_000)),
        reap_interval_ms=random.choice((20, 100, 400, 1_000)),
        exchange_interval_ms=random.choice((300, 2_000, 5_000)),
        scrub_interval_s=random.choice((5, 60, 7 * 24 * 3600)),
        background_latency_limit_ms=random.choice((1, 20)),
        # Disable the automatic replacement of dead members. Only simulations with membership
        # changes enable it.
        replace_after_s=0,
    )


def _draw_hint_limits(plan: Plan, random: Random) -> NodeConfig:
    """Choose the space for hints: usually the default, or little or none."""
    hint_bytes = random.choice((None, None, None, 0, 300, 600, 600, 1_500))
    if hint_bytes is None:
        return plan.config
    hint_bytes += 2 * plan.value_bytes if hint_bytes else 0
    return structs.replace(
        plan.config,
        hint_bytes_max=hint_bytes,
        hint_bytes_per_peer_max=hint_bytes * 2 // 3,
    )


def _draw_work(plan: Plan, random: Random) -> tuple[PlannedWork, ...]:
    """Generate the client operations, as bursts of simultaneous requests on few keys."""
    remaining = random.randrange(160, 260)
    longest = random.choice((1, 2, 4, 8))
    work: list[PlannedWork] = []
    while remaining > 0:
        size = min(random.randint(1, longest), remaining)
        remaining -= size
        at = random.randrange(plan.duration)
        client = random.randint(1, plan.clients)
        for _ in range(size):
            kind = random.choices(KINDS, SHARES)[0]
            table = random.choice(plan.tables).name
            key = random.randrange(plan.keys)
            work.append(PlannedWork(at, client, kind, table, key, random.randrange(SEED_RANGE)))
    for table_plan in plan.tables:
        if table_plan.doomed:
            work.append(PlannedWork(plan.duration // 2, 1, "drop", table_plan.name))
    return tuple(sorted(work, key=lambda operation: operation.at))


def _draw_faults(plan: Plan, random: Random) -> tuple[PlannedFault, ...]:
    kinds = [kind for kind in INSIDE if random.random() < 0.35]
    if not plan.inside:
        kinds += [kind for kind in OUTSIDE if random.random() < 0.5]
    kinds = kinds or ["kill"]
    faults = [
        draw_fault(plan, random, random.choice(kinds)) for _ in range(random.randrange(3, 15))
    ]
    return tuple(sorted(faults, key=lambda fault: fault.at))


def draw_fault(plan: Plan, random: Random, kind: str) -> PlannedFault:
    at = random.randrange(plan.duration)
    node = random.randint(1, plan.members)
    other = (node + random.randint(1, max(plan.members - 1, 1)) - 1) % plan.members + 1
    duration = draw_duration(
        random, LONGEST_CUT_US if kind in (*CUTS, "cut_regions") else LONGEST_FAULT_US
    )
    # Two clocks that are skewed in opposite directions must still be within the allowed skew.
    allowed = plan.config.max_clock_skew_ms * MILLISECOND * 2 // 5
    amounts: dict[str, tuple[int, ...]] = {
        "kill_in_turn": (1, 2, 3),
        "slow_paths": (5, 20, 100),
        "slow_disk": (5, 50),
        "full_disk": (0, 100, 5_000),
        "clock_skew": (random.randint(-allowed, allowed),),
        "clock_step": (random.randint(-allowed, allowed),),
        "clock_far_off": (random.randint(-FAR_OFF_SKEW_US, FAR_OFF_SKEW_US),),
        "reset": (1, 2, 3, 4),
        # ``generate_stopped_snapshots.py`` chooses other amounts when all faults are known.
        "rolled_back_disk": (0, 0, 0),
        "rot": (1, 2, 3),
        "stalls": (2, 5, 10),
        "cut_regions": (0, 0, 0, 1),
        "give_up_region": (0, 0, 1),
    }
    amount = random.choice(amounts.get(kind, (0,)))
    return PlannedFault(at, kind, node, other, duration, amount, random.randrange(SEED_RANGE))


def draw_duration(random: Random, longest: int) -> int:
    """Return a random duration that is usually short and sometimes long."""
    return random.choice((20 * MILLISECOND, 200 * MILLISECOND, longest // 3, longest)) + (
        random.randrange(100 * MILLISECOND)
    )
