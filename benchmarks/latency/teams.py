"""Measure one user's latency while another, limited user of a secure cluster makes mistakes.

Both use the same one of three nodes. The measured user writes and reads on a fixed schedule, so
that a stall counts for every request that it delays. Twice a second, it also opens a new connection
and waits for a change. Each measurement is compared with one at rest just before it.

The limited user leaks connections, leaks change feeds, scans with a filter and replays a feed.
``--check`` allows no failed request, and a p99 of three times that at rest.
"""

import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Annotated, Any, Final, NamedTuple

import psutil
import typer
from rich.console import Console

from benchmarks.harness.clusters import pinned
from benchmarks.harness.options import Check, Results, Rounds, Seconds
from benchmarks.harness.results import RESULTS, ROOT, append, show
from benchmarks.latency.team_mistakes import ITEMS, ORDERS
from benchmarks.requests.macro import cpu_seconds
from kvorum.cli.cluster.certificates import make_file
from kvorum.cli.node.child_processes import LocalCluster
from kvorum.client.dynamodb import DynamoRequest, body_of
from kvorum.client.net.credentials import format_connection_url, read_ca
from kvorum.client.sync_client import Client
from kvorum.errors import KvorumError
from kvorum.testing.processes import running

FIGURE: Final = "Latency of one user during the mistakes of another"
MISTAKES: Final = (
    "leak_connections",
    "leak_waiting_requests",
    "scan_with_a_filter",
    "replay_a_feed",
)
RATIO_MAX: Final = 3.0
REQUESTS_PER_SECOND: Final = 200
REQUESTS_PER_PROBE: Final = 100
VALUE: Final = b"v" * 300


class Plan(NamedTuple):
    """The parameters of the benchmark."""

    rounds: int = 3
    seconds: float = 10.0
    units: int = 500  # The limit on work of the user who makes the mistakes, or 0 for none.
    leaks: int = 4096  # The limit on connections, and the number of leaked feeds.
    records: int = 4000


class Sample(NamedTuple):
    p99_ms: float
    failed: int
    node_cpu: float  # The share of a core that the node has used.


def _fill(admin: Client, records: int) -> None:
    def call(operation: str, **request: Any) -> None:
        body_of(admin.runtime.run(DynamoRequest(operation, request)), ITEMS)

    admin.create_table(ORDERS, resolution="atomic")
    admin.table(ORDERS).set_many({str(key): VALUE for key in range(records)})
    call(
        "CreateTable",
        TableName=ITEMS,
        KeySchema=[{"AttributeName": "id", "KeyType": "HASH"}],
        AttributeDefinitions=[{"AttributeName": "id", "AttributeType": "S"}],
        BillingMode="PAY_PER_REQUEST",
    )
    items = [{"id": {"S": str(key)}, "v": {"S": VALUE.decode()}} for key in range(records)]
    for first in range(0, records, 25):
        puts = [{"PutRequest": {"Item": item}} for item in items[first : first + 25]]
        call("BatchWriteItem", RequestItems={ITEMS: puts})


def _add_user(admin: Client, cluster: LocalCluster, name: str, units: int) -> str:
    key = admin.change_user(name, "add", rights={"*": "write"}, limits={"work": units}).key
    ca = b"".join(read_ca(cluster.secure))
    return format_connection_url(cluster.addresses[0], ca, f"{name}.1", key)


def _measure(client: Client, url: str, node: psutil.Process, seconds: float) -> Sample:
    table, latencies, failed = client.table("default"), [], 0
    began, cpu_before = time.monotonic(), cpu_seconds([node])
    while time.monotonic() < began + seconds:
        try:
            with Client(url, only_given=True) as newcomer:
                list(newcomer.table(ORDERS).changes(timeout_seconds=0.02))
        except KvorumError:
            failed += 1
        due = time.monotonic()
        for number in range(REQUESTS_PER_PROBE):
            due += 1 / REQUESTS_PER_SECOND
            time.sleep(max(due - time.monotonic(), 0))
            try:
                table.set("key", VALUE) if number % 2 else table.get("key")
            except KvorumError:
                failed += 1
            latencies.append(time.monotonic() - due)
    cpu = (cpu_seconds([node]) - cpu_before) / (time.monotonic() - began)
    return Sample(statistics.quantiles(latencies, n=100)[98] * 1000, failed, cpu)


@contextmanager
def _mistake(name: str, url: str, leaks: int, counts: list[int]) -> Iterator[None]:
    """Run a mistake during the block, and append what it has leaked or read to ``counts``."""
    command = [sys.executable, "-m", "benchmarks.latency.team_mistakes", name, str(leaks)]
    pipe = subprocess.PIPE
    with subprocess.Popen(command, cwd=ROOT, stdin=pipe, stdout=pipe, text=True) as process:
        assert process.stdin is not None
        assert process.stdout is not None
        try:
            print(url, file=process.stdin, flush=True)
            if not process.stdout.readline():
                raise RuntimeError(f"{name} has failed")
            yield
            counts.append(int(process.communicate()[0]))
        finally:
            process.kill()


def _row(name: str, pairs: list[tuple[Sample, Sample]], counts: list[int]) -> dict[str, Any]:
    return {
        "figure": FIGURE,
        "mistake": name.replace("_", " "),
        "leaked_or_read": statistics.median_low(counts),
        "failed": sum(rest.failed + during.failed for rest, during in pairs),
        "cpu_at_rest": statistics.median(rest.node_cpu for rest, _ in pairs),
        "cpu": statistics.median(during.node_cpu for _, during in pairs),
        "p99_ms_at_rest": statistics.median(rest.p99_ms for rest, _ in pairs),
        "p99_ms": statistics.median(during.p99_ms for _, during in pairs),
        "ratio": statistics.median(during.p99_ms / rest.p99_ms for rest, during in pairs),
    }


def run(plan: Plan, console: Console, results: Path) -> list[dict[str, Any]]:
    """Run the benchmark, print and save the results, and return them."""
    cores, rows = sorted(os.sched_getaffinity(0)), []
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kvorum-bench-")))
        make_file(secure := str(folder / "cluster.pem"))
        with pinned(cores[0]):
            config = {"clients_max": plan.leaks}
            cluster = stack.enter_context(
                running(LocalCluster, 3, "memory", n=3, partitions=64, config=config, secure=secure)
            )
        stack.enter_context(pinned(cores[-1]))
        node = psutil.Process(next(iter(cluster.processes.values())).pid)
        admin = stack.enter_context(Client(cluster.addresses, secure=secure))
        _fill(admin, plan.records)
        url = _add_user(admin, cluster, "shop", 0)
        limited = _add_user(admin, cluster, "reports", plan.units)
        client = stack.enter_context(Client(url, only_given=True))
        for name in MISTAKES:
            console.log(name)
            pairs: list[tuple[Sample, Sample]] = []
            counts: list[int] = []
            for _ in range(plan.rounds):
                time.sleep(plan.seconds / 2)  # The node releases what the last round has leaked.
                rest = _measure(client, url, node, plan.seconds)
                with _mistake(name, limited, plan.leaks, counts):
                    pairs.append((rest, _measure(client, url, node, plan.seconds)))
            rows.append(_row(name, pairs, counts))
    show(FIGURE, rows, console)
    append("teams", rows, results)
    return rows


def command(
    seconds: Seconds = 10.0,
    rounds: Rounds = 3,
    units: Annotated[int, typer.Option(min=0, help="The limit on work, or 0 for none.")] = 500,
    check: Check = False,
    results: Results = RESULTS,
) -> None:
    """Measure one user's latency while another leaks, scans and replays a feed."""
    rows = run(Plan(rounds, seconds, units), Console(), results)
    if check and any(row["failed"] or row["ratio"] > RATIO_MAX for row in rows):
        raise typer.Exit(1)
