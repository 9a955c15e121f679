"""Check whether the records of other tables slow down reading and dropping a small table.

The small table is measured twice on the same nodes: first alone, and then after many records have
been written to another table. A ratio near 1 means that the cost depends only on the table's own
size.
"""

import statistics
import tempfile
import time
from collections.abc import Callable
from pathlib import Path
from typing import Annotated, Any, Final, NamedTuple

import psutil
import typer
from rich.console import Console

import kvorum
from benchmarks.harness.clusters import NAMES, NODES, Cluster, kvorum_cluster
from benchmarks.harness.load import Load
from benchmarks.harness.options import IsCompiled, Results, Rounds
from benchmarks.harness.other_stores import wait_until
from benchmarks.harness.results import RESULTS, append, show
from benchmarks.requests.dynamodb_throughput import call_operation, create_table
from benchmarks.requests.macro import cpu_seconds, settle
from scripts import compiled

FIGURE: Final = "A small table, alone and next to a large table"
NO_DISK: Final = 0  # durability "none", for the records of the large table
VALUE: Final = "v" * 100
BATCH: Final = 25  # items in a BatchWriteItem
POLL_SECONDS: Final = 0.005
CPU_TICK_SECONDS: Final = 0.01  # resolution of the operating system's CPU time, in seconds


class Plan(NamedTuple):
    """The table sizes and the number of rounds."""

    records: int = 1_000
    others: int = 100_000
    rounds: int = 9
    is_compiled: bool = False


class _Small:
    """The small table, and the operations on it that are measured."""

    def __init__(self, cluster: Cluster, client: kvorum.Client, records: int) -> None:
        self._port = cluster.http_ports[0]
        self._client = client
        self._records = records
        self._dropped = 0
        wait_until(lambda: create_table(self._port), "the table")
        for first in range(0, records, BATCH):
            items = [
                {"PutRequest": {"Item": {"id": {"S": str(number)}, "value": {"S": VALUE}}}}
                for number in range(first, min(first + BATCH, records))
            ]
            call_operation(self._port, "BatchWriteItem", {"RequestItems": {"bench": items}})
        self._fill("small")

    def _fill(self, name: str) -> None:
        self._client.create_table(name)
        value = VALUE.encode()
        self._client.table(name).put_many({f"key {n}": value for n in range(self._records)})

    def scan(self) -> int:
        """Read all items with DynamoDB's Scan, and return their number."""
        request: dict[str, Any] = {"TableName": "bench"}
        count = 0
        while True:
            page = call_operation(self._port, "Scan", request)
            count += page["Count"]
            if "LastEvaluatedKey" not in page:
                return count
            request["ExclusiveStartKey"] = page["LastEvaluatedKey"]

    def keys(self) -> int:
        """List all keys."""
        return len(list(self._client.table("small").keys()))

    def export(self) -> int:
        """Read all records, as ``kvorum export`` does."""
        return len(list(self._client.table("small").records()))

    def prepare_drop(self) -> None:
        """Create and fill the table that ``drop`` removes."""
        self._fill("gone")
        self._dropped = self._count_dropped()

    def drop(self) -> int:
        """Drop the table, and wait until every node has deleted its records."""
        self._client.drop_table("gone")
        while self._count_dropped() < self._dropped + NODES * self._records:
            time.sleep(POLL_SECONDS)
        return self._records

    def _count_dropped(self) -> int:
        return sum(self._client.status(name).counters["dropped_records"] for name in NAMES[:NODES])


def measure(plan: Plan, folder: Path) -> list[dict[str, Any]]:
    """Return a result row for each operation on the small table."""
    source = compiled.folder() if plan.is_compiled else compiled.SOURCE
    with kvorum_cluster("lmdb", None, folder, api="--dynamodb", source=source) as cluster:
        nodes = [f"127.0.0.1:{port}" for port in cluster.ports]
        with kvorum.connect(nodes, timeout_seconds=60.0) as client:
            small = _Small(cluster, client, plan.records)
            alone = _times(plan, cluster, small)
            # Send the puts to a single node, so that each record is written only once.
            first_node = Cluster(cluster.ports[:1], cluster.pids)
            with Load(first_node, None, plan.others, len(VALUE), NO_DISK) as load:
                load.fill()
            beside = _times(plan, cluster, small)
    return [
        {
            "figure": FIGURE,
            "build": "compiled" if plan.is_compiled else "pure",
            "read by": operation,
            "records": plan.records,
            "others": plan.others,
            "ms alone": 1000 * alone[operation][0],
            "ms beside": 1000 * beside[operation][0],
            "ratio": beside[operation][0] / alone[operation][0],
            "CPU ms alone": 1000 * alone[operation][1],
            "CPU ms beside": 1000 * beside[operation][1],
            "CPU ratio": beside[operation][1] / max(alone[operation][1], CPU_TICK_SECONDS),
        }
        for operation in alone
    ]


def _times(plan: Plan, cluster: Cluster, small: _Small) -> dict[str, tuple[float, float]]:
    """Return the median elapsed time and node CPU time of each operation, in seconds."""
    processes = [psutil.Process(pid) for pid in cluster.pids]
    settle(cluster.pids)
    operations: dict[str, tuple[Callable[[], int], Callable[[], None]]] = {
        "Scan": (small.scan, lambda: None),
        "keys": (small.keys, lambda: None),
        "export": (small.export, lambda: None),
        "drop": (small.drop, small.prepare_drop),
    }
    timings: dict[str, list[tuple[float, float]]] = {operation: [] for operation in operations}
    for _ in range(plan.rounds):
        for operation, (read, prepare) in operations.items():
            prepare()
            began, cpu = time.perf_counter(), cpu_seconds(processes)
            count = read()
            timings[operation].append((time.perf_counter() - began, cpu_seconds(processes) - cpu))
            assert count == plan.records, f"{operation} found {count} records"
    return {
        operation: (statistics.median(all_times), statistics.median(all_cpu))
        for operation, samples in timings.items()
        for all_times, all_cpu in [zip(*samples, strict=True)]
    }


def run(plan: Plan, console: Console, results: Path) -> list[dict[str, Any]]:
    """Run the benchmark, print and save the results, and return them."""
    with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as folder:
        rows = measure(plan, Path(folder))
    show(FIGURE, rows, console)
    append("beside", rows, results)
    return rows


def command(
    records: Annotated[int, typer.Option(min=1, help="Records in the small table.")] = 1_000,
    others: Annotated[int, typer.Option(min=1, help="Records in another table.")] = 100_000,
    rounds: Rounds = 9,
    is_compiled: IsCompiled = False,
    results: Results = RESULTS,
) -> None:
    """Check whether a large table slows down reading and dropping a small one."""
    run(Plan(records, others, rounds, is_compiled), Console(), results)
