"""Measure the CPU time of requests at an ordinary rate and under full load, and that of idling.

At an ordinary rate, a node wakes up for each message, so a request costs many times what it costs
in the batches of a saturated node. Each build has three default nodes with flushed records on the
first core. The references are an earlier build, and a Redis primary with two replicas that syncs
its log before it responds. Ratios are computed within each round.
"""

import os
import re
import time
from collections import defaultdict
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Annotated, Any, Final, NamedTuple

import typer
from rich.console import Console

from benchmarks.everyday.servers import SMALL_FLUSH_BYTES
from benchmarks.harness.atomic_table import create_atomic_table, first_owners
from benchmarks.harness.clusters import NODES, Cluster, ClusterFailed, kvorum_cluster
from benchmarks.harness.cpu_time import settle
from benchmarks.harness.load import TABLE_DURABILITY, Load, Step, initial_values
from benchmarks.harness.options import (
    BASELINE,
    Build,
    Records,
    Results,
    Rounds,
    Seconds,
    require_some,
)
from benchmarks.harness.other_stores import NotInstalled
from benchmarks.harness.results import RESULTS, append, show
from benchmarks.requests import dynamodb_workloads, peers
from benchmarks.requests.dynamodb_client import Servers
from kvorum.client.sync_client import Client
from kvorum.model.cluster.topology import DEFAULT_PARTITIONS
from kvorum.server.disk.engine_registry import default_engine
from scripts import compiled

FIGURE: Final = "CPU time of all nodes for one request, or of one idle node for one second"
REDIS: Final = "Redis, 2 replicas, AOF synced"
IDLE: Final = "idle"
# The gets come first, while all records are still flushed.
NATIVE: Final = ("get", "put", "atomic put")
RATES: Final = {"at 500 a second": 500, "saturated": 0}
# The table of each PutItem, and its number of requests for each second of a measurement.
ITEMS: Final = {"PutItem": ("plain", 600), "PutItem, 3 indexes": ("three-indexes", 250)}
LOADS: Final = (IDLE, *(f"{name}, {rate}" for name in NATIVE for rate in RATES), *ITEMS)
CONNECTIONS: Final = 255
VALUE_BYTES: Final = 200
ATOMIC_KEYS: Final = 20_000


class Plan(NamedTuple):
    """The directories with the builds' packages, by name, and the parameters."""

    builds: dict[str, Path]
    loads: tuple[str, ...] = LOADS
    rounds: int = 5
    records: int = 100_000
    seconds: float = 1.5
    # Raft spreads its commit indexes twice a second, which a shorter warm-up would leave out.
    warm_seconds: float = 0.5
    baseline_partitions: int = DEFAULT_PARTITIONS


class Target(NamedTuple):
    """A running store. Each load is a function that returns the microseconds of CPU time."""

    pids: list[int]
    loads: dict[str, Callable[[], float]]


def _fill(cluster: Cluster, records: int) -> bytes:
    """Create an ``lww`` table with values that the load generator accepts, and return its id."""
    with Client([f"127.0.0.1:{port}" for port in cluster.ports], timeout_seconds=60) as client:
        table_id = client.create_table("latest", resolution="lww").table_id
        client.table("latest").put_many(initial_values(records, VALUE_BYTES), retry=True)
    return table_id


@contextmanager
def _kvorum(plan: Plan, build: str, cores: tuple[int, int], folder: Path) -> Iterator[Target]:
    source = plan.builds[build]
    partitions = plan.baseline_partitions if build == "baseline" else DEFAULT_PARTITIONS
    start = partial(
        kvorum_cluster, default_engine(), cores[0], folder, api="--dynamodb", source=source
    )
    under = ["env", f"KVORUM_FLUSH_BYTES={SMALL_FLUSH_BYTES}"]
    with start(under=under, init_options=[f"--partitions={partitions}"]) as filled:
        table_id = _fill(filled, plan.records)
    with ExitStack() as stack:
        cluster = stack.enter_context(start(restart=filled))
        servers, requests = Servers(cluster), dynamodb_workloads.Requests()
        generator = partial(Load, cluster, cores[1])
        arguments = VALUE_BYTES, TABLE_DURABILITY
        plain = atomic = stack.enter_context(generator(plan.records, *arguments, table_id))
        if any(name.startswith("atomic") for name in plan.loads):
            table_id, topology = create_atomic_table(cluster)
            owners = first_owners(topology, table_id, ATOMIC_KEYS)
            atomic = stack.enter_context(generator(ATOMIC_KEYS, *arguments, table_id, owners))
        for name in ITEMS:
            if name in plan.loads:
                dynamodb_workloads.prepare(servers, ITEMS[name][0])

        def idle() -> float:
            before = servers.cpu_us()
            time.sleep(plan.seconds)
            return (servers.cpu_us() - before) / plan.seconds / NODES

        def native(name: str, rate: int) -> float:
            step = Step(
                CONNECTIONS, 1, 100 * (name != "get"), plan.warm_seconds, plan.seconds, rate
            )
            load = atomic if name == "atomic put" else plain
            return float(load.run(step)["server_cpu_us_per_op"])

        def put_items(table: str, per_second: int) -> float:
            count = max(round(per_second * plan.seconds), 1)
            sample = servers.measure([requests.put(table) for _ in range(count)])
            if sample.failed:
                raise ClusterFailed(
                    f"{sample.failed} of {count} PutItem requests have failed "
                    f"on the {build} build: {sample.first_error}"
                )
            return sample.cpu_us

        loads: dict[str, Callable[[], float]] = {IDLE: idle}
        for name in NATIVE:
            loads |= {f"{name}, {text}": partial(native, name, RATES[text]) for text in RATES}
        loads |= {name: partial(put_items, *ITEMS[name]) for name in ITEMS}
        yield Target(cluster.pids, loads)


@contextmanager
def _redis(plan: Plan, cores: tuple[int, int], folder: Path) -> Iterator[Target]:
    settings = peers.Plan(
        plan.rounds, plan.seconds, plan.warm_seconds, CONNECTIONS, plan.records, VALUE_BYTES
    )
    with peers.start_other(REDIS, settings, cores, folder) as redis:

        def cost(name: str, rate: int) -> float:
            return float(redis.run(name, rate)["server_cpu_us_per_op"])

        loads: dict[str, Callable[[], float]] = {}
        for name in ("get", "put"):
            loads |= {f"{name}, {text}": partial(cost, name, RATES[text]) for text in RATES}
        yield Target(redis.pids, loads)


def measure(plan: Plan, console: Console) -> list[dict[str, Any]]:
    """Return one row of medians for each load."""
    all_cores = sorted(os.sched_getaffinity(0))
    cores = all_cores[0], all_cores[-1]
    samples: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    with ExitStack() as stack:

        def new_folder() -> Path:
            return Path(stack.enter_context(TemporaryDirectory(prefix="kvorum-bench-")))

        targets = {
            name: stack.enter_context(_kvorum(plan, name, cores, new_folder()))
            for name in plan.builds
        }
        try:
            targets["Redis"] = stack.enter_context(_redis(plan, cores, new_folder()))
        except NotInstalled as error:
            console.print(f"not measured: Redis: {error}")
        for load in plan.loads:
            console.log(load)
            names = [name for name, target in targets.items() if load in target.loads]
            for number in range(plan.rounds):
                for name in names[:: -1 if number % 2 else 1]:
                    settle([pid for target in targets.values() for pid in target.pids])
                    samples[load][name].append(targets[name].loads[load]())
    return [summarize(load, samples) for load in plan.loads]


def summarize(load: str, samples: dict[str, dict[str, list[float]]]) -> dict[str, Any]:
    """Return the median costs, and the median and range of the ratios within each round."""
    own = samples[load]["new"]
    references = {
        "baseline": samples[load].get("baseline", []),
        "Redis": samples.get(load.removeprefix("atomic "), {}).get("Redis", []),
    }
    row: dict[str, Any] = {"figure": FIGURE, "load": load, "us": median(own)}
    for name, costs in references.items():
        ratios = sorted(ours / theirs for ours, theirs in zip(own, costs, strict=False))
        row[f"{name}_us"] = median(costs) if costs else ""
        row[f"to_{name}"] = median(ratios) if ratios else ""
        row[f"{name}_range"] = f"{ratios[0]:.2f} to {ratios[-1]:.2f}" if ratios else ""
    return row


def run(plan: Plan, console: Console, results: Path) -> list[dict[str, Any]]:
    """Run the benchmark, print and save the results, and return them."""
    rows = measure(plan, console)
    show(FIGURE, rows, console)
    append("rates", rows, results)
    return rows


def command(
    baseline: Annotated[Path | None, BASELINE] = None,
    build: Build = None,
    rounds: Rounds = 5,
    seconds: Seconds = 1.5,
    records: Records = 100_000,
    only: Annotated[
        list[str] | None,
        typer.Option(help="Add the loads with this text, such as atomic or 500. Repeatable."),
    ] = None,
    baseline_partitions: Annotated[
        int, typer.Option(min=1, help="Partitions, and thus Raft groups, of the baseline.")
    ] = DEFAULT_PARTITIONS,
    results: Results = RESULTS,
) -> None:
    """Compare the CPU time of requests at 500 a second and under full load with Redis."""
    for text in only or ():
        require_some([load for load in LOADS if text in load], [text])
    loads = tuple(filter(re.compile("|".join(map(re.escape, only or ()))).search, LOADS))
    builds = {"baseline": baseline.parent} if baseline else {}
    builds["new"] = build.parent if build else compiled.folder()
    plan = Plan(builds, loads, rounds, records, seconds, baseline_partitions=baseline_partitions)
    run(plan, Console(), results)
