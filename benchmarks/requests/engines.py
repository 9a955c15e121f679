"""Compare the CPU time and the tail latency of requests on RocksDB with those on LMDB.

Each engine has three nodes on the first core. They are filled with frequent flushes and restarted,
so that reads use the engine's files. Each read picks a random key. The writes come last, and their
CPU time includes the flushes and compactions that run meanwhile.

The two clusters take turns, and the ratio of CPU times is the median of those within each round.
Native gets and puts come from the C load generator. All other requests are sent one at a time. The
99th percentile is the median of the rounds' percentiles, and needs an idle machine.
"""

import os
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from random import Random
from statistics import median
from tempfile import TemporaryDirectory
from typing import Annotated, Any, Final, NamedTuple

import typer
from rich.console import Console

from benchmarks.harness.clusters import Cluster, ClusterFailed, kvorum_cluster, pinned
from benchmarks.harness.cpu_time import settle
from benchmarks.harness.load import TABLE_DURABILITY, Load, Step
from benchmarks.harness.options import Build, Check, Records, Results, Rounds, Seconds, require_some
from benchmarks.harness.results import RESULTS, append, show
from benchmarks.requests import dynamodb_workloads as orders
from benchmarks.requests.dynamodb_client import Document, Servers, connect, request, send
from kvorum.client.sync_client import Client
from scripts import compiled

FIGURE: Final = "Microseconds for one request on flushed data, with the CPU time of all nodes"
ENGINES: Final = ("lmdb", "rocksdb")
LIMITS: Final = {"cpu_ratio": 1.3, "p99_ratio": 1.2}
LOADS: Final = (
    "get", "get, saturated", "range of 20", "GetItem", "BatchGetItem 25", "Query 20",
    "Index Query 20", "Index Query 200", "put", "put, saturated", "PutItem, 1 index",
)  # fmt: skip
FILL_FLUSH_BYTES: Final = 1 << 20
FLUSH_BYTES: Final = 8 << 20  # Small enough that each round of saturated puts has flushes.
RATE: Final = 1000
CONNECTIONS: Final = 63
VALUE_BYTES: Final = 200
# For this many plain records, there is one DynamoDB item and one record with a sort key.
RECORDS_PER_ITEM: Final = 25
KEY_ROWS: Final = 20
INDEX_KEY_ROWS: Final = 200
TABLE: Final = "orders"


class Plan(NamedTuple):
    """The directory with the build's package, and the parameters."""

    source: Path
    loads: tuple[str, ...] = LOADS
    rounds: int = 5
    records: int = 100_000
    seconds: float = 0.5

    @property
    def items(self) -> int:
        return max(self.records // RECORDS_PER_ITEM // INDEX_KEY_ROWS, 1) * INDEX_KEY_ROWS


class Sample(NamedTuple):
    cpu_us: float
    p99_us: float


def _key(number: int) -> Document:
    return orders.typed(pk=f"CUSTOMER#{number // KEY_ROWS}", sk=f"ORDER#{number:09}")


def _item(number: int) -> Document:
    varying = orders.typed(
        g1pk=f"SHOP#{number // INDEX_KEY_ROWS}", note=Random(number).randbytes(285).hex()
    )
    return orders.order(number) | _key(number) | varying


def _client(cluster: Cluster) -> Client:
    return Client([f"127.0.0.1:{port}" for port in cluster.ports], timeout_seconds=60)


def _fill(cluster: Cluster, plan: Plan) -> bytes:
    """Write all data, and return the id of the table for the load generator."""
    servers, random = Servers(cluster), Random(1)
    orders.create(servers, TABLE, orders.INDEXES[:1])
    servers.put_all(TABLE, map(_item, range(plan.items)))

    def value(start: bytes) -> bytes:
        return (start + random.randbytes(VALUE_BYTES // 2).hex().encode())[:VALUE_BYTES]

    with _client(cluster) as client:
        table_id = client.create_table("latest", resolution="lww").table_id
        table = client.table("latest")
        sorted_keys = [(str(number // KEY_ROWS), str(number)) for number in range(plan.items)]
        table.put_many({key: value(b"") for key in sorted_keys}, retry=True)
        keys = [b"k%015d" % number for number in range(plan.records)]
        table.put_many({key: value(key + b"-0000000001-") for key in keys}, retry=True)
    return table_id


def _one_at_a_time(servers: Servers, seconds: float, call: Callable[[], object]) -> Sample:
    durations: list[float] = []
    before, end = servers.cpu_us(), time.monotonic() + seconds
    while not durations or time.monotonic() < end:
        began = time.monotonic()
        call()
        durations.append((time.monotonic() - began) * 1e6)
    cpu_us = (servers.cpu_us() - before) / len(durations)
    return Sample(cpu_us, sorted(durations)[len(durations) * 99 // 100])


@contextmanager
def _loads(plan: Plan, engine: str, cores: tuple[int, int]) -> Iterator[Callable[[str], Sample]]:
    """Start and fill a cluster, and provide the function that measures a load by its name."""
    with ExitStack() as stack:
        folder = Path(stack.enter_context(TemporaryDirectory(prefix="kvorum-bench-")))
        start = partial(kvorum_cluster, engine, folder=folder, api="--dynamodb", source=plan.source)
        with start(None, under=["env", f"KVORUM_FLUSH_BYTES={FILL_FLUSH_BYTES}"]) as filled:
            table_id = _fill(filled, plan)
        under = ["env", f"KVORUM_FLUSH_BYTES={FLUSH_BYTES}"]
        cluster = stack.enter_context(start(cores[0], under=under, restart=filled))
        generator = stack.enter_context(
            Load(cluster, cores[1], plan.records, VALUE_BYTES, TABLE_DURABILITY, table_id)
        )
        table = stack.enter_context(_client(cluster)).table("latest")
        servers, random = Servers(cluster), Random(2)
        connection = stack.enter_context(connect(cluster.http_ports[0]))
        servers.call("Scan", TableName=TABLE, Select="COUNT")  # This waits for the Raft leaders.

        def dynamodb(operation: str, **fields: Any) -> None:
            status, body = send(connection, request(operation, **fields))
            if status != 200:
                raise ClusterFailed(f"{operation} on {engine}: {body.decode()}")

        def read_range() -> None:
            records = list(table.range(str(random.randrange(plan.items // KEY_ROWS))))
            assert len(records) == KEY_ROWS

        def query(name: str, prefix: str, rows: int, **options: Any) -> None:
            value = f"{prefix}#{random.randrange(plan.items // rows)}"
            dynamodb("Query", **orders.query_fields(TABLE, name, value, **options))

        def batch_get() -> None:
            keys = [_key(number) for number in random.sample(range(plan.items), 25)]
            dynamodb("BatchGetItem", RequestItems={TABLE: {"Keys": keys}})

        calls: dict[str, Callable[[], object]] = {
            "range of 20": read_range,
            "GetItem": lambda: dynamodb(
                "GetItem", TableName=TABLE, Key=_key(random.randrange(plan.items))
            ),
            "BatchGetItem 25": batch_get,
            "Query 20": partial(query, "pk", "CUSTOMER", KEY_ROWS),
            "Index Query 20": partial(query, "g1pk", "SHOP", INDEX_KEY_ROWS, Limit=20),
            "Index Query 200": partial(query, "g1pk", "SHOP", INDEX_KEY_ROWS),
            "PutItem, 1 index": lambda: dynamodb(
                "PutItem", TableName=TABLE, Item=_item(random.randrange(plan.items, 10**8))
            ),
        }

        def measure_load(name: str) -> Sample:
            settle(cluster.pids)
            if name in calls:
                connection.close()  # The node may have closed it while it was idle.
                with pinned(cores[1]):
                    return _one_at_a_time(servers, plan.seconds, calls[name])
            rate = 0 if name.endswith("saturated") else RATE
            result = generator.run(
                Step(CONNECTIONS, 1, 100 * name.startswith("put"), 0, plan.seconds, rate)
            )
            return Sample(result["server_cpu_us_per_op"], result["p99_us"])

        yield measure_load


def measure(plan: Plan, console: Console) -> list[dict[str, Any]]:
    """Return one row for each load."""
    all_cores = sorted(os.sched_getaffinity(0))
    cores, rows = (all_cores[0], all_cores[-1]), []
    with ExitStack() as stack:
        targets = {engine: stack.enter_context(_loads(plan, engine, cores)) for engine in ENGINES}
        for load in plan.loads:
            console.log(load)
            samples: dict[str, list[Sample]] = {engine: [] for engine in ENGINES}
            for number in range(plan.rounds):
                for engine in ENGINES[:: -1 if number % 2 else 1]:
                    samples[engine].append(targets[engine](load))
            rows.append(summarize(load, samples["lmdb"], samples["rocksdb"]))
    return rows


def summarize(load: str, lmdb: list[Sample], rocksdb: list[Sample]) -> dict[str, Any]:
    """Return the medians of both engines, and the ratios of RocksDB to LMDB."""
    lmdb_p99, rocksdb_p99 = (median(one.p99_us for one in side) for side in (lmdb, rocksdb))
    return {
        "figure": FIGURE,
        "load": load,
        "lmdb_cpu": round(median(one.cpu_us for one in lmdb)),
        "rocksdb_cpu": round(median(one.cpu_us for one in rocksdb)),
        "cpu_ratio": median(
            new.cpu_us / old.cpu_us for old, new in zip(lmdb, rocksdb, strict=True)
        ),
        "lmdb_p99": round(lmdb_p99),
        "rocksdb_p99": round(rocksdb_p99),
        "p99_ratio": rocksdb_p99 / lmdb_p99,
    }


def exceeded(rows: list[dict[str, Any]]) -> list[str]:
    """Describe each ratio that is above its limit."""
    return [
        f"{row['load']}: {name} is {row[name]:.2f}, and its limit is {limit}"
        for row in rows
        for name, limit in LIMITS.items()
        if row[name] > limit
    ]


def command(
    build: Build = None,
    rounds: Rounds = 5,
    seconds: Seconds = 0.5,
    records: Records = 100_000,
    only: Annotated[
        list[str] | None,
        typer.Option(help="Select the loads with this text, such as Query. Repeatable."),
    ] = None,
    check: Check = False,
    results: Results = RESULTS,
) -> None:
    """Compare the CPU time and the p99 of requests on RocksDB and LMDB, on flushed data."""
    for text in only or ():
        require_some([load for load in LOADS if text in load], [text])
    loads = tuple(load for load in LOADS if not only or any(text in load for text in only))
    source, console = build.parent if build else compiled.folder(), Console()
    rows = measure(Plan(source, loads, rounds, records, seconds), console)
    show(FIGURE, rows, console)
    append("engines", [row | {"records": records} for row in rows], results)
    for problem in exceeded(rows):
        console.print(problem)
    if check and exceeded(rows):
        raise typer.Exit(1)
