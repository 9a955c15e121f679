"""Measure how the cost of a request changes with more keys, bytes, connections, tables or rows.

Each point of a curve has its own cluster. The load alternates between that cluster and a fixed
reference cluster, so each ratio compares two measurements that are only seconds apart.

Few connections cost more per request, because nodes batch requests that arrive together. Millions
of keys make puts more expensive, because nearly every put then rewrites a different LMDB page.
"""

import asyncio
import os
import statistics
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Annotated, Any, Final, NamedTuple

import psutil
import typer
from rich.console import Console

import kvorum
from benchmarks.harness.clusters import NODES, Cluster, kvorum_cluster
from benchmarks.harness.load import Load, Step
from benchmarks.harness.options import Results, Rounds, Seconds, require_some
from benchmarks.harness.results import RESULTS, append, show
from benchmarks.requests.macro import DURABILITIES, cpu_seconds, settle
from kvorum.evaluate.plot import Panel, draw, log_axis, low_axis
from kvorum.model.quorum import DurabilityName
from scripts import compiled

FIGURE: Final = "CPU time per request, relative to the reference cluster"
ROWS_AT_ONCE: Final = 500
_DURABLE: Final[tuple[DurabilityName, ...]] = ("none", "one")  # indexed by durability level


class Shape(NamedTuple):
    """The data in a cluster and the load on it."""

    keys: int = 10_000
    value_bytes: int = 100
    connections: int = 64
    tables: int = 1
    is_quick: bool = False  # all requests go to one node, and no put waits for a disk


CURVES: Final[dict[str, Callable[[int], Shape]]] = {
    "keys": lambda count: Shape(keys=count, is_quick=True),
    "bytes of a value": lambda size: Shape(max(1_000, min(10_000, 20_000_000 // size)), size),
    "connections": lambda count: Shape(connections=count),
    "tables": lambda count: Shape(tables=count),
}
# The reference cluster of each curve, where it differs from ``Shape()``.
REFERENCE_SHAPES: Final = {"keys": Shape(keys=100_000, is_quick=True)}
# The load generator does not support sort keys, so this curve uses the Python client.
SORT_KEYS: Final = "records under one key"


class Plan(NamedTuple):
    """The points of each curve, and the duration of each measurement."""

    amounts: dict[str, tuple[int, ...]] = {
        "keys": (1_000, 10_000, 100_000, 1_000_000, 10_000_000),
        "bytes of a value": (32, 100, 1_000, 10_000, 100_000),
        "connections": (1, 16, 64, 256, 1024),
        "tables": (1, 10, 100, 1000),
        SORT_KEYS: (1, 100, 10_000, 100_000),
    }
    engine: str = "lmdb"
    seconds: float = 1.0
    rounds: int = 5
    is_compiled: bool = True


class Loaded(NamedTuple):
    """A running cluster, and a function that measures the CPU time per put and per get."""

    pids: list[int]
    costs: Callable[[], tuple[float, float]]


@contextmanager
def _cluster(plan: Plan, port_count: int = NODES) -> Iterator[Cluster]:
    """Run a cluster, and yield it with the ports of only its first ``port_count`` nodes."""
    source = compiled.folder() if plan.is_compiled else compiled.SOURCE
    core = min(os.sched_getaffinity(0))
    with (
        tempfile.TemporaryDirectory(prefix="kvorum-bench-") as folder,
        kvorum_cluster(plan.engine, core, Path(folder), source=source) as cluster,
    ):
        yield cluster._replace(ports=cluster.ports[:port_count])


@contextmanager
def _shaped(shape: Shape, plan: Plan) -> Iterator[Loaded]:
    """Run a cluster of the given shape, to be measured with the load generator."""
    core, durability = max(os.sched_getaffinity(0)), DURABILITIES[plan.engine]
    if shape.is_quick:
        durability = DURABILITIES["memory"]
    with (
        _cluster(plan, 1 if shape.is_quick else NODES) as cluster,
        kvorum.connect([f"127.0.0.1:{port}" for port in cluster.ports]) as client,
        Load(cluster, core, shape.keys, shape.value_bytes, durability) as load,
    ):
        for number in range(1, shape.tables):
            client.create_table(f"table-{number}")
            client.table(f"table-{number}").put("key", b"value", durability="none")
        load.fill()

        def costs() -> tuple[float, float]:
            steps = [Step(shape.connections, 1, puts, 0.2, plan.seconds) for puts in (100, 0)]
            put, get = [load.run(step)["server_cpu_us_per_op"] for step in steps]
            return put, get

        yield Loaded(cluster.pids, costs)


async def _write(addresses: list[str], names: list[str], durability: DurabilityName) -> None:
    """Write one record for each of the given sort keys, all under the same partition key."""
    async with kvorum.aconnect(addresses) as client:
        table = client.table("default")
        for first in range(0, len(names), ROWS_AT_ONCE):
            rows = names[first : first + ROWS_AT_ONCE]
            await asyncio.gather(
                *[
                    table.put("all", b"v" * 100, sort_key=name, durability=durability)
                    for name in rows
                ]
            )


@contextmanager
def _sorted(count: int, plan: Plan) -> Iterator[Loaded]:
    """Run a cluster with ``count`` records under one key, to be measured with the Python client."""
    requests = round(1000 * plan.seconds)
    durability = _DURABLE[DURABILITIES[plan.engine]]
    with (
        _cluster(plan) as cluster,
        kvorum.connect([f"127.0.0.1:{port}" for port in cluster.ports]) as client,
    ):
        table = client.table("default")
        names = [f"{number:08}" for number in range(count)]
        asyncio.run(_write([f"127.0.0.1:{port}" for port in cluster.ports], names, durability))
        processes = [psutil.Process(pid) for pid in cluster.pids]

        def cost(send: Callable[[str], object]) -> float:
            before = cpu_seconds(processes)
            for number in range(requests):
                send(names[number * 7919 % count])
            return 1e6 * (cpu_seconds(processes) - before) / requests

        def costs() -> tuple[float, float]:
            put = cost(
                lambda name: table.set("all", b"w" * 100, sort_key=name, durability=durability)
            )
            return put, cost(lambda name: table.get("all", sort_key=name))

        yield Loaded(cluster.pids, costs)


def measure(plan: Plan, console: Console) -> list[dict[str, Any]]:
    """Return a result row for each point of each curve."""
    rows = []
    for curve, amounts in plan.amounts.items():
        with ExitStack() as stack:
            shape = REFERENCE_SHAPES.get(curve, Shape())
            reference = stack.enter_context(
                _sorted(100, plan) if curve == SORT_KEYS else _shaped(shape, plan)
            )
            for amount in amounts:
                console.log(f"{curve}: {amount:,}")
                is_sorted = curve == SORT_KEYS
                with (
                    _sorted(amount, plan) if is_sorted else _shaped(CURVES[curve](amount), plan)
                ) as subject:
                    rows.append(_row(curve, amount, subject, reference, plan.rounds))
    return rows


def _row(
    curve: str, amount: int, subject: Loaded, reference: Loaded, rounds: int
) -> dict[str, Any]:
    ratios: list[tuple[float, float]] = []
    for _ in range(rounds):
        costs = []
        for cluster in (subject, reference):
            settle(cluster.pids)
            costs.append(cluster.costs())
        (put, get), (reference_put, reference_get) = costs
        ratios.append((put / max(reference_put, 1e-9), get / max(reference_get, 1e-9)))
    puts, gets = zip(*ratios, strict=True)
    return {
        "figure": FIGURE,
        "of": curve,
        "amount": amount,
        "put": statistics.median(puts),
        "put_lowest": min(puts),
        "put_highest": max(puts),
        "get": statistics.median(gets),
        "get_lowest": min(gets),
        "get_highest": max(gets),
    }


def picture(rows: list[dict[str, Any]]) -> str:
    """Return the curves as SVG, with one panel per curve."""
    curves = dict.fromkeys(row["of"] for row in rows)
    panels = [
        Panel(
            curve,
            {
                operation: [(row["amount"], row[operation]) for row in rows if row["of"] == curve]
                for operation in ("put", "get")
            },
        )
        for curve in curves
    ]
    ratios = [row[operation] for row in rows for operation in ("put", "get")]
    return draw(
        panels,
        log_axis("Amount", [row["amount"] for row in rows]),
        low_axis("Relative CPU time per request", ratios),
    )


def run(
    plan: Plan, console: Console, results: Path, picture_file: Path | None = None
) -> list[dict[str, Any]]:
    """Run the benchmark, print and save the results, and return them."""
    rows = measure(plan, console)
    show(FIGURE, rows, console)
    append("growth", rows, results)
    if picture_file is not None:
        picture_file.write_text(picture(rows))
    return rows


def command(
    seconds: Seconds = 1.0,
    rounds: Rounds = 5,
    only: Annotated[
        list[str] | None,
        typer.Option(help="Select curves whose name contains this text. Repeatable."),
    ] = None,
    most: Annotated[int, typer.Option(help="Skip the points above this amount.")] = 1_000_000,
    picture: Annotated[
        Path | None, typer.Option(help="SVG file for a chart of the curves.")
    ] = None,
    results: Results = RESULTS,
) -> None:
    """Measure the cost of a request with more keys, bytes, connections, tables and sort keys."""
    amounts = {
        curve: tuple(amount for amount in some if amount <= most)
        for curve, some in Plan().amounts.items()
        if not only or any(word in curve for word in only)
    }
    require_some(list(amounts), only or ())
    run(Plan(amounts, seconds=seconds, rounds=rounds), Console(), results, picture)
