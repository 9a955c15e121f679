"""Compare one cluster of many nodes with independent clusters of three, at the same request rate.

Both sides have the same number of default nodes, partitions and keys, and share all cores. The
large cluster has three zones. Each request goes to its key's first owner, as kvorum's client sends
it. The ratio of the nodes' CPU time for each request is the price of being one cluster. The CPU
time that the nodes use without requests is subtracted, and shown in a row of its own.

At 500 requests a second for each node, 24 nodes need about eight cores. On a smaller machine, lower
--rate until "sustained" is 1. The last two columns then still give an upper bound for the rate of
500: a cluster of three runs alone at that rate, and the large cluster is assumed to gain nothing
from batching. These two columns include the idle CPU time.
"""

import os
import tempfile
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median
from typing import Annotated, Any, Final, NamedTuple

import typer
from rich.console import Console

import kvorum
from benchmarks.harness.atomic_table import first_owners
from benchmarks.harness.clusters import NODES, Cluster
from benchmarks.harness.cpu_time import core_share, settle
from benchmarks.harness.installations import running_build
from benchmarks.harness.load import TABLE_DURABILITY, Load, Step, initial_values
from benchmarks.harness.options import Build, IsCompiled, Results, Rounds, Seconds
from benchmarks.harness.results import RESULTS, append, show
from kvorum.local.child_processes import LocalCluster, free_ports
from kvorum.model.cluster.topology import DEFAULT_PARTITIONS, ENTROPY_BYTES, Member, make_topology

FIGURE: Final = "CPU time of one cluster, relative to independent clusters of three nodes"
ORDINARY_RATE: Final = 500  # Requests a second for each node.
CONNECTIONS: Final = 4  # For each node.
VALUE_BYTES: Final = 200
WARM_SECONDS: Final = 0.5
# The table type and the percentage of writes of each load.
LOADS: Final = {"set": ("siblings", 100), "get": ("siblings", 0), "atomic put": ("atomic", 100)}


class Plan(NamedTuple):
    """The parameters of the benchmark."""

    groups: int = 8  # The number of clusters of three.
    rate: float = ORDINARY_RATE
    seconds: float = 3.0
    rounds: int = 3
    partitions: int = DEFAULT_PARTITIONS
    # For each node. With much fewer, a connection could find no key whose first owner is its node.
    keys: int = 1500


class Target(NamedTuple):
    """A running cluster, and a load generator for each table type."""

    pids: list[int]
    generators: dict[str, Load]


class Sample(NamedTuple):
    """The nodes' CPU time for each request, and the achieved requests a second for each node."""

    us: float
    rate: float

    def without_idle(self, idle_us: float) -> float:
        return self.us - idle_us / self.rate


@contextmanager
def _running(plan: Plan, groups: int, folder: Path) -> Iterator[Target]:
    nodes = NODES * groups
    ports, keys = free_ports(nodes), plan.keys * nodes
    members = tuple(
        Member(1 + index, f"n{index}", "127.0.0.1", port, f"zone{index // groups}")
        for index, port in enumerate(ports)
    )
    partitions = plan.partitions * groups // plan.groups
    topology = make_topology(members, NODES, partitions, os.urandom(ENTROPY_BYTES))
    folder.mkdir()
    with LocalCluster(topology, folder, "") as local, ExitStack() as stack:
        local.start()
        local.wait_until_ready(whole=True)
        cluster = Cluster(ports, [node.pid for node in local.processes.values()])
        generators = {}
        with kvorum.connect(local.addresses, timeout_seconds=60) as client:
            for name in ("siblings", "atomic"):
                table = client.create_table(name, resolution=name).table_id
                client.table(name).set_many(initial_values(keys, VALUE_BYTES), retry=True)
                owners = first_owners(topology, table, keys)
                generators[name] = stack.enter_context(
                    Load(cluster, None, keys, VALUE_BYTES, TABLE_DURABILITY, table, owners)
                )
        yield Target(cluster.pids, generators)


def _pids(targets: Sequence[Target]) -> list[int]:
    return [pid for target in targets for pid in target.pids]


def _idle_us(targets: Sequence[Target], seconds: float) -> float:
    """Return the CPU time that one node uses in a second without requests."""
    pids = _pids(targets)
    settle(pids)
    return 1e6 * core_share(pids, seconds) / len(pids)


def _measure(targets: Sequence[Target], load: str, rate: float, seconds: float) -> Sample:
    """Load all of these clusters at the same time."""
    table, percent = LOADS[load]
    nodes = len(targets[0].pids)
    step = Step(CONNECTIONS * nodes, 1, percent, WARM_SECONDS, seconds, rate * nodes, load == "set")
    with ThreadPoolExecutor(len(targets)) as threads:
        results = list(threads.map(lambda target: target.generators[table].run(step), targets))
    used = sum(one["server_cpu_us_per_op"] * one["operations"] for one in results)
    achieved = sum(one["operations"] / one["seconds"] for one in results) / len(_pids(targets))
    return Sample(used / sum(one["operations"] for one in results), achieved)


def summarize(
    load: str, rate: float, idle_us: Sequence[float], rounds: Sequence[Sequence[Sample]]
) -> dict[str, Any]:
    """Each round has a sample of the large cluster, of all small ones, and of one small one."""
    large = [one[0].without_idle(idle_us[0]) for one in rounds]
    small = [one[1].without_idle(idle_us[1]) for one in rounds]
    ratios = [ours / theirs for ours, theirs in zip(large, small, strict=True)]
    alone = median(one[2].us for one in rounds)
    shares = [
        median(one[side].rate for one in rounds) / wanted
        for side, wanted in enumerate((rate, rate, ORDINARY_RATE))
    ]
    return {
        "load": load,
        "sustained": min(shares),
        "one_cluster_us": median(large),
        "independent_us": median(small),
        "ratio": median(ratios),
        "range": f"{min(ratios):.2f} to {max(ratios):.2f}",
        "three_at_500_us": alone,
        "bound_at_500": (median(large) + idle_us[0] / ORDINARY_RATE) / alone,
    }


def run(plan: Plan, console: Console, results: Path) -> list[dict[str, Any]]:
    """Run the benchmark, print and save the results, and return them."""
    rows = []
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kvorum-bench-")))
        large = [stack.enter_context(_running(plan, plan.groups, folder / "large"))]
        small = [
            stack.enter_context(_running(plan, 1, folder / f"{n}")) for n in range(plan.groups)
        ]
        sides = ((large, plan.rate), (small, plan.rate), (small[:1], ORDINARY_RATE))
        # The lowest of several samples leaves out the work that follows the initial writes.
        idle_us = [
            min(_idle_us(side, plan.seconds) for _ in range(plan.rounds)) for side in (large, small)
        ]
        for load in LOADS:
            rounds = []
            for number in range(1, plan.rounds + 1):
                console.log(f"{load}: round {number} of {plan.rounds}")
                rounds.append([_measure(side, load, rate, plan.seconds) for side, rate in sides])
            rows.append(summarize(load, plan.rate, idle_us, rounds))
    idle = {"load": "idle node, 1 s", "one_cluster_us": idle_us[0], "independent_us": idle_us[1]}
    rows.append(dict.fromkeys(rows[0], "") | idle | {"ratio": idle_us[0] / idle_us[1]})
    nodes = NODES * plan.groups
    show(f"{FIGURE} ({nodes} nodes, {plan.rate:g} requests a second for each)", rows, console)
    append("many_nodes", [row | {"nodes": nodes, "rate": plan.rate} for row in rows], results)
    return rows


def command(
    groups: Annotated[int, typer.Option(help="Number of clusters of three: 2, 4 or 8.")] = 8,
    rate: Annotated[
        float, typer.Option(min=1, help="Requests a second for each node.")
    ] = ORDINARY_RATE,
    seconds: Seconds = 3.0,
    rounds: Rounds = 3,
    is_compiled: IsCompiled = False,
    build: Build = None,
    results: Results = RESULTS,
) -> None:
    """Compare a cluster of 24 nodes with eight clusters of three, at the same request rate."""
    if groups not in (2, 4, 8):
        raise typer.BadParameter("it must be 2, 4 or 8", param_hint="--groups")
    with running_build(build, is_compiled):
        run(Plan(groups, rate, seconds, rounds), Console(), results)
