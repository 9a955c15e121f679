"""Measure nodes whose files far exceed their memory, and compare with a tenth of the data.

Nearly all records are written directly into the files of three stopped nodes, because loading them
through the API would take much longer. The nodes then start with a cold page cache, each in a
control group that limits its memory, including the page cache. Each step runs once, at each size:

  idle           leaves the nodes alone for 30 seconds
  status         runs kvorum status
  small table    lists 5,000 records of another table, whose keys are spread over the ring
  get            reads 5,000 random records
  put            replaces random records, until the write buffer has been flushed once
  restart        starts a node after kill -9, until it counts for reads
  verification   observes the check of all records that follows such a start, for 30 seconds
  catch-up       starts a node after kill -9 and 5,000 missed writes, until it has them
  repair         does the same after a clean stop, during which the other nodes were restarted
  one record     does the same with one missed write
  backup         runs kvorum backup
  second backup  runs it again, after 10,000 random records have been replaced
  refill         starts a node with an empty directory, until it has all records
  join           adds a fourth node, until it owns its share, but for at most ten minutes
  drop           drops the large table, until its records are gone

The CPU time is that of all nodes for each request or record, until they are idle again. The four
steps that start a node with its data include the start, and end as soon as the node has caught up.
Private memory is the peak of any node. Below 540 MB of memory, the write buffer is reduced too.
The benchmark needs Linux, root, and free disk space of about six times a node's files, or ten times
with RocksDB.
"""

import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Annotated, Any, Final

import typer
from rich.console import Console

from benchmarks.beyond_memory.data_sets import DATA_SETS
from benchmarks.beyond_memory.nodes import Figures
from benchmarks.beyond_memory.steps import STEPS, Plan, Run
from benchmarks.harness.installations import running_build
from benchmarks.harness.options import Build, IsCompiled, Results, require_some
from benchmarks.harness.results import RESULTS, append, show

FIGURE: Final = "Nodes whose files exceed their memory"
FACTOR: Final = 10
RECORDS_MAX: Final = 900_000_000  # Keys have nine digits.


def _measure(plan: Plan, console: Console) -> Run:
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kvorum-bench-")))
        one = Run(stack, plan, folder)
        console.log(f"loading {one.records:,} records")
        one.load(console.log)
        console.log(f"a node has {one.file_bytes / 1e6:,.0f} MB")
        for step in plan.steps:
            one.run(step)
            console.log(f"{step}: {one.figures[step]}")
    return one


def _row(step: str, tenth: Figures, full: Figures) -> dict[str, Any]:
    cpu_us, cpu_us_of_tenth = (1e6 * one.cpu_seconds / one.units for one in (full, tenth))
    return {
        "figure": FIGURE,
        "step": step,
        "seconds": full.seconds,
        "is_complete": full.is_complete,
        "each_second": full.units / full.seconds,
        "seconds_each_ratio": full.seconds / full.units / (tenth.seconds / tenth.units),
        "cpu_us_each": cpu_us,
        "cpu_ratio": cpu_us / cpu_us_of_tenth,
        "read_mb": round(full.read_bytes / 1e6),
        "read_mb_of_tenth": round(tenth.read_bytes / 1e6),
        "private_mb": round(full.private_bytes / 1e6),
        "private_ratio": full.private_bytes / tenth.private_bytes,
    }


def run(plan: Plan, console: Console, results: Path) -> list[dict[str, Any]]:
    """Run the benchmark, print and save the results, and return them."""
    tenth = _measure(plan._replace(records=plan.records // FACTOR), console)
    full = _measure(plan, console)
    rows = [_row(step, tenth.figures[step], figures) for step, figures in full.figures.items()]
    setup = {
        "data": plan.data_set,
        "engine": plan.engine,
        "records": full.records,
        "files_mb": round(full.file_bytes / 1e6),
        "memory_mb": plan.memory_megabytes,
    }
    show(", ".join(f"{name} {value}" for name, value in setup.items()), rows, console)
    append("beyond_memory", [row | setup for row in rows], results)
    return rows


def command(
    records: Annotated[
        int, typer.Option(min=FACTOR, max=RECORDS_MAX, help="Number of records on each node.")
    ] = Plan().records,
    memory_megabytes: Annotated[
        int, typer.Option(min=0, help="Memory limit of each node. 0 sets none, and needs no root.")
    ] = Plan().memory_megabytes,
    data: Annotated[
        str, typer.Option(help="native (500 bytes), small (32 bytes) or items (DynamoDB, 2 kB).")
    ] = Plan().data_set,
    engine: Annotated[str, typer.Option(help="lmdb or rocksdb.")] = Plan().engine,
    only: Annotated[list[str] | None, typer.Option(help="Select a step. Repeatable.")] = None,
    is_compiled: IsCompiled = False,
    build: Build = None,
    results: Results = RESULTS,
) -> None:
    """Measure requests and jobs on nodes far beyond their memory, and at a tenth of the data."""
    if data not in DATA_SETS:
        raise typer.BadParameter(f"it must be one of {', '.join(DATA_SETS)}", param_hint="--data")
    if engine not in ("lmdb", "rocksdb"):
        raise typer.BadParameter("it must be lmdb or rocksdb", param_hint="--engine")
    steps = tuple(step for step in STEPS if not only or step in only)
    require_some(steps, only or ())
    with running_build(build, is_compiled):
        plan = Plan(records, memory_megabytes, data, engine, steps)
        run(plan, Console(), results)
