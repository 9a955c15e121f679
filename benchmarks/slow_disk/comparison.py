"""Runs the phases with this build and optionally with another, and prints the ratios.

Three nodes have a million records each on imitated cloud volumes, and start with a cold cache. The
nodes and the volumes share the machine's cores. This needs root, libfuse3-dev and 12 GB of memory.
Run it with ``unshare --mount``.
"""

from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Annotated, Any, Final, NamedTuple

import typer
from rich.console import Console

from benchmarks.harness.options import IsCompiled, Results, Seconds
from benchmarks.harness.progress import reporting
from benchmarks.harness.results import RESULTS, append, show
from benchmarks.slow_disk.nodes import Nodes
from benchmarks.slow_disk.phases import PHASES, Phases
from scripts import compiled

FIGURE: Final = "Three nodes on imitated cloud volumes, with a cold cache"
MEMORY_FOLDER: Final = "/dev/shm"  # A real disk under the images would add its own delays.


class Plan(NamedTuple):
    """The data set, the phases, and the builds."""

    records: int = 1_000_000
    seconds: float = 10.0
    engine: str = "lmdb"
    phases: tuple[str, ...] = tuple(PHASES)
    is_compiled: bool = False
    baseline: Path | None = None  # A directory with the kvorum package to compare with.
    keep: Path | None = None  # A directory in which the loaded disks are kept for later runs.


def _measure(plan: Plan, console: Console, source: Path, folder: Path) -> dict[str, float]:
    """Measure one build. Each loads its own disks, so that no phase includes an upgrade."""
    folder.mkdir(parents=True, exist_ok=True)
    phases = Phases(Nodes(folder, plan.engine, source.resolve()), plan.records, plan.seconds)
    if not (folder / "complete").exists():
        with reporting(console, f"{folder.name}: loading"):
            phases.load()
        (folder / "complete").touch()
    for phase in plan.phases:
        with reporting(console, f"{folder.name}: {phase}"):
            phases.run(phase)
    return phases.figures


def run(plan: Plan, console: Console, results: Path) -> list[dict[str, Any]]:
    """Run the benchmark, print and save the results, and return them."""

    def measure(build: str, source: Path) -> dict[str, float]:
        with TemporaryDirectory(prefix="kvorum-bench-", dir=MEMORY_FOLDER) as temporary:
            folder = Path(plan.keep or temporary, f"{build}-{plan.engine}-{plan.records}")
            return _measure(plan, console, source, folder.resolve())

    figures = measure("current", compiled.folder() if plan.is_compiled else compiled.SOURCE)
    rows: list[dict[str, Any]] = [{"name": name, "current": figures[name]} for name in figures]
    if plan.baseline is not None:
        baseline = measure("baseline", plan.baseline)
        for row in rows:
            before = row["baseline"] = baseline[row["name"]]
            row["ratio"] = row["current"] / before if before else None
    show(FIGURE, rows, console)
    setup = {"figure": FIGURE, "engine": plan.engine, "records": plan.records}
    append("slow-disk", [setup | row for row in rows], results)
    return rows


def command(
    records: Annotated[int, typer.Option(min=500, help="Records on each node.")] = 1_000_000,
    seconds: Seconds = 10.0,
    engine: Annotated[str, typer.Option(help="lmdb or rocksdb.")] = "lmdb",
    phases: Annotated[str, typer.Option(help="The phases to run.")] = ",".join(PHASES),
    baseline: Annotated[
        Path | None, typer.Option(exists=True, help="A directory with a kvorum package to compare.")
    ] = None,
    keep: Annotated[
        Path | None, typer.Option(help="A directory in memory that keeps the loaded disks.")
    ] = None,
    is_compiled: IsCompiled = False,
    results: Results = RESULTS,
) -> None:
    """Measure restarts, scans and background work on slow volumes. Needs root and libfuse3-dev."""
    chosen = tuple(phases.split(","))
    if not set(chosen) <= set(PHASES):
        raise typer.BadParameter(f"choose from {','.join(PHASES)}", param_hint="--phases")
    if engine not in ("lmdb", "rocksdb"):
        raise typer.BadParameter("choose lmdb or rocksdb", param_hint="--engine")
    plan = Plan(records, seconds, engine, chosen, is_compiled, baseline, keep)
    run(plan, Console(), results)
