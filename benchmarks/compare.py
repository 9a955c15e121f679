"""Compare the CPU time per operation of two commits.

Three nodes of each commit run at the same time, with the dependencies of the current environment.
The load alternates between them every half second. The speed of a shared machine changes within
seconds, but such changes affect both commits, so the median of many ratios is stable. By default,
the check fails if any load has become more than 10% more expensive.

The nodes, the loads and the words for ``--only`` are those of ``macro``.
"""

import os
import shutil
import statistics
import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Annotated, Any, Final, NamedTuple

import typer
from rich.console import Console
from rich.table import Table

from benchmarks.harness.clusters import ClusterFailed, kvorum_cluster
from benchmarks.harness.load import Load, Step
from benchmarks.harness.options import Check, Keys, Only, Results, Rounds, Seconds, require_some
from benchmarks.harness.results import RESULTS, ROOT, append
from benchmarks.requests import macro
from benchmarks.requests.macro import DURABILITIES, LIMIT, LOADS, VALUE_BYTES, settle
from benchmarks.requests.macro import Plan as Macro
from kvorum.cli.framework.error_handling import INTERRUPTED

GATE_RATIO_MAX: Final = 1.10
WARM_SECONDS: Final = 0.1

Name = tuple[str, str, str]  # nodes, shape, load
Cost = Callable[[Name], float]  # runs a short load and returns the CPU time per operation
CostsByLoad = dict[
    Name, tuple[list[float], list[float]]
]  # per-round costs of the old and the new commit


class ComparisonFailed(Exception):
    """A commit could not be checked out or started. The message names the commit and the cause."""


class Comparison(NamedTuple):
    """The two commits and the parameters of the comparison."""

    old: str
    new: str
    rounds: int = 15
    seconds: float = 0.5
    keys: int = 100_000
    only: tuple[str, ...] = ()
    ratio_max: float = GATE_RATIO_MAX


def run(comparison: Comparison, console: Console, results: Path) -> bool:
    """Run the comparison, print and save the results, and return whether the check passed.

    After Ctrl-C, the results so far are printed. They are incomplete, so they are neither saved nor
    checked.
    """
    costs_by_load: CostsByLoad = {}
    try:
        _measure(comparison, costs_by_load, console)
    except KeyboardInterrupt:
        if measured := _rows(comparison, costs_by_load):
            _show(measured, comparison, console)
        raise
    rows = _rows(comparison, costs_by_load)
    _show(rows, comparison, console)
    append("compare", rows, results)
    return gate(rows, comparison.ratio_max, console)


def _measure(comparison: Comparison, costs_by_load: CostsByLoad, console: Console) -> None:
    names = [name for name in Macro(only=comparison.only).chosen() if name[0] != LIMIT]
    with _nodes(comparison.old, comparison) as old, _nodes(comparison.new, comparison) as new:
        try:
            for number in range(1, comparison.rounds + 1):
                console.log(f"round {number} of {comparison.rounds}")
                for name in names:
                    # Alternate the order too, because it can bias the measurement.
                    direction = 1 if number % 2 else -1
                    costs = [cost(name) for cost in (old, new)[::direction]][::direction]
                    for samples, cost in zip(
                        costs_by_load.setdefault(name, ([], [])), costs, strict=True
                    ):
                        samples.append(cost)
        except KeyboardInterrupt:
            console.log(f"interrupted in round {number}; showing the results so far")
            raise


@contextmanager
def _nodes(commit: str, comparison: Comparison) -> Iterator[Cost]:
    """Run a filled cluster of ``commit`` for each selected engine, and yield a cost function."""
    cores = sorted(os.sched_getaffinity(0))
    plan = Macro(only=comparison.only)
    with ExitStack() as stack:
        folder = Path(stack.enter_context(TemporaryDirectory(prefix="kvorum-compare-")))
        source = stack.enter_context(_checked_out(commit, folder / "checkout")) / "src"
        targets = {}
        for engine in dict.fromkeys(name[0] for name in plan.chosen() if name[0] != LIMIT):
            engine_folder = folder / engine
            engine_folder.mkdir()
            try:
                started = kvorum_cluster(engine, cores[0], engine_folder, source=source)
                cluster = stack.enter_context(started)
            except (ClusterFailed, subprocess.CalledProcessError) as error:
                raise ComparisonFailed(f"{commit} does not start: {error}") from error
            load = stack.enter_context(
                Load(cluster, cores[-1], comparison.keys, VALUE_BYTES, DURABILITIES[engine])
            )
            load.fill()
            settle(cluster.pids)
            targets[engine] = cluster, load

        def cost(name: Name) -> float:
            nodes, shape, load = name
            cluster, generator = targets[nodes]
            connections, depth = map(int, shape.split("x"))
            step = Step(connections, depth, LOADS[load], WARM_SECONDS, comparison.seconds)
            sample = generator.run(step)
            settle(cluster.pids)
            return float(sample["server_cpu_us_per_op"])

        yield cost


@contextmanager
def _checked_out(commit: str, checkout: Path) -> Iterator[Path]:
    """Check out ``commit`` into a temporary git worktree."""
    _git(["worktree", "add", "--detach", "--force", str(checkout), commit], commit)
    try:
        yield checkout
    finally:
        shutil.rmtree(checkout, ignore_errors=True)
        _git(["worktree", "prune"], commit)


def _git(arguments: list[str], commit: str) -> str:
    process = subprocess.run(
        ["git", *arguments], cwd=ROOT, capture_output=True, text=True, check=False
    )
    if process.returncode:
        raise ComparisonFailed(
            f"{commit}: git {' '.join(arguments)} failed: {process.stderr.strip()}"
        )
    return process.stdout.strip()


def _rows(comparison: Comparison, costs_by_load: CostsByLoad) -> list[dict[str, Any]]:
    """Return one row of medians for each load."""
    names = [
        _git(["rev-parse", "--short=12", commit], commit)
        for commit in (comparison.old, comparison.new)
    ]
    rows: list[dict[str, Any]] = []
    for (nodes, shape, load), (old, new) in costs_by_load.items():
        ratios = [after / before for before, after in zip(old, new, strict=True)]
        rows.append(
            {
                "nodes": nodes,
                "shape": shape,
                "load": load,
                "rounds": len(ratios),
                "old": names[0],
                "new": names[1],
                "old_us_per_op": round(statistics.median(old), 2),
                "new_us_per_op": round(statistics.median(new), 2),
                "new_to_old": round(statistics.median(ratios), 3),
                "new_to_old_lowest": round(min(ratios), 3),
                "new_to_old_highest": round(max(ratios), 3),
            }
        )
    return rows


def _show(rows: list[dict[str, Any]], comparison: Comparison, console: Console) -> None:
    title = f"CPU time of three nodes per operation: {comparison.new} against {comparison.old}"
    table = Table(title=title)
    for heading in ("load", "shape", "nodes"):
        table.add_column(heading)
    for heading in ("old µs/op", "new µs/op", "new/old"):
        table.add_column(heading, justify="right")
    for row in rows:
        table.add_row(
            row["load"],
            row["shape"],
            row["nodes"],
            f"{row['old_us_per_op']:.2f}",
            f"{row['new_us_per_op']:.2f}",
            f"{row['new_to_old']:.2f}",
        )
    console.print(table)


def gate(rows: list[dict[str, Any]], ratio_max: float, console: Console) -> bool:
    """Print whether each load is within ``ratio_max``, and return whether all of them are."""
    for row in rows:
        verdict = "passed" if row["new_to_old"] <= ratio_max else "FAILED"
        console.print(
            f"check {row['nodes']} {row['shape']} {row['load']}: {row['new_to_old']:.2f} times the "
            f"CPU of {row['old']} ({row['new_to_old_lowest']:.2f} to "
            f"{row['new_to_old_highest']:.2f} in {row['rounds']} rounds), "
            f"at most {ratio_max:.2f}: {verdict}"
        )
    return all(row["new_to_old"] <= ratio_max for row in rows)


def main(comparison: Comparison, check: bool, results: Path) -> int:
    """Run the comparison and return an exit code. A failed check counts only with ``check``."""
    console = Console()
    try:
        passed = run(comparison, console, results)
    except ComparisonFailed as failure:
        Console(file=sys.stderr).print(f"compare: {failure}")
        return 1
    except KeyboardInterrupt:
        return INTERRUPTED
    return 1 if check and not passed else 0


def command(
    old: Annotated[str, typer.Argument(help="The commit to compare with.")],
    new: Annotated[str, typer.Argument(help="The commit to check.")],
    rounds: Rounds = 15,
    seconds: Seconds = 0.5,
    keys: Keys = 100_000,
    only: Only = None,
    ratio_max: Annotated[
        float, typer.Option(min=0, help="Highest acceptable ratio of NEW's CPU time to OLD's.")
    ] = GATE_RATIO_MAX,
    check: Check = False,
    results: Results = RESULTS,
) -> None:
    """Compare the CPU time per operation of two commits."""
    require_some(macro.Plan(only=tuple(only or ())).chosen(), only or ())
    comparison = Comparison(old, new, rounds, seconds, keys, tuple(only or ()), ratio_max)
    raise typer.Exit(main(comparison, check, results))
