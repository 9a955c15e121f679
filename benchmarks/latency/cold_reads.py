"""Measure gets of cached keys while another client reads records that are not in memory.

A real memory limit needs privileges, so the benchmark imitates a store that is four times as large
as memory. Each round restarts three nodes with their files evicted from the page cache, and the
other client reads so few of the records that about three quarters of the pages stay on the disk.
The result includes what the nodes read from the disk. If that is 0, as on a file system in memory,
the ratio means nothing. The benchmark needs Linux.
"""

import os
import statistics
import tempfile
import time
from concurrent.futures import ProcessPoolExecutor
from multiprocessing import get_context
from pathlib import Path
from random import Random
from typing import Annotated, Any, Final, NamedTuple

import psutil
import typer
from rich.console import Console

import kvorum
from benchmarks.harness.clusters import Cluster, kvorum_cluster
from benchmarks.harness.options import IsCompiled, Results, Rounds, Seconds
from benchmarks.harness.results import RESULTS, append, show
from kvorum.operating_system import drop_cached_pages
from scripts import compiled

FIGURE: Final = "Gets of cached keys beside reads from the disk"
VALUE_BYTES: Final = 800
CACHED_KEYS: Final = 100
CACHED_GETS_PER_SECOND: Final = 400
# One record in this many is read in a round. A page holds about three, and two of three nodes read
# each record, so each node caches about a quarter of its pages.
RECORDS_PER_COLD_GET: Final = 8
COLD_BATCH: Final = 4
LOAD_BATCH: Final = 500
TIMEOUT_SECONDS: Final = 60.0


class Plan(NamedTuple):
    """The size of the store and the length of the measurement."""

    records: int = 12_000
    seconds: float = 3.0
    rounds: int = 3
    engine: str = "lmdb"
    is_compiled: bool = False


def _connect(cluster: Cluster) -> kvorum.Client:
    nodes = [f"127.0.0.1:{port}" for port in cluster.ports]
    return kvorum.connect(nodes, timeout_seconds=TIMEOUT_SECONDS)


def _load(cluster: Cluster, records: int) -> None:
    with _connect(cluster) as client:
        table = client.table("default")
        for first in range(0, records, LOAD_BATCH):
            numbers = range(first, min(first + LOAD_BATCH, records))
            table.put_many({str(number): os.urandom(VALUE_BYTES) for number in numbers}, w=3)


def _evict(folder: Path) -> None:
    for path in filter(Path.is_file, folder.rglob("*")):
        with path.open("rb") as file:
            os.fsync(file.fileno())
            drop_cached_pages(file.fileno())


def _read_on_schedule(cluster: Cluster, batches: list[list[str]], seconds: float) -> list[float]:
    """Read the batches at even intervals. Return their latencies in ms, from the scheduled time."""
    latencies = []
    with _connect(cluster) as client:
        table = client.table("default")
        table.get_many([str(number) for number in range(CACHED_KEYS)], r=3)
        began = time.perf_counter()
        for index, keys in enumerate(batches):
            due = began + seconds * index / len(batches)
            time.sleep(max(due - time.perf_counter(), 0))
            table.get_many(keys)
            latencies.append(1000 * (time.perf_counter() - due))
    return sorted(latencies)


def _bytes_read(cluster: Cluster) -> int:
    return sum(psutil.Process(pid).io_counters().read_bytes for pid in cluster.pids)


def _p99(latencies: list[float]) -> float:
    return latencies[len(latencies) * 99 // 100]


def _round(plan: Plan, cluster: Cluster, other: ProcessPoolExecutor) -> dict[str, float]:
    gets = max(int(plan.seconds * CACHED_GETS_PER_SECOND), 1)
    cached = [[str(number % CACHED_KEYS)] for number in range(gets)]
    numbers = Random(1).sample(
        range(CACHED_KEYS, plan.records), plan.records // RECORDS_PER_COLD_GET
    )
    keys = list(map(str, numbers))
    batches = [keys[at : at + COLD_BATCH] for at in range(0, len(keys), COLD_BATCH)]
    # Warm up the other process and the nodes.
    other.submit(_read_on_schedule, cluster, cached[: gets // 3], plan.seconds / 3).result()
    at_rest = _read_on_schedule(cluster, cached, plan.seconds)
    before = _bytes_read(cluster)
    cold = other.submit(_read_on_schedule, cluster, batches, plan.seconds)
    beside = _read_on_schedule(cluster, cached, plan.seconds)
    return {
        "cold gets/s offered": len(keys) / plan.seconds,
        "cold median ms": statistics.median(cold.result()),
        "disk KiB per cold get": (_bytes_read(cluster) - before) / 1024 / len(keys),
        "p99 ms at rest": _p99(at_rest),
        "p99 ms beside": _p99(beside),
        "p99 ratio": _p99(beside) / _p99(at_rest),
    }


def measure(plan: Plan, folder: Path) -> dict[str, Any]:
    """Return the medians of the rounds."""
    source = compiled.folder() if plan.is_compiled else compiled.SOURCE
    with kvorum_cluster(plan.engine, None, folder, source=source) as loaded:
        _load(loaded, plan.records)
    rounds = []
    with ProcessPoolExecutor(1, get_context("fork")) as other:
        for _ in range(plan.rounds):
            _evict(folder)
            with kvorum_cluster(plan.engine, None, folder, source=source, restart=loaded) as nodes:
                rounds.append(_round(plan, nodes, other))
    build = "compiled" if plan.is_compiled else "pure"
    medians = {name: statistics.median(one[name] for one in rounds) for name in rounds[0]}
    return {"figure": FIGURE, "build": build, "engine": plan.engine, **medians}


def run(plan: Plan, console: Console, results: Path) -> dict[str, Any]:
    """Run the benchmark, print and save the result, and return it."""
    with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as folder:
        row = measure(plan, Path(folder))
    show(FIGURE, [row], console)
    append("cold", [row], results)
    return row


def command(
    records: Annotated[
        int, typer.Option(min=200, help="Number of records. Each round reads an eighth of them.")
    ] = Plan().records,
    seconds: Seconds = 3.0,
    rounds: Rounds = 3,
    engine: Annotated[str, typer.Option(help="A storage engine that uses files.")] = "lmdb",
    is_compiled: IsCompiled = False,
    results: Results = RESULTS,
) -> None:
    """Measure gets of cached keys while another client reads from the disk. Needs Linux."""
    if engine == "memory":
        raise typer.BadParameter("the nodes need data directories", param_hint="--engine")
    plan = Plan(records, seconds, rounds, engine, is_compiled)
    run(plan, Console(), results)
