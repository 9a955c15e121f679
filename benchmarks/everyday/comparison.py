"""Alternate between two builds, and report the ratios of their wall times and CPU times.

The simulator's stored costs (``tests/costs``) cannot see imports, threads, CPU time or the page
cache. Here real nodes, commands and clients of each build do the same everyday work.

About thirty steps are timed on nodes with 100,000 flushed records: starts, commands, requests at a
low rate, DynamoDB calls, moves beside working clients, and ``kvorum demo`` in pure Python. CPU time
includes nodes, commands and clients. The check fails if a step needs over 1.5 times the wall time
or CPU time and 0.1 s more, or if more requests fail.
"""

import json
import os
import re
import subprocess
import sys
from collections import defaultdict
from collections.abc import Iterator
from itertools import groupby
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Annotated, Any, Final, NamedTuple

import typer
from rich.console import Console

from benchmarks.everyday.journeys import STEPS, in_pure_python
from benchmarks.everyday.session import StepFailed
from benchmarks.harness.installations import copy_package, is_compiled
from benchmarks.harness.options import BASELINE, Build, Check, Records, Results, require_some
from benchmarks.harness.results import RESULTS, ROOT, append, show
from scripts import compiled

FIGURE: Final = "Everyday work: the new build relative to the baseline"
RATIO_MAX: Final = 1.5
NOISE_SECONDS: Final = 0.1  # The check ignores a smaller increase, whatever its ratio.

Figures = dict[str, float]


class Plan(NamedTuple):
    """The two packages, and the parameters of the comparison."""

    baseline: Path
    build: Path | None = None  # The default is the working tree, compiled if the baseline is.
    rounds: int = 3
    records: int = 100_000
    only: tuple[str, ...] = ()

    def chosen(self) -> list[str]:
        """Return the names of the steps that contain any of the texts in ``only``."""
        pattern = re.compile("|".join(map(re.escape, self.only)), re.IGNORECASE)
        return [name for name in STEPS if pattern.search(name)]


def measure(plan: Plan, console: Console) -> list[dict[str, Any]]:
    """Return one row of medians for each step."""
    samples: dict[tuple[str, str], list[Figures]] = defaultdict(list)
    for journey, steps in groupby(plan.chosen(), lambda name: STEPS[name].journey):
        names, is_pure = list(steps), journey is in_pure_python
        with TemporaryDirectory(prefix="kvorum-builds-") as folder:
            sources = {
                side: copy_package(package, Path(folder, side), is_pure)
                for side, package in _packages(plan, is_pure).items()
            }
            for number in range(1, plan.rounds + 1):
                # Alternate the order too, because it can bias the measurement.
                for side in ("old", "new") if number % 2 else ("new", "old"):
                    for name, figures in _run_steps(sources[side], names, plan.records):
                        console.log(
                            f"round {number} of {plan.rounds}, {side}: {name}: "
                            f"{figures['wall_s']:.2f} s, {figures['cpu_s']:.2f} s of CPU time"
                        )
                        samples[name, side].append(figures)
    return [summarize(name, samples[name, "old"], samples[name, "new"]) for name in plan.chosen()]


def _packages(plan: Plan, is_pure: bool) -> dict[str, Path]:
    needs_compiling = not is_pure and is_compiled(plan.baseline)
    build = plan.build or (compiled.folder() if needs_compiling else compiled.SOURCE) / "kvorum"
    return {"old": plan.baseline, "new": build}


def _run_steps(source: Path, names: list[str], records: int) -> Iterator[tuple[str, Figures]]:
    # The user's own settings and addresses must not reach the nodes and commands.
    environment = {name: text for name, text in os.environ.items() if "KVORUM" not in name}
    environment["PYTHONPATH"] = f"{source}:{ROOT}"
    command = [sys.executable, "-m", "benchmarks.everyday.journeys", str(records), *names]
    with subprocess.Popen(command, env=environment, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        yield from map(json.loads, process.stdout)
    if process.returncode:
        raise StepFailed(f"a step has failed with the {source.name} build, for the reason above")


def summarize(name: str, old: list[Figures], new: list[Figures]) -> dict[str, Any]:
    """Return the medians, and the medians of the ratios within each round."""
    row: dict[str, Any] = {"figure": FIGURE, "step": name}
    for kind in ("wall", "cpu", "p99"):
        figure = f"{kind}_s"
        if figure not in new[0]:
            row["p99_ratio"] = ""  # The step has no clients beside it.
            continue
        if kind != "p99":
            row[f"old_{figure}"] = median(one[figure] for one in old)
            row[f"new_{figure}"] = median(one[figure] for one in new)
        ratios = [after[figure] / before[figure] for before, after in zip(old, new, strict=True)]
        row[f"{kind}_ratio"] = median(ratios)
    row["old_failed"] = sum(one.get("failed", 0) for one in old)
    row["new_failed"] = sum(one.get("failed", 0) for one in new)
    return row


def regressions(rows: list[dict[str, Any]]) -> Iterator[str]:
    """Describe each step that has become much slower or more expensive, or fails more requests."""
    for row in rows:
        for kind, noun in (("wall", "wall time"), ("cpu", "CPU time")):
            increase = row[f"new_{kind}_s"] - row[f"old_{kind}_s"]
            if row[f"{kind}_ratio"] > RATIO_MAX and increase > NOISE_SECONDS:
                yield f"{row['step']}: {row[f'{kind}_ratio']:.1f} times the {noun}"
        if row["new_failed"] > row["old_failed"]:
            yield f"{row['step']}: {row['new_failed']} requests failed, not {row['old_failed']}"


def run(plan: Plan, console: Console, results: Path) -> bool:
    """Run the comparison, print and save the results, and return whether the check passed."""
    rows = measure(plan, console)
    show(FIGURE, rows, console)
    builds = {"baseline": str(plan.baseline), "build": str(plan.build or "working tree")}
    append("everyday", [row | builds for row in rows], results)
    found = list(regressions(rows))
    for text in found:
        console.print(text, style="red")
    return not found


def command(
    baseline: Annotated[Path, BASELINE],
    build: Build = None,
    rounds: Annotated[int, typer.Option(min=1, help="Runs of each build.")] = 3,
    records: Records = 100_000,
    only: Annotated[
        list[str] | None,
        typer.Option(help="Add the steps with this text, such as join or demo. Repeatable."),
    ] = None,
    check: Check = False,
    results: Results = RESULTS,
) -> None:
    """Compare the wall time and CPU time of everyday work on real nodes with an earlier build."""
    plan = Plan(baseline, build, rounds, records, tuple(only or ()))
    for text in plan.only:
        require_some(plan._replace(only=(text,)).chosen(), [text])
    try:
        has_passed = run(plan, Console(), results)
    except StepFailed as error:
        raise SystemExit(str(error)) from None
    if check and not has_passed:
        raise typer.Exit(1)
