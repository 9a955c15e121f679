"""Compare three kvorum nodes on one core with the C baseline, which does the same protocol work.

The main result is the CPU time per operation of all three nodes, relative to the baseline. That
ratio depends far less on other load on the machine than throughput does. All clusters run at the
same time and are loaded one after the other in each round. Ratios are computed within a round,
because the speed of a shared machine changes between rounds. Medians are reported.

The baseline, ``limit/node.c``, does the same system calls, framing, record encoding and merging as
a kvorum node. It has no ring, timeouts, repair or write-ahead log, so it shows a lower limit for
the cost of the protocol.

The nodes share the first core, and the load generator uses the last. They use n=3, r=w=2, and
100,000 keys of 16 bytes with values of 100 bytes. ``--only`` selects measurements by these words:

1x1, 64x1, 256x1, 16x16  The number of connections, and of requests in flight on each
put, get, mix            Puts with a context, gets, or half of each
memory, lmdb             Nodes without a disk, or LMDB nodes on which each put waits for a sync
"""

import os
import statistics
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Annotated, Any, Final, NamedTuple

import psutil
import typer
from rich.console import Console
from rich.table import Table

from benchmarks.harness.clusters import Cluster, kvorum_cluster, limit_cluster
from benchmarks.harness.load import TABLE_DURABILITY, Load, Step
from benchmarks.harness.options import Keys, Only, Results, Rounds, Seconds, require_some
from benchmarks.harness.results import RESULTS, append, commit, machine

SHAPES: Final = ((1, 1), (64, 1), (256, 1), (16, 16))
LOADS: Final = {"put": 100, "get": 0, "mix": 50}
LIMIT: Final = "limit"
# The durability level in each put. In-memory nodes use "none" because they have no disk. LMDB nodes
# use "one", which is the default for tables.
DURABILITIES: Final = {LIMIT: TABLE_DURABILITY, "memory": 0, "lmdb": 1}
VALUE_BYTES: Final = 100

SETTLE_SECONDS: Final = 5.0
METRICS: Final = (
    "server_cpu_us_per_op", "ops_per_second", "p50_us", "p99_us", "p999_us",
    "server_utilisation", "load_utilisation",
)  # fmt: skip


class Plan(NamedTuple):
    """The parameters of the benchmark."""

    seconds: float = 2.0
    warm_seconds: float = 0.5
    rounds: int = 3
    keys: int = 100_000
    only: tuple[str, ...] = ()  # select measurements whose name has all of these words

    def chosen(self) -> list[tuple[str, str, str]]:
        """Return (nodes, shape, load) for each selected measurement and for its C baseline."""
        wanted = [
            (nodes, f"{connections}x{depth}", load)
            for connections, depth in SHAPES
            for load in LOADS
            for nodes in DURABILITIES
            if nodes != LIMIT
        ]
        wanted = [name for name in wanted if all(word in name for word in self.only)]
        baselines = dict.fromkeys((LIMIT, shape, load) for _, shape, load in wanted)
        return sorted([*baselines, *wanted], key=lambda name: (name[1:], name[0] != LIMIT))


def measure(plan: Plan, console: Console) -> list[dict[str, Any]]:
    """Run the plan, and return one row of medians for each measurement, in the plan's order."""
    chosen = plan.chosen()
    samples: dict[tuple[str, str, str], list[dict[str, Any]]] = {name: [] for name in chosen}
    cores = sorted(os.sched_getaffinity(0))
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kvorum-bench-")))
        targets = {
            nodes: stack.enter_context(_loaded(nodes, cores[0], cores[-1], folder, plan.keys))
            for nodes in dict.fromkeys(name[0] for name in chosen)
        }
        for round_number in range(1, plan.rounds + 1):
            for name in chosen:
                console.log(f"round {round_number} of {plan.rounds}: {' '.join(name)}")
                nodes, shape, load = name
                connections, depth = map(int, shape.split("x"))
                step = Step(connections, depth, LOADS[load], plan.warm_seconds, plan.seconds)
                cluster, generator = targets[nodes]
                samples[name].append(generator.run(step))
                settle(cluster.pids)
    return rows_of(samples)


@contextmanager
def _loaded(
    nodes: str, core: int, load_core: int, folder: Path, keys: int
) -> Iterator[tuple[Cluster, Load]]:
    """Run a cluster, write every key, and yield the cluster with its load generator."""
    cluster_folder = folder / nodes
    cluster_folder.mkdir()
    started = limit_cluster(core) if nodes == LIMIT else kvorum_cluster(nodes, core, cluster_folder)
    with (
        started as cluster,
        Load(cluster, load_core, keys, VALUE_BYTES, DURABILITIES[nodes]) as load,
    ):
        load.fill()
        settle(cluster.pids)
        yield cluster, load


def settle(pids: list[int]) -> None:
    """Wait until the nodes are idle, so that leftover work does not affect the next measurement."""
    processes = [psutil.Process(pid) for pid in pids]
    deadline = time.monotonic() + SETTLE_SECONDS
    busy = 1.0
    while busy > 0.1 and time.monotonic() < deadline:
        before = cpu_seconds(processes)
        time.sleep(0.1)
        busy = (cpu_seconds(processes) - before) / 0.1


def cpu_seconds(processes: list[psutil.Process]) -> float:
    return sum(sum(process.cpu_times()[:2]) for process in processes)


def rows_of(samples: dict[tuple[str, str, str], list[dict[str, Any]]]) -> list[dict[str, Any]]:
    """Return a row of medians for each measurement, with its ratio to the matching C baseline."""
    rows: list[dict[str, Any]] = []
    for (nodes, shape, load), rounds in samples.items():
        row: dict[str, Any] = {"nodes": nodes, "shape": shape, "load": load, "rounds": len(rounds)}
        row["operations"] = sum(sample["operations"] for sample in rounds)
        for metric in METRICS:
            row[metric] = round(statistics.median(sample[metric] for sample in rounds), 3)
        ratios = [
            sample["server_cpu_us_per_op"] / baseline["server_cpu_us_per_op"]
            for sample, baseline in zip(rounds, samples[LIMIT, shape, load], strict=True)
        ]
        row["ratio"] = round(statistics.median(ratios), 3)
        row["ratio_lowest"] = round(min(ratios), 3)
        row["ratio_highest"] = round(max(ratios), 3)
        rows.append(row)
    return rows


def show(rows: list[dict[str, Any]], console: Console) -> None:
    """Print the rows as a table."""
    table = Table(title="Total CPU time per operation of three nodes on one core")
    for title in ("load", "shape", "nodes"):
        table.add_column(title)
    for title in ("CPU µs/op", "ratio to C", "ops/s", "p50 ms", "p99 ms", "busy"):
        table.add_column(title, justify="right")
    for row in rows:
        table.add_row(
            row["load"],
            row["shape"],
            row["nodes"],
            f"{row['server_cpu_us_per_op']:.2f}",
            f"{row['ratio']:.2f}",
            f"{row['ops_per_second']:,.0f}",
            f"{row['p50_us'] / 1000:.2f}",
            f"{row['p99_us'] / 1000:.2f}",
            f"{row['server_utilisation']:.0%}",
            end_section=row is rows[-1] or row["nodes"] == list(DURABILITIES)[-1],
        )
    console.print(table)


def run(plan: Plan, console: Console, results: Path | None) -> None:
    """Run the benchmark, and print and save the results."""
    console.print(f"kvorum {commit()} on {machine()['processor']}, {machine()['python']}")
    rows = measure(plan, console)
    show(rows, console)
    if results is not None:
        append("macro", rows, results)


def command(
    seconds: Seconds = 2.0,
    warm_seconds: Annotated[float, typer.Option(help="Warm-up before each measurement.")] = 0.5,
    rounds: Rounds = 3,
    keys: Keys = 100_000,
    only: Only = None,
    results: Results = RESULTS,
) -> None:
    """Compare the CPU time of three nodes under load with that of the C baseline."""
    plan = Plan(seconds, warm_seconds, rounds, keys, tuple(only or ()))
    require_some(plan.chosen(), plan.only)
    run(plan, Console(), results)
