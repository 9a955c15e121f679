"""Compare the CPU time of updates to sets, maps and counters with that of puts, on three nodes.

Requests are sent one at a time. In the load that grows a single set, each add replicates the entire
set, so later adds cost more than earlier ones.
"""

import tempfile
from collections.abc import Callable
from pathlib import Path
from statistics import median
from typing import Annotated, Any, Final, NamedTuple

import psutil
import typer
from rich.console import Console

import kvorum
from benchmarks.harness.clusters import kvorum_cluster
from benchmarks.harness.options import IsCompiled, Results, Rounds
from benchmarks.harness.results import RESULTS, append, show
from benchmarks.requests.macro import DURABILITIES, cpu_seconds, settle
from kvorum.model.quorum import Durability
from scripts import compiled

FIGURE: Final = "Updates of sets, maps and counters compared with puts"


class Plan(NamedTuple):
    """The engines, the number of rounds, and the number of requests of each kind per round."""

    engines: tuple[str, ...] = ("memory", "lmdb")
    requests: int = 1000
    rounds: int = 3
    is_compiled: bool = False


def measure(engine: str, plan: Plan) -> list[dict[str, Any]]:
    """Measure each kind of request on one cluster, and return a result row for each."""
    used: dict[str, list[float]] = {}
    source = compiled.folder() if plan.is_compiled else compiled.SOURCE
    with (
        tempfile.TemporaryDirectory(prefix="kvorum-bench-") as folder,
        kvorum_cluster(engine, None, Path(folder), source=source) as cluster,
        kvorum.connect([f"127.0.0.1:{port}" for port in cluster.ports]) as client,
    ):
        processes = [psutil.Process(pid) for pid in cluster.pids]
        durability = Durability(DURABILITIES[engine]).name.lower()
        for kind in ("siblings", "set", "map", "counter"):
            client.create_table(
                kind, resolution=kind, durability=durability, max_siblings=10 * plan.requests
            )
        plain, sets = client.table("siblings"), client.sets("set")
        maps, counters = client.maps("map"), client.counters("counter")
        loads: dict[str, Callable[[str, int], object]] = {
            "put": lambda key, _: plain.put(key, b"value"),
            "overwrite": lambda key, _: plain.set(key, b"value"),
            "add to separate sets": lambda key, _: sets[key].add("value"),
            "write to separate maps": lambda key, _: maps[key].update(a=1),
            "add to separate counters": lambda key, _: counters[key].add(),
            "add to one set": lambda _, number: sets["all"].add(f"element {number}"),
            "add to one counter": lambda _, number: counters["all"].add(number),
        }
        for round_number in range(plan.rounds):
            sets["all"].clear()
            for name, load in loads.items():
                settle(cluster.pids)
                before = cpu_seconds(processes)
                for number in range(plan.requests):
                    load(f"{round_number} {number}", number)
                used.setdefault(name, []).append(cpu_seconds(processes) - before)
    return [
        {
            "figure": FIGURE,
            "build": "compiled" if plan.is_compiled else "pure",
            "engine": engine,
            "request": name,
            "cpu_ms": 1000 * median(seconds) / plan.requests,
            "times_a_put": median(seconds) / max(median(used["put"]), 1e-9),
        }
        for name, seconds in used.items()
    ]


def run(plan: Plan, console: Console, results: Path) -> list[dict[str, Any]]:
    """Run the benchmark, print and save the results, and return them."""
    rows = [row for engine in plan.engines for row in measure(engine, plan)]
    show(FIGURE, rows, console)
    append("merges", rows, results)
    return rows


def command(
    requests: Annotated[int, typer.Option(min=1, help="Requests of each kind per round.")] = 1000,
    rounds: Rounds = 3,
    is_compiled: IsCompiled = False,
    results: Results = RESULTS,
) -> None:
    """Compare the CPU time of updates to sets, maps and counters with that of puts."""
    plan = Plan(requests=requests, rounds=rounds, is_compiled=is_compiled)
    run(plan, Console(), results)
