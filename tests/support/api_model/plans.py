"""Generates the plan of a seed: a cluster, a program for several clients, and faults.

A seed enables a random subset of the steps and of the faults, so that each pair of them meets in
some seeds without being crowded out by the others. The type of a table is its name without digits.
"""

from dataclasses import replace
from random import Random

from kvorum.model.quorum import Durability
from kvorum.simulator.plans.generate import SEED_RANGE, draw_fault
from kvorum.simulator.plans.plan import SECOND, Plan, PlannedFault, PlannedWork, TablePlan
from tests.support.api_model.calls.all_steps import STEPS
from tests.support.api_model.model.tables import RECORD_KEYS

NATIVE_TYPES = ("siblings", "lww", "lww", "atomic", "atomic", "set", "set", "map", "counter")
TYPES = (*NATIVE_TYPES, "dynamodb", "dynamodb")
FAULT_FREE_SHARE = 0.5
# None of these faults may lose data.
FAULTS = (
    "kill", "kill_all", "power_loss", "power_loss_of_all", "pause", "clean_restart", "cut_one_way",
    "cut_pair", "isolate", "split", "bridge", "cut_client", "isolate_client", "isolate_client",
    "reset_client", "slow_paths", "slow_disk", "stalls", "reset", "reset_node", "full_disk", "join",
    "leave",
)  # fmt: skip
# In a storm, faults of different layers overlap, while all clients use one table.
STORM_SHARE = 0.3  # of the seeds with faults
STORM_LAYERS = (
    ("join", "leave"),
    ("isolate_client", "reset_client"),
    ("kill", "power_loss", "pause", "isolate", "cut_pair", "clean_restart"),
)
# The steps that hold a lease or wait for seconds, and how often a seed with faults interrupts one.
LONG_STEPS = ("work_under_lock", "follow", "trigger", "wait")
assert set(LONG_STEPS) <= STEPS.keys()
LONG_STEP_OUTAGE_SHARE = 0.7
# Idle time costs as much as calls do, so most programs are short.
DURATIONS_SECONDS = (*[1] * 4, *[5] * 6, *[20] * 6, 40, 40, 70, 200)
BURSTS = (3, 6, 10, 16)


def type_of(table_name):
    return table_name.partition("-")[0].rstrip("0123456789")


def draw_program(seed, types=TYPES, kinds=None, members=0):
    """``types`` and ``kinds`` restrict the tables and the steps, and ``members`` sets the size."""
    random = Random(f"{seed}/program")
    members = members or random.choice((3, 3, 3, 3, 3, 3, 4, 5, 1))
    n = min(members, 3)
    default = TablePlan("default", n // 2 + 1, n // 2 + 1, Durability.ONE)
    tables = [
        _draw_table(replace(default, name=f"{kind}{number}"), random)
        for number, kind in enumerate(random.choices(types, k=random.choice((1, 1, 2, 3))))
    ]
    tables = [_maybe_always_writable(table, n, Random(f"{seed}/{table.name}")) for table in tables]
    plan = Plan(
        seed=seed,
        members=members,
        n=n,
        partitions=random.choice((4, 8, 16)),
        tables=(default, *tables),
        delay=random.choice((100, 1_000, 3_000)),
        jitter=random.choice((100, 1_000, 5_000)),
        disk_delay=random.choice((200, 2_000, 10_000)),
        clients=random.randint(2, 4),
        keys=random.choice((1, 1, 2, 4, len(RECORD_KEYS))),
        duration=random.choice(DURATIONS_SECONDS) * SECOND,
        client_timeout=random.choice((2, 4, 10)) * SECOND,
        only_given=random.random() < 0.3,
        dynamodb="dynamodb" in map(type_of, (table.name for table in tables)),
    )
    weights = _draw_weights(random, kinds or list(STEPS))
    plan.work = _draw_work(plan, random, weights)
    if random.random() >= FAULT_FREE_SHARE:
        plan.faults = _draw_faults(plan, random)
        if random.random() < STORM_SHARE:
            plan = _draw_storm(plan, random, weights)
        plan.faults = _by_time([*plan.faults, *_draw_outages_of_long_steps(plan, random)])
    return plan


def _draw_table(table, random):
    if random.random() < 0.15:
        table = replace(table, r=1, w=1)
    if random.random() < 0.4 and type_of(table.name) not in ("counter", "dynamodb"):
        table = replace(table, ttl_seconds=random.choice((2, 10, 30)))
    return replace(table, sloppy=random.random() < 0.7)


def _maybe_always_writable(table, n, random):
    """Let the writes of some tables need fewer nodes than their reads."""
    if type_of(table.name) in ("atomic", "dynamodb") or table.w == 1 or random.random() >= 0.2:
        return table
    return replace(table, r=random.choice((table.r, n)), w=1)


def _draw_weights(random, kinds):
    share = random.choice((0.15, 0.3, 0.6, 1.0))
    # A step that a seed enables among few others can be frequent, however low its usual weight is.
    return {
        kind: random.choice((STEPS[kind].weight, STEPS[kind].weight, 2))
        for kind in kinds
        if random.random() < share or STEPS[kind].weight >= 4
    } or dict.fromkeys(kinds, 1)


def _round_trip(plan):
    return 2 * (plan.delay + plan.jitter) + plan.disk_delay


def _draw_work(plan, random, weights):
    """Generate bursts of steps, which are simultaneous, overlap, or follow closely."""
    work = []
    for _ in range(random.choice(BURSTS)):
        at, spread = random.randrange(plan.duration), random.choice((1, 4, 40)) * _round_trip(plan)
        spread = random.choice((1, spread, spread))
        table = random.choice(plan.tables[1:]).name
        work += _draw_burst(plan, random, weights, table, range(at, at + spread))
    return _by_time(work)


def _draw_burst(plan, random, weights, table, period, client=0):
    """Generate some steps that begin in ``period``, for ``client`` or else for any clients."""
    enabled = [kind for kind in weights if type_of(table) in STEPS[kind].types]
    return [
        PlannedWork(
            period.start + random.randrange(len(period)),
            client or random.randint(1, plan.clients),
            kind,
            table,
            random.randrange(plan.keys),
            random.randrange(SEED_RANGE),
        )
        for kind in random.choices(
            enabled, [weights[one] for one in enabled], k=random.randint(1, 6)
        )
    ]


def _draw_faults(plan, random):
    """Generate faults. Most of them begin while a step is under way, and may hit its client."""
    kinds = random.sample(FAULTS, random.choice((1, 1, 2, 3, 6)))
    faults = []
    for _ in range(random.choice((1, 2, 4, 6))):
        fault, target = draw_fault(plan, random, random.choice(kinds)), random.choice(plan.work)
        if random.random() < 0.8:
            fault = replace(fault, at=target.at + random.randrange(2 * _round_trip(plan)))
        if fault.kind in ("isolate_client", "reset_client"):
            fault = replace(fault, node=target.client)
        if random.random() < 0.6:
            fault = replace(fault, duration=_near_a_timeout(plan, random))
        faults.append(fault)
    return _by_time(fault for fault in faults if _is_possible(plan, fault))


def _draw_outages_of_long_steps(plan, random):
    """Cut clients off in the middle of steps. Other faults mostly strike as a step begins."""
    faults = []
    for kind in LONG_STEPS:
        steps = [step for step in plan.work if step.kind == kind]
        if steps and random.random() < LONG_STEP_OUTAGE_SHARE:
            step, duration = random.choice(steps), _near_a_timeout(plan, random) + SECOND
            at = step.at + random.randrange(SECOND)
            faults.append(PlannedFault(at, "isolate_client", step.client, duration=duration))
    return faults


def _draw_storm(plan, random, weights):
    """Replace the faults with overlapping ones, and add steps that are under way as each begins.

    Independent faults rarely overlap, and rarely strike between two requests of one call.
    """
    table, client = random.choice(plan.tables[1:]).name, random.randint(1, plan.clients)
    round_trip, at = _round_trip(plan), SECOND
    faults, work = [], [step for step in plan.work if step.at < at]
    for kinds in random.sample(STORM_LAYERS, random.choice((2, 3, 3))):
        fault = replace(
            draw_fault(plan, random, random.choice(kinds)),
            at=at,
            duration=_near_a_timeout(plan, random),
        )
        is_of_client = fault.kind.endswith("_client")
        faults.append(replace(fault, node=client) if is_of_client else fault)
        pause = round(round_trip * (SECOND / round_trip) ** random.random())
        for period in (range(at - 2 * round_trip, at), range(at, at + pause)):
            work += _draw_burst(plan, random, weights, table, period, client)
            work += _draw_burst(plan, random, weights, table, period)
        at += pause
    faults = tuple(fault for fault in faults if _is_possible(plan, fault))
    return replace(plan, duration=at, work=_by_time(work), faults=faults)


def _near_a_timeout(plan, random):
    timeouts = (plan.client_timeout, plan.config.peer_dead_timeout_ms * 1_000, SECOND // 2)
    factor = random.choice((0.5, 1, 1, 2)) * random.uniform(0.8, 1.3)
    return round(random.choice(timeouts) * factor)


def _is_possible(plan, fault):
    """A client that may use only one node would have none once that node has left."""
    return not (fault.kind == "leave" and plan.only_given)


def _by_time(events):
    return tuple(sorted(events, key=lambda event: event.at))
