"""Measure the CPU time and traffic of an idle cluster, per node and second.

The nodes are real processes whose replicas are known to be equal. Their remaining work is gossip,
anti-entropy and other periodic tasks. The ``gossip`` and ``anti-entropy`` benchmarks measure the
first two separately, in simulation. The byte count covers all write system calls. Nearly all of
those bytes go to peers, because an idle node does not write to its disk.
"""

import os
import tempfile
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Annotated, Any, Final, NamedTuple

import psutil
import typer
from rich.console import Console

from benchmarks.harness.clusters import NODES_MAX, kvorum_cluster
from benchmarks.harness.load import Load
from benchmarks.harness.options import Keys, Results, Seconds
from benchmarks.harness.results import RESULTS, append, show
from benchmarks.requests.macro import DURABILITIES, VALUE_BYTES, settle

IDLE: Final = "Cost of an idle cluster, per node and second"


class Plan(NamedTuple):
    """The clusters to measure, and the duration of each measurement."""

    engines: tuple[str, ...] = ("memory", "lmdb")
    counts: tuple[int, ...] = (3, 9)  # nodes
    keys: int = 10_000
    warm_seconds: float = 30.0  # time for anti-entropy to find that all replicas are equal
    seconds: float = 60.0


def measure(engine: str, count: int, plan: Plan) -> dict[str, Any]:
    """Fill one cluster, and measure it while it is idle."""
    cores = sorted(os.sched_getaffinity(0))
    with (
        tempfile.TemporaryDirectory(prefix="kvorum-bench-") as folder,
        kvorum_cluster(engine, cores[0], Path(folder), count) as cluster,
    ):
        with Load(cluster, cores[-1], plan.keys, VALUE_BYTES, DURABILITIES[engine]) as load:
            load.fill()
        settle(cluster.pids)
        time.sleep(plan.warm_seconds)
        processes = [psutil.Process(pid) for pid in cluster.pids]
        began = time.monotonic()
        cpu_before, bytes_before = _cpu_seconds(cluster.pids), _bytes_written(processes)
        time.sleep(plan.seconds)
        cpu = _cpu_seconds(cluster.pids) - cpu_before
        written = _bytes_written(processes) - bytes_before
        node_seconds = (time.monotonic() - began) * count
    return {
        "figure": IDLE,
        "nodes": count,
        "engine": engine,
        "keys": plan.keys,
        "seconds": plan.seconds,
        "cpu_ms": round(cpu * 1000 / node_seconds, 3),
        "bytes": round(written / node_seconds, 1),
    }


def _cpu_seconds(pids: Iterable[int]) -> float:
    """Return CPU time with nanosecond resolution, because clock ticks are too coarse here."""
    threads = (thread for pid in pids for thread in Path(f"/proc/{pid}/task").iterdir())
    return sum(int((thread / "schedstat").read_text().split()[0]) for thread in threads) / 1e9


def _bytes_written(processes: list[psutil.Process]) -> int:
    return sum(process.io_counters().write_chars for process in processes)


def run(plan: Plan, console: Console, results: Path) -> list[dict[str, Any]]:
    """Run the benchmark, print and save the results, and return them."""
    rows = [measure(engine, count, plan) for engine in plan.engines for count in plan.counts]
    show(IDLE, rows, console)
    append("idle", rows, results)
    return rows


def command(
    nodes: Annotated[
        list[int] | None,
        typer.Option(min=1, max=NODES_MAX, help="Cluster size. Repeatable."),
    ] = None,
    keys: Keys = 10_000,
    warm_seconds: Annotated[
        float, typer.Option(help="Warm-up, during which anti-entropy compares the replicas.")
    ] = 30.0,
    seconds: Seconds = 60.0,
    results: Results = RESULTS,
) -> None:
    """Measure the CPU time and traffic of idle nodes."""
    counts = tuple(nodes or Plan().counts)
    plan = Plan(counts=counts, keys=keys, warm_seconds=warm_seconds, seconds=seconds)
    run(plan, Console(), results)
