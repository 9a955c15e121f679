"""Compare the CPU time that an application spends per request in kvorum's client and in redis-py.

The application (``client_loads.py``) runs on the last core. The servers share the first core and
keep their data in memory. The clients alternate and are compared within each round, so that other
load on the machine affects both.
"""

import os
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from importlib.util import find_spec
from pathlib import Path
from statistics import median
from typing import Annotated, Any, Final, NamedTuple

import typer
from rich.console import Console

from benchmarks.harness.client_loads import OURS
from benchmarks.harness.clusters import kvorum_cluster, pinned
from benchmarks.harness.options import IsCompiled, Results, Rounds
from benchmarks.harness.other_stores import STORES, NotInstalled
from benchmarks.harness.results import RESULTS, ROOT, append, show
from scripts import compiled

FIGURE: Final = "Client CPU time per request, in microseconds"
OTHER: Final = "Redis alone"


class Plan(NamedTuple):
    """The number of rounds, and the number of requests of each kind per round."""

    rounds: int = 7
    requests: int = 2000
    is_compiled: bool = False


def run(plan: Plan, console: Console, results: Path) -> list[dict[str, Any]]:
    """Run the benchmark, print and save the results, and return them."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kvorum-bench-")))
        source = compiled.folder() if plan.is_compiled else compiled.SOURCE
        cores = sorted(os.sched_getaffinity(0))
        nodes = stack.enter_context(kvorum_cluster("memory", cores[0], folder, source=source)).ports
        port = 0
        try:
            if find_spec("redis") is None:
                raise NotInstalled("redis-py is not installed")
            port = stack.enter_context(STORES[OTHER].start(cores[0], folder)).ports[0]
        except NotInstalled as error:
            console.print(f"not measured: {OTHER}: {error}")
        addresses = ",".join(f"127.0.0.1:{node_port}" for node_port in nodes)
        arguments = [addresses, port, plan.rounds, plan.requests]
        with pinned(cores[-1]):
            process = subprocess.run(
                [sys.executable, "-m", "benchmarks.harness.client_loads", *map(str, arguments)],
                env=os.environ | {"PYTHONPATH": f"{source}:{ROOT}"},
                stdout=subprocess.PIPE,
                text=True,
                check=True,
            )
    costs_by_request: dict[str, dict[str, list[float]]] = {}
    for line in process.stdout.splitlines():
        client, request, cost = line.split("|")
        costs_by_request.setdefault(request, {}).setdefault(client, []).append(float(cost))
    clients = next(iter(costs_by_request.values()))
    other = next((name for name in clients if name != OURS), "")
    rows = [row_of(request, costs, other) for request, costs in costs_by_request.items()]
    show(f"{FIGURE}, compared with {other}" if other else FIGURE, rows, console)
    append("clients", rows, results)
    return rows


def row_of(request: str, costs: dict[str, list[float]], other: str) -> dict[str, Any]:
    """Return the median costs, and the per-round ratios of kvorum's client to ``other``."""
    row: dict[str, Any] = {"figure": FIGURE, "request": request, OURS: median(costs[OURS])}
    if other:
        ratios = sorted(ours / its for ours, its in zip(costs[OURS], costs[other], strict=True))
        row |= {"redis-py": median(costs[other]), "ratio": median(ratios)}
        row |= {"from": ratios[0], "to": ratios[-1], "beside": other}
    return row


def command(
    rounds: Rounds = 7,
    requests: Annotated[int, typer.Option(min=1, help="Requests of each kind per round.")] = 2000,
    is_compiled: IsCompiled = False,
    results: Results = RESULTS,
) -> None:
    """Compare the Python client's CPU time per request with redis-py's, if that is installed."""
    run(Plan(rounds, requests, is_compiled), Console(), results)
