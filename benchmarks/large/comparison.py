"""Compare bulk work on small nodes, on large nodes and in Redis.

Each step runs once, and its figure is elapsed time:

load      One client writes all records with ``put_many``, 1,000 per call.
recovery  A node is killed with ``kill -9`` after the load. The time runs from its start until it
          counts for reads in all partitions.
export    ``kvorum export`` to a file. For Redis, a program writes the same JSON lines with
          redis-py's SCAN and MGET, 1,000 keys per call.
backup    ``kvorum backup`` into an empty folder. For Redis, SAVE, which writes an RDB file.
refill    As recovery, but the node's data directory is deleted. For Redis, the full sync of an
          empty server, from REPLICAOF until the link is up, with no delay before a diskless sync.
reboot    A client writes 1,000 new records per second. A node is killed with ``kill -9``, and
          started after it has missed 30,000 of them. The time runs from its start until it counts
          for reads and has compared all partitions with its peers. The page cache is kept.
restore   ``kvorum restore`` into a new cluster.

The CPU time for each loaded record is the sum of the three nodes, until all of them have all
records and are idle. Disk space is measured at that moment, and includes the write-ahead log.
Private memory is the highest ``RssAnon`` of any node during any step, sampled ten times per second.
It excludes LMDB's mapped file.

The benchmark fails if a step did not move all records. After a recovery, a reboot, a refill or a
restore, it stops a node and counts the records in its files with ``kvorum inspect``. These checks
are not timed.
"""

import os
import tempfile
from functools import partial
from pathlib import Path
from typing import Annotated, Any, Final, NamedTuple
from unittest.mock import patch

import typer
from rich.console import Console

from benchmarks.harness.options import IsCompiled, Results
from benchmarks.harness.other_stores import NotInstalled
from benchmarks.harness.results import RESULTS, append, show
from benchmarks.large import kvorum_steps, redis_steps
from benchmarks.large.kvorum_steps import DISK, LOAD_CPU, MEMORY, SLOWEST_WRITE
from benchmarks.large.plan import Plan, Step
from scripts import compiled

KVORUM: Final = "kvorum"
REDIS: Final = "Redis"
MEMORY_MB_MAX: Final = 200
# The label and the unit of each figure, in the order of the printed table.
FIGURES: Final = {
    Step.RECOVERY: ("after kill -9, until the node counts for reads", "s"),
    Step.REBOOT: ("reboot under writes, until the node has caught up", "s"),
    SLOWEST_WRITE: ("slowest call of put_many during the reboot", "s"),
    Step.REFILL: ("refill of an empty node", "s"),
    Step.EXPORT: ("export", "s"),
    Step.BACKUP: ("backup", "s"),
    Step.RESTORE: ("restore", "s"),
    Step.LOAD: ("load with put_many", "s"),
    LOAD_CPU: ("node CPU time for each loaded record", "µs"),
    DISK: ("disk space of a node", "MB"),
    MEMORY: ("peak private memory of a node", "MB"),
}

Values = dict[tuple[str, int, str], float]  # by store, number of records and figure


class Target(NamedTuple):
    """The highest acceptable ratio of a figure at the largest size to its reference."""

    figure: str
    label: str
    # The store that provides the reference: kvorum at the smallest size, or Redis at the largest.
    reference: str
    ratio_max: float


TARGETS: Final = (
    Target(Step.RECOVERY, "recovery, relative to {smallest:,} records", KVORUM, 1.5),
    Target(Step.REBOOT, "reboot, relative to {smallest:,} records", KVORUM, 1.5),
    Target(Step.REFILL, "refill, relative to Redis' full sync", REDIS, 2),
    Target(Step.EXPORT, "export, relative to redis-py's SCAN and MGET", REDIS, 1),
    Target(Step.BACKUP, "backup, relative to Redis' dump", REDIS, 4),
    Target(LOAD_CPU, "node CPU time per record, relative to {smallest:,} records", KVORUM, 1.1),
)


def measure(plan: Plan, console: Console) -> Values:
    """Run the steps for each size and for Redis, and print each figure as soon as it is known."""
    values: Values = {}

    def report(store: str, records: int, figure: str, value: float) -> None:
        values[store, records, figure] = value
        label, unit = FIGURES[figure]
        console.print(f"{store}, {records:,} records: {label}: {_text(value, unit)}")

    def run_steps(store: str, records: int) -> None:
        steps = kvorum_steps if store == KVORUM else redis_steps
        with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as folder:
            steps.measure(plan, records, Path(folder), console, partial(report, store, records))

    # Redis comes first, so that a user learns at once if it is missing.
    if plan.steps & redis_steps.STEPS:
        try:
            run_steps(REDIS, plan.sizes[-1])
        except NotInstalled as error:
            console.print(f"not measured: Redis: {error}")
    source = compiled.folder() if plan.is_compiled else compiled.SOURCE
    with patch.dict(os.environ, PYTHONPATH=str(source)):  # for the nodes and their clients
        for records in plan.sizes:
            run_steps(KVORUM, records)
    return values


def _text(value: float | None, unit: str) -> str:
    if value is None:
        return ""
    return f"{value:,.{0 if value >= 100 else 1 if value >= 1 else 2}f} {unit}"


def figure_rows(plan: Plan, values: Values) -> list[dict[str, Any]]:
    """Return the table of figures, with a column for each size and one for Redis."""
    largest = plan.sizes[-1]
    columns = {f"{records:,} records": (KVORUM, records) for records in plan.sizes}
    columns[f"Redis with {largest:,}"] = (REDIS, largest)
    return [
        {"": label}
        | {title: _text(values.get((*column, figure)), unit) for title, column in columns.items()}
        for figure, (label, unit) in FIGURES.items()
        if (KVORUM, largest, figure) in values
    ]


def target_rows(plan: Plan, values: Values) -> list[dict[str, Any]]:
    """Return a row for each target whose figure and reference were both measured."""
    smallest, largest = plan.sizes[0], plan.sizes[-1]
    rows = []
    for figure, label, store, ratio_max in TARGETS:
        measured = (KVORUM, largest, figure)
        reference = (store, smallest if store == KVORUM else largest, figure)
        if measured != reference and measured in values and values.get(reference):
            ratio = values[measured] / values[reference]
            rows.append(_target_row(label.format(smallest=smallest), ratio, ratio_max))
    label = f"{FIGURES[MEMORY][0]}, in MB"
    return [*rows, _target_row(label, values[KVORUM, largest, MEMORY], MEMORY_MB_MAX)]


def _target_row(label: str, value: float, most: float) -> dict[str, Any]:
    met = "yes" if value <= most else "no"
    return {"": label, "measured": value, "target": f"at most {most}", "met": met}


def run(plan: Plan, console: Console, results: Path) -> Values:
    """Run the benchmark, print and save the results, and return them."""
    values = measure(plan, console)
    build = "compiled" if plan.is_compiled else "pure"
    title = f"Three {plan.engine} nodes ({build}), values of {plan.value_bytes} bytes"
    show(title, figure_rows(plan, values), console)
    show(f"Targets with {plan.sizes[-1]:,} records", target_rows(plan, values), console)
    setup = {"build": build, "engine": plan.engine, "value_bytes": plan.value_bytes}
    rows = [
        {"figure": figure, "store": store, "records": records}
        | {"value": value, "unit": FIGURES[figure][1]}
        | setup
        for (store, records, figure), value in values.items()
    ]
    append("large", rows, results)
    return values


def command(
    records: Annotated[
        list[int] | None,
        typer.Option(min=1, help="Number of records. Repeatable. Default: 200000 and 2000000."),
    ] = None,
    only: Annotated[
        list[Step] | None,
        typer.Option(help="Run only this step after the load. Repeatable."),
    ] = None,
    restore: Annotated[
        bool, typer.Option("--restore", help="Add the restore to the steps of --only.")
    ] = False,
    value_bytes: Annotated[int, typer.Option(min=0, help="Size of each value.")] = 200,
    engine: Annotated[str, typer.Option(help="A storage engine that uses files.")] = Plan().engine,
    calls: Annotated[int, typer.Option(min=1, help="Concurrent put_many calls of the load.")] = 1,
    is_compiled: IsCompiled = False,
    results: Results = RESULTS,
) -> None:
    """Measure load, recovery, reboot, refill, export, backup and restore, beside Redis."""
    if engine == "memory":
        raise typer.BadParameter("the nodes need data directories", param_hint="--engine")
    default = Plan()
    steps = frozenset(only or default.steps) | ({Step.RESTORE} if restore else set())
    sizes = tuple(sorted(set(records or default.sizes)))
    plan = Plan(sizes, steps, value_bytes, engine, is_compiled=is_compiled, calls=calls)
    run(plan, Console(), results)
