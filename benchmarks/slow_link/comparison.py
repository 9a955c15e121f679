"""Runs the slow-link scenarios for this source and a baseline, and reports their medians.

Each scenario sends data over a link with a queue of 100 ms and no other delay, and counts the bytes
carried for each byte of data. Packet headers alone make that 1.05. This needs root.
"""

import json
import os
import subprocess
import sys
from itertools import product
from pathlib import Path
from statistics import median
from typing import Annotated, Any, NamedTuple

import typer
from rich.console import Console

from benchmarks.harness.options import IsCompiled, Results, Rounds
from benchmarks.harness.results import RESULTS, ROOT, append, show
from benchmarks.slow_link.scenarios import SCENARIOS
from scripts import compiled


class Plan(NamedTuple):
    mbits: tuple[float, ...] = (1, 20, 1000)
    scenarios: tuple[str, ...] = tuple(SCENARIOS)
    rounds: int = 3
    baseline: Path | None = None  # A directory with another kvorum package.
    is_compiled: bool = False


def measure(source: Path, scenario: str, mbit: float) -> Any:
    """Run one scenario in its own network namespaces, with the kvorum package in ``source``."""
    command = ["unshare", "--net", sys.executable, "-m", "benchmarks.slow_link.scenarios"]
    environment = os.environ | {"PYTHONPATH": str(source.resolve())}
    return json.loads(
        subprocess.check_output([*command, scenario, str(mbit)], cwd=ROOT, env=environment)
    )


def run(plan: Plan, console: Console, results: Path) -> None:
    sources = {"compiled": compiled.folder()} if plan.is_compiled else {"pure": compiled.SOURCE}
    if plan.baseline is not None:
        sources["baseline"] = plan.baseline
    rows = []
    for scenario, mbit in product(plan.scenarios, plan.mbits):
        rounds: dict[str, list[Any]] = {build: [] for build in sources}
        for _, build in product(range(plan.rounds), sources):
            result = measure(sources[build], scenario, mbit)
            rounds[build].append(result)
            if result["error"]:
                text = f"{scenario} at {mbit:g} Mbit/s, {build}: {result['error']}"
                console.print(text, markup=False)
        rows += [
            {
                "scenario": scenario,
                "mbit": mbit,
                "build": build,
                "carried_per_needed": median(one["carried_per_needed"] for one in measured),
                "time_per_needed": median(one["time_per_needed"] for one in measured),
                "failed_rounds": sum(bool(one["error"]) for one in measured),
            }
            for build, measured in rounds.items()
        ]
    show("Bytes and time on a slow link, relative to one copy of the data", rows, console)
    append("slow-link", rows, results)


def command(
    mbit: Annotated[
        list[float] | None,
        typer.Option(min=0.1, help="Bandwidth in Mbit/s. Repeatable. Default: 1, 20 and 1000."),
    ] = None,
    only: Annotated[
        list[str] | None, typer.Option(help=f"Select among {', '.join(SCENARIOS)}. Repeatable.")
    ] = None,
    rounds: Rounds = 3,
    baseline: Annotated[
        Path | None, typer.Option(help="Also measure the kvorum package in this directory.")
    ] = None,
    is_compiled: IsCompiled = False,
    results: Results = RESULTS,
) -> None:
    """Compare the bytes that a slow link carries with the bytes needed. Needs root and tc."""
    if not set(only or ()) <= set(SCENARIOS):
        raise typer.BadParameter(f"choose among {', '.join(SCENARIOS)}", param_hint="--only")
    if baseline is not None and not (baseline / "kvorum").is_dir():
        raise typer.BadParameter(f"{baseline} has no folder kvorum", param_hint="--baseline")
    plan = Plan(
        tuple(mbit or Plan().mbits),
        tuple(only or SCENARIOS),
        rounds,
        baseline,
        is_compiled,
    )
    run(plan, Console(), results)
