"""Measure the traffic, detection time and false positives of failure detection in simulation.

Only the membership protocol runs (see ``harness/gossip_world.py``), on virtual time, so all results
except CPU time are the same on every machine. There are two kinds of crash. A silent crash is like
a power loss. In a process crash, the other nodes see their connections close.
"""

import time
from pathlib import Path
from typing import Annotated, Any, Final, NamedTuple

import typer
from rich.console import Console

from benchmarks.harness.gossip_world import SECOND, GossipNode, GossipWorld
from benchmarks.harness.options import Results
from benchmarks.harness.results import RESULTS, append, show
from kvorum.model.cluster.member_status import MemberState

WARM: Final = 20 * SECOND  # time for the initial gossip to reach all members
CRASH_TIMEOUT: Final = 60 * SECOND
BETWEEN_CRASHES: Final = 10 * SECOND
BROADCAST_TIMEOUT: Final = 60 * SECOND
STEP: Final = SECOND // 50  # polling interval


class Plan(NamedTuple):
    """The cluster sizes, and the experiments to run for each size."""

    counts: tuple[int, ...] = (10, 100, 1000)
    losses_percent: tuple[int, ...] = (0, 1, 5, 20)
    node_hours: float = 10.0  # per cluster size and loss rate
    crashes: int = 10  # of each kind, per cluster size
    rumours: int = 10
    seed: int = 1


def percentile(values: list[int], percent: int) -> float:
    """Return a percentile of durations in microseconds, converted to seconds."""
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, len(ordered) * percent // 100)] / SECOND


def measure_quiet(count: int, loss_percent: int, node_hours: float, seed: int) -> dict[str, Any]:
    """Run a cluster without crashes, in which every suspicion is a false positive."""
    world = GossipWorld(count, seed, loss_percent * 10)
    world.run(WARM)
    names = ("suspicions", "deaths_declared", "refutations", "probes", "probes_failed")
    before = {name: world.total(name) for name in names}
    bytes_before = world.bytes_sent
    seconds = max(1, int(node_hours * 3600 / count))
    cpu = time.process_time()
    world.run(seconds * SECOND)
    cpu = time.process_time() - cpu
    increase = {name: world.total(name) - before[name] for name in names}
    hours = seconds * count / 3600
    return {
        "figure": "quiet",
        "nodes": count,
        "loss_percent": loss_percent,
        "node_hours": hours,
        "false_suspicions_per_node_hour": increase["suspicions"] / hours,
        "false_deaths_per_node_hour": increase["deaths_declared"] / hours,
        "refutations_per_node_hour": increase["refutations"] / hours,
        "bytes_per_node_second": (world.bytes_sent - bytes_before) / count / seconds,
        "cpu_us_per_node_second": cpu * 1_000_000 / count / seconds,
    }


def measure_crashes(count: int, crashes: int, silently: bool, seed: int) -> dict[str, Any]:
    """Measure the time from a node's crash until the other nodes consider it dead."""
    world = GossipWorld(count, seed)
    world.run(WARM)
    random = world.schedule.random_for("crashes")
    suspected: list[int] = []
    known: list[int] = []
    by_all: list[int] = []
    for _ in range(crashes):
        member = random.randrange(1, count + 1)
        times = _crash(world, member, silently)
        suspected.append(min(times["member_suspect"].values()))
        known += times["member_dead"].values()
        by_all.append(max(times["member_dead"].values()))
        world.start(member)
        world.run(BETWEEN_CRASHES + random.randrange(SECOND))
        assert world.all_believe(member, MemberState.ALIVE)
    return {
        "figure": "crash",
        "nodes": count,
        "silent": silently,
        "crashes": crashes,
        "suspected_p50_seconds": percentile(suspected, 50),
        "known_p50_seconds": percentile(known, 50),
        "known_p99_seconds": percentile(known, 99),
        "known_to_all_p50_seconds": percentile(by_all, 50),
    }


def _crash(world: GossipWorld, member: int, silently: bool) -> dict[str, dict[int, int]]:
    """Crash a member. Return how long each node takes to suspect it and to declare it dead."""
    began = world.schedule.now
    times: dict[str, dict[int, int]] = {"member_suspect": {}, "member_dead": {}}

    def watch(node: GossipNode, event: str, detail: dict[str, Any]) -> None:
        if detail.get("member") == member and event in times:
            times[event].setdefault(node.me, world.schedule.now - began)

    world.watch = watch
    world.crash(member, silently)
    end = began + CRASH_TIMEOUT
    while len(times["member_dead"]) < world.count - 1:
        assert world.schedule.now < end, f"not all nodes declared member {member} dead"
        world.run(STEP)
    world.watch = None
    return times


def measure_rumours(count: int, rumours: int, seed: int) -> dict[str, Any]:
    """Measure how long a node's new incarnation number takes to reach all other nodes."""
    world = GossipWorld(count, seed)
    world.run(WARM)
    random = world.schedule.random_for("rumours")
    times: list[int] = []
    for _ in range(rumours):
        world.run(random.randrange(SECOND))
        sender = world.nodes[random.randrange(1, count + 1)]
        began = world.schedule.now
        incarnation = sender.raise_incarnation()
        while not world.all_heard(sender.me, incarnation):
            assert world.schedule.now < began + BROADCAST_TIMEOUT, "a broadcast was lost"
            world.run(STEP)
        times.append(world.schedule.now - began)
    return {
        "figure": "rumour",
        "nodes": count,
        "rumours": rumours,
        "known_to_all_p50_seconds": percentile(times, 50),
        "known_to_all_p99_seconds": percentile(times, 99),
    }


def run(plan: Plan, console: Console, results: Path) -> list[dict[str, Any]]:
    """Run the benchmark, print and save the results, and return them."""
    rows: list[dict[str, Any]] = []
    for count in plan.counts:
        for loss in plan.losses_percent:
            rows.append(measure_quiet(count, loss, plan.node_hours, plan.seed))
        for silently in (True, False):
            rows.append(measure_crashes(count, plan.crashes, silently, plan.seed))
        rows.append(measure_rumours(count, plan.rumours, plan.seed))
    for figure in ("quiet", "crash", "rumour"):
        show(figure, [row for row in rows if row["figure"] == figure], console)
    append("gossip", rows, results)
    return rows


def command(
    nodes: Annotated[list[int] | None, typer.Option(help="Cluster size. Repeatable.")] = None,
    node_hours: Annotated[
        float, typer.Option(help="Node-hours to simulate for each cluster size and loss rate.")
    ] = 10.0,
    crashes: Annotated[int, typer.Option(help="Crashes of each kind per cluster size.")] = 10,
    rumours: Annotated[int, typer.Option(help="Broadcasts per cluster size.")] = 10,
    results: Results = RESULTS,
) -> None:
    """Simulate failure detection: detection time, false suspicions and traffic."""
    plan = Plan(
        tuple(nodes or Plan().counts),
        node_hours=node_hours,
        crashes=crashes,
        rumours=rumours,
    )
    run(plan, Console(), results)
