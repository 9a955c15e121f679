"""Compare the cost of a DynamoDB Scan in a cluster with many partitions and in one with four.

Both clusters run at the same time and are measured alternately. The CPU time is that of all nodes.
A ratio near 1 means that the cost depends only on what the table holds. The reads are the requests
that the nodes serve for one Scan of the whole table.
"""

import statistics
import tempfile
from contextlib import ExitStack
from pathlib import Path
from typing import Annotated, Any, Final, NamedTuple

import psutil
import typer
from rich.console import Console

import kvorum
from benchmarks.harness.clusters import NAMES, NODES, Cluster, kvorum_cluster
from benchmarks.harness.options import IsCompiled, Results, Rounds
from benchmarks.harness.other_stores import wait_until
from benchmarks.harness.results import RESULTS, append, show
from benchmarks.requests.dynamodb_throughput import call_operation, create_table
from benchmarks.requests.macro import cpu_seconds, settle
from scripts import compiled

FIGURE: Final = "DynamoDB Scan with many partitions and with four"
FEW_PARTITIONS: Final = 4
VALUE: Final = "v" * 200
BATCH: Final = 25  # items in a BatchWriteItem


class Plan(NamedTuple):
    """The table sizes, the larger number of partitions, and the length of the measurement."""

    small: int = 20
    large: int = 20_000
    partitions: int = 1024
    rounds: int = 3
    # A round repeats the Scan until the nodes have used this much CPU time, because the operating
    # system counts CPU time only in steps of 10 ms.
    cpu_seconds: float = 0.5
    is_compiled: bool = False


class _Table:
    """The table of one cluster."""

    def __init__(self, cluster: Cluster, client: kvorum.Client) -> None:
        self._cluster = cluster
        self._port = cluster.http_ports[0]
        self._client = client
        self._items = 0
        wait_until(lambda: create_table(self._port), "the table")

    def grow_to(self, count: int) -> None:
        """Add items until there are ``count``, and let a first Scan elect the leaders it needs."""
        for first in range(self._items, count, BATCH):
            items = [
                {"PutRequest": {"Item": {"id": {"S": str(number)}, "value": {"S": VALUE}}}}
                for number in range(first, min(first + BATCH, count))
            ]
            call_operation(self._port, "BatchWriteItem", {"RequestItems": {"bench": items}})
        self._items = count
        self._scan()
        settle(self._cluster.pids)

    def _scan(self) -> None:
        request: dict[str, Any] = {"TableName": "bench"}
        count = 0
        while True:
            page = call_operation(self._port, "Scan", request)
            count += page["Count"]
            if "LastEvaluatedKey" not in page:
                break
            request["ExclusiveStartKey"] = page["LastEvaluatedKey"]
        assert count == self._items, f"the Scan found {count} of {self._items} items"

    def _reads(self) -> int:
        return sum(self._client.status(name).counters["gets_ok"] for name in NAMES[:NODES])

    def measure(self, budget_seconds: float) -> tuple[float, float]:
        """Return the CPU time in milliseconds and the number of reads of one Scan."""
        processes = [psutil.Process(pid) for pid in self._cluster.pids]
        reads, before = self._reads(), cpu_seconds(processes)
        scans, used = 0, 0.0
        while used < budget_seconds:
            self._scan()
            scans += 1
            used = cpu_seconds(processes) - before
        return 1000 * used / scans, (self._reads() - reads) / scans


def measure(plan: Plan, folder: Path) -> list[dict[str, Any]]:
    """Return a result row for the small table and one for the large table."""
    source = compiled.folder() if plan.is_compiled else compiled.SOURCE
    with ExitStack() as stack:
        tables: dict[int, _Table] = {}
        for partitions in (FEW_PARTITIONS, plan.partitions):
            data = folder / str(partitions)
            data.mkdir()
            options = ["--partitions", str(partitions)]
            cluster = stack.enter_context(
                kvorum_cluster(
                    "lmdb", None, data, api="--dynamodb", source=source, init_options=options
                )
            )
            nodes = [f"127.0.0.1:{port}" for port in cluster.ports]
            client = stack.enter_context(kvorum.connect(nodes, timeout_seconds=60.0))
            tables[partitions] = _Table(cluster, client)
        return [_row(plan, tables, items) for items in (plan.small, plan.large)]


def _row(plan: Plan, tables: dict[int, _Table], items: int) -> dict[str, Any]:
    for table in tables.values():
        table.grow_to(items)
    samples: dict[int, list[tuple[float, float]]] = {partitions: [] for partitions in tables}
    for _ in range(plan.rounds):
        for partitions, table in tables.items():
            samples[partitions].append(table.measure(plan.cpu_seconds))
    build = "compiled" if plan.is_compiled else "pure"
    row: dict[str, Any] = {"figure": FIGURE, "build": build, "items": items}
    for partitions, rounds in samples.items():
        row[f"CPU ms with {partitions}"] = statistics.median(cpu for cpu, _ in rounds)
        row[f"reads with {partitions}"] = round(statistics.median(reads for _, reads in rounds))
    row["CPU ratio"] = row[f"CPU ms with {plan.partitions}"] / row[f"CPU ms with {FEW_PARTITIONS}"]
    return row


def run(plan: Plan, console: Console, results: Path) -> list[dict[str, Any]]:
    """Run the benchmark, print and save the results, and return them."""
    with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as folder:
        rows = measure(plan, Path(folder))
    show(FIGURE, rows, console)
    append("scan", rows, results)
    return rows


def command(
    items: Annotated[int, typer.Option(min=1, help="Items in the large table.")] = 20_000,
    rounds: Rounds = 3,
    is_compiled: IsCompiled = False,
    results: Results = RESULTS,
) -> None:
    """Compare the CPU time of a DynamoDB Scan with 1,024 partitions and with four."""
    run(Plan(large=items, rounds=rounds, is_compiled=is_compiled), Console(), results)
