"""Measure how fast ``kvorum import`` loads a CSV file into three LMDB nodes.

The rate depends on other load on the machine. Each round therefore also measures the put throughput
of the C load generator on the same nodes, and reports the ratio of the two rates.
"""

import os
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Annotated, Any, Final, NamedTuple

import psutil
import typer
from rich.console import Console

from benchmarks.harness.clusters import Cluster, kvorum_cluster
from benchmarks.harness.load import Load, Step
from benchmarks.harness.options import IsCompiled, Results, Rounds
from benchmarks.harness.results import RESULTS, append, show
from benchmarks.requests.macro import cpu_seconds, settle
from scripts import compiled

FIGURE: Final = "kvorum import compared with the C load generator"
CONNECTIONS: Final = 64
DEPTH: Final = 16  # requests in flight per connection
DISK: Final = 1  # durability "one", which the import also uses


class Plan(NamedTuple):
    """The size of the import, and the number of rounds."""

    records: int = 200_000
    value_bytes: int = 100
    rounds: int = 3
    seconds: float = 2.0  # duration of the load generator's puts
    keys: int = 5_000  # keys that the load generator overwrites
    is_compiled: bool = False


def _write_rows(file: Path, plan: Plan, number: int) -> None:
    """Write a CSV file with keys that are unique to this round."""
    value = "v" * plan.value_bytes
    rows = (f"import/{number}/{row},{value}\n" for row in range(plan.records))
    with file.open("w") as stream:
        stream.write("key,value\n")
        stream.writelines(rows)


def _import(cluster: Cluster, file: Path, source: Path) -> tuple[float, float]:
    """Run the import, and return its elapsed time and CPU time in seconds."""
    nodes = ",".join(f"127.0.0.1:{port}" for port in cluster.ports)
    began, before = time.monotonic(), resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run(
        [sys.executable, "-m", "kvorum", "import", str(file), "--nodes", nodes],
        check=True,
        stdout=subprocess.DEVNULL,
        env=os.environ | {"PYTHONPATH": str(source)},
    )
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    cpu = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
    return time.monotonic() - began, cpu


def measure(plan: Plan, folder: Path) -> list[dict[str, Any]]:
    """Return a result row for each round."""
    source = compiled.folder() if plan.is_compiled else compiled.SOURCE
    file = folder / "rows.csv"
    rows = []
    with (
        kvorum_cluster("lmdb", None, folder, source=source) as cluster,
        Load(cluster, None, plan.keys, plan.value_bytes, DISK) as load,
    ):
        load.fill()
        processes = [psutil.Process(pid) for pid in cluster.pids]
        for number in range(plan.rounds):
            _write_rows(file, plan, number)
            settle(cluster.pids)
            nodes_before = cpu_seconds(processes)
            seconds, command_cpu = _import(cluster, file, source)
            nodes_cpu = cpu_seconds(processes) - nodes_before
            settle(cluster.pids)
            baseline = load.run(Step(CONNECTIONS, DEPTH, 100, 0.5, plan.seconds))
            rate, puts = plan.records / seconds, float(baseline["ops_per_second"])
            rows.append(
                {
                    "figure": FIGURE,
                    "build": "compiled" if plan.is_compiled else "pure",
                    "records": plan.records,
                    "records_s": round(rate),
                    "puts_s": round(puts),
                    "ratio": rate / puts,
                    "command_cpu_us": command_cpu * 1e6 / plan.records,
                    "nodes_cpu_us": nodes_cpu * 1e6 / plan.records,
                }
            )
    return rows


def run(plan: Plan, console: Console, results: Path) -> list[dict[str, Any]]:
    """Run the benchmark, print and save the results, and return them."""
    with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as folder:
        rows = measure(plan, Path(folder))
    show(FIGURE, rows, console)
    ratio = statistics.median(row["ratio"] for row in rows)
    rate = statistics.median(row["records_s"] for row in rows)
    console.print(f"medians: {rate:,.0f} records per second, ratio {ratio:.2f}")
    append("import", rows, results)
    return rows


def command(
    records: Annotated[int, typer.Option(min=1, help="Number of rows to import.")] = 200_000,
    value_bytes: Annotated[int, typer.Option(min=0, help="Size of each value.")] = 100,
    rounds: Rounds = 3,
    is_compiled: IsCompiled = False,
    results: Results = RESULTS,
) -> None:
    """Compare the throughput of kvorum import with that of the C load generator."""
    plan = Plan(records, value_bytes, rounds, is_compiled=is_compiled)
    run(plan, Console(), results)
