"""Compare kvorum with Redis, etcd and Cassandra, in one run on the same cores.

All stores run at the same time on the first core. In each round, a load generator on the last core
loads one store after the other. The main result is CPU time per operation, relative to
``REFERENCE`` in the same round, because the speed of a shared machine changes between rounds.

kvorum has the default settings, unless a row's name says otherwise. Each request goes to its key's
first owner, as the client sends it. The headline is ``set``, for which the node reads the key and
replaces its values. A put with a context needs no read. The atomic put is conditional.

Redis is required as the reference, and other stores are skipped if they are not installed. For
Cassandra, run ``mvn dependency:copy-dependencies`` in a Maven project that depends on
``org.apache.cassandra:cassandra-all``, and set ``CASSANDRA_JARS`` to the resulting directory. With
all stores, a run takes about 20 minutes.

This setup does not suit Cassandra, which is designed for many cores per node, so its result says
nothing about large machines. Cassandra has a heap of 2 GB, uses prepared statements and ``QUORUM``,
and syncs its commit log every ten seconds, which is closest to kvorum's durability ``none``. Its
cost falls for minutes while the JVM compiles, so a short --warm-up-seconds overstates the cost.
"""

import json
import os
import signal
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Annotated, Any, Final, Literal, NamedTuple

import psutil
import typer
from rich.console import Console

from benchmarks.harness.atomic_table import create_atomic_table, first_owners
from benchmarks.harness.c_programs import program
from benchmarks.harness.clusters import Cluster, ClusterFailed, kvorum_cluster, pinned
from benchmarks.harness.cpu_time import settle
from benchmarks.harness.load import TABLE_DURABILITY, Load, LoadFailed, Step
from benchmarks.harness.options import Build, Keys, Results, Rounds, Seconds, require_some
from benchmarks.harness.other_stores import STORES, NotInstalled
from benchmarks.harness.results import RESULTS, append
from kvorum.client.sync_client import Client
from kvorum.model.quorum import Durability
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.server.disk.engine_registry import default_engine
from scripts import compiled


class Variant(NamedTuple):
    """How one of kvorum's clusters differs from the defaults."""

    write: Literal["set", "put", "atomic put"] = "set"
    engine: str = default_engine()
    durability: int = TABLE_DURABILITY
    has_dead_node: bool = False
    is_pure: bool = False


REFERENCE: Final = "Redis, 2 replicas, WAIT 1"
SET: Final = "kvorum, set with the defaults"
PUT: Final = "kvorum, put with a context"
ATOMIC: Final = "kvorum, atomic put"
PURE: Final = "kvorum, set in pure Python"
OURS: Final = {
    SET: Variant(),
    PUT: Variant("put"),
    ATOMIC: Variant("atomic put"),
    PURE: Variant(is_pure=True),
    "kvorum, set with durability none": Variant(durability=Durability.NONE),
    "kvorum, set in memory": Variant(engine="memory", durability=Durability.NONE),
    "kvorum, set with 1 of 3 nodes dead": Variant(has_dead_node=True),
}
# Further ratios that are reported if both stores were measured.
COMPARISONS: Final = (
    (SET, PUT),
    (SET, "Redis, 2 replicas, AOF synced"),
    (SET, "etcd"),
    (SET, "Cassandra, QUORUM"),
    (ATOMIC, "etcd"),
    (SET, PURE),
)
COST: Final = "server_cpu_us_per_op"

# For each load of one store, the result of each round.
Samples = dict[str, list[dict[str, Any]]]


class Plan(NamedTuple):
    """The parameters of the benchmark."""

    rounds: int = 5
    seconds: float = 2.0
    warm_seconds: float = 0.5
    connections: int = 256
    keys: int = 20_000
    value_bytes: int = 256
    rate: float = 500.0  # puts per second while latency is measured
    only: tuple[str, ...] = ()  # select stores whose name contains any of these
    warm_up_seconds: float = 300.0  # of a store with a just-in-time compiler
    source: Path | None = None  # contains the build to measure, if not that of the working tree

    def chosen(self) -> list[str]:
        """Return the names of the stores to measure, which always include the reference."""
        names = [*OURS, *STORES]
        wanted = [name for name in names if any(word in name for word in self.only or ("",))]
        return list(dict.fromkeys([REFERENCE, *wanted]))


class Loaded(NamedTuple):
    """A running store. ``run`` takes "put" or "get" and a rate, and measures that load."""

    pids: list[int]
    run: Callable[[str, float], dict[str, Any]]
    bytes_per_key: float


@contextmanager
def _start_native(name: str, plan: Plan, cores: tuple[int, int], folder: Path) -> Iterator[Loaded]:
    variant = OURS[name]
    core, load_core = cores
    source = compiled.SOURCE if variant.is_pure else plan.source or compiled.folder()
    with ExitStack() as stack:
        cluster = stack.enter_context(kvorum_cluster(variant.engine, core, folder, source=source))
        if variant.write == "atomic put":
            table, topology = create_atomic_table(cluster)
        else:
            with Client([f"127.0.0.1:{port}" for port in cluster.ports]) as client:
                client.table("default").get("ready")
                table, topology = DEFAULT_TABLE_ID, client.topology
        nodes = first_owners(topology, table, plan.keys)
        if variant.has_dead_node:
            os.kill(cluster.pids[-1], signal.SIGKILL)
            cluster, nodes = Cluster(cluster.ports[:-1], cluster.pids[:-1]), b""
        durability = int(variant.durability)
        load = stack.enter_context(
            Load(cluster, load_core, plan.keys, plan.value_bytes, durability, table, nodes)
        )

        def run(operation: str, rate: float) -> dict[str, Any]:
            percent = 100 if operation == "put" else 0
            times = (plan.warm_seconds, plan.seconds, rate)
            return load.run(Step(plan.connections, 1, percent, *times, variant.write == "set"))

        yield Loaded(cluster.pids, run, _filled(cluster, load.fill, plan.keys))


@contextmanager
def start_other(name: str, plan: Plan, cores: tuple[int, int], folder: Path) -> Iterator[Loaded]:
    store = STORES[name]
    core, load_core = cores
    with ExitStack() as stack:
        cluster = stack.enter_context(store.start(core, folder))
        frames = (store.hello, store.put(b"v" * plan.value_bytes), store.get)
        numbers = [",".join(map(str, values)) for values in (cluster.ports, cluster.pids)]
        command = [program("peerload"), store.framing, *numbers, str(plan.keys)]
        with pinned(load_core):
            process = subprocess.Popen(
                [*command, *(frame.hex() or "-" for frame in frames)],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
            )
        stack.enter_context(process)
        assert process.stdin is not None
        assert process.stdout is not None
        stdin, stdout = process.stdin, process.stdout

        def run_step(step: str) -> dict[str, Any]:
            print(step, file=stdin, flush=True)
            output = stdout.readline()
            if not output:
                raise LoadFailed(f"the load generator for {name} exited at step {step!r}")
            result: dict[str, Any] = json.loads(output)
            return result

        def run(operation: str, rate: float) -> dict[str, Any]:
            return run_step(
                f"{operation} {plan.connections} {plan.warm_seconds} {plan.seconds} {rate}"
            )

        yield Loaded(cluster.pids, run, _filled(cluster, lambda: run_step("fill"), plan.keys))


def _filled(cluster: Cluster, fill: Callable[[], object], keys: int) -> float:
    """Write every key, and return the growth in memory per key, summed over all processes."""
    processes = [psutil.Process(pid) for pid in cluster.pids]
    before = sum(process.memory_info().rss for process in processes)
    fill()
    settle(cluster.pids)
    return (sum(process.memory_info().rss for process in processes) - before) / keys


def _warm_up(name: str, loaded: Loaded, seconds: float, console: Console) -> None:
    """Load a store in bursts. The pauses leave the core to the store's just-in-time compiler."""
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        put, get = (loaded.run(kind, 0.0)[COST] for kind in ("put", "get"))
        console.log(f"warming up {name}: {put:.0f} µs per put, {get:.0f} µs per get")
        settle(loaded.pids)


def measure(plan: Plan, console: Console) -> list[dict[str, Any]]:
    """Return a result row for each store that could be started."""
    cores = sorted(os.sched_getaffinity(0))
    samples: dict[str, Samples] = {}
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kvorum-bench-")))
        running: dict[str, Loaded] = {}
        for number, name in enumerate(plan.chosen()):
            console.log(f"starting {name}")
            store_folder = folder / str(number)
            store_folder.mkdir()
            start = start_other if name in STORES else _start_native
            try:
                running[name] = stack.enter_context(
                    start(name, plan, (cores[0], cores[-1]), store_folder)
                )
            except (NotInstalled, ClusterFailed) as error:
                if name == REFERENCE:
                    raise
                console.print(f"not measured: {name}: {error}", markup=False)
        for name, loaded in running.items():
            if name in STORES and STORES[name].needs_warm_up:
                _warm_up(name, loaded, plan.warm_up_seconds, console)
        for number in range(1, plan.rounds + 1):
            for name, loaded in running.items():
                console.log(f"round {number} of {plan.rounds}: {name}")
                store_samples = samples.setdefault(name, {"put": [], "get": [], "paced": []})
                for load_name, (operation, rate) in {
                    "put": ("put", 0.0),
                    "get": ("get", 0.0),
                    "paced": ("put", plan.rate),
                }.items():
                    store_samples[load_name].append(loaded.run(operation, rate))
                    settle(loaded.pids)
    return [row_of(name, samples, loaded.bytes_per_key) for name, loaded in running.items()]


def _ratios(own: Samples, other: Samples, operation: str) -> list[float]:
    pairs = zip(own[operation], other[operation], strict=True)
    return [ours[COST] / theirs[COST] for ours, theirs in pairs]


def row_of(name: str, samples: dict[str, Samples], bytes_per_key: float) -> dict[str, Any]:
    """Return the medians of one store. Each ratio is computed within a round."""
    own = samples[name]
    row: dict[str, Any] = {"store": name, "rounds": len(own["put"])}
    row["relative_to"] = {
        other: {kind: statistics.median(_ratios(own, samples[other], kind)) for kind in own}
        for store, other in COMPARISONS
        if store == name and other in samples
    }
    for operation in ("put", "get"):
        ratios = _ratios(own, samples[REFERENCE], operation)
        row[f"{operation}_us"] = statistics.median(sample[COST] for sample in own[operation])
        row[f"{operation}_ratio"] = statistics.median(ratios)
        row[f"{operation}_ratio_lowest"], row[f"{operation}_ratio_highest"] = (
            min(ratios),
            max(ratios),
        )
        row[f"{operation}s_per_second"] = statistics.median(
            sample["ops_per_second"] for sample in own[operation]
        )
    for percentile in ("p50_us", "p99_us", "p999_us"):
        row[percentile] = statistics.median(sample[percentile] for sample in own["paced"])
    return row | {"bytes_per_key": bytes_per_key}


def table(rows: list[dict[str, Any]], plan: Plan) -> str:
    """Return the rows as a Markdown table for ``README.md``."""
    headings = (
        "",
        "write, CPU",
        "range",
        "writes/s",
        "get, CPU",
        "gets/s",
        f"p50, p99, p99.9 at {plan.rate:.0f} writes/s",
        "memory per key",
    )
    lines = [headings, ("---", *("---:" for _ in headings[1:]))]
    for row in sorted(rows, key=lambda row: float(row["put_ratio"])):
        lines.append(
            (
                row["store"],
                f"{row['put_ratio']:.2f}",
                f"{row['put_ratio_lowest']:.2f} to {row['put_ratio_highest']:.2f}",
                f"{row['puts_per_second']:,.0f}",
                f"{row['get_ratio']:.2f}",
                f"{row['gets_per_second']:,.0f}",
                ", ".join(
                    f"{row[percentile] / 1000:.1f}"
                    for percentile in ("p50_us", "p99_us", "p999_us")
                )
                + " ms",
                f"{row['bytes_per_key']:,.0f} B",
            )
        )
    return "\n".join(f"| {' | '.join(cells)} |" for cells in lines)


def run(plan: Plan, console: Console, results: Path) -> list[dict[str, Any]]:
    """Run the benchmark, print and save the results, and return them."""
    rows = measure(plan, console)
    lines = [f"CPU time of all processes, as a multiple of that of {REFERENCE!r}:", ""]
    lines += [table(rows, plan), ""]
    lines += [
        f"{row['store']!r} relative to {other!r}: write {ratios['put']:.2f}, "
        f"get {ratios['get']:.2f}, write at {plan.rate:.0f} a second {ratios['paced']:.2f}"
        for row in rows
        for other, ratios in row["relative_to"].items()
    ]
    console.print("\n".join(lines), soft_wrap=True, highlight=False)
    append("peers", rows, results)
    return rows


def command(
    seconds: Seconds = 2.0,
    rounds: Rounds = 5,
    keys: Keys = 20_000,
    value_bytes: Annotated[int, typer.Option(help="Size of each value.")] = 256,
    rate: Annotated[float, typer.Option(help="Puts per second while latency is measured.")] = 500,
    only: Annotated[
        list[str] | None,
        typer.Option(help="Select stores whose name contains this text. Repeatable."),
    ] = None,
    warm_up_seconds: Annotated[float, typer.Option(help="Warm-up of Cassandra.")] = 300,
    build: Build = None,
    results: Results = RESULTS,
) -> None:
    """Compare the compiled build with Redis, etcd and Cassandra, if they are installed."""
    for text in only or ():
        require_some([name for name in (*OURS, *STORES) if text in name], [text])
    plan = Plan(
        rounds,
        seconds,
        keys=keys,
        value_bytes=value_bytes,
        rate=rate,
        only=tuple(only or ()),
        warm_up_seconds=warm_up_seconds,
        source=build.parent if build else None,
    )
    run(plan, Console(), results)
