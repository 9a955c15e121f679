"""Measure how fast a node with an empty disk gets its data back from the other owners.

Three real nodes hold the same records. One is killed, loses its data directory, and is restarted.
The measurement runs from the first record that it receives until it has caught up with both other
nodes. CPU time per record is more reliable than the rate, which depends on other load on the
machine.
"""

import os
import shutil
import tempfile
import time
from pathlib import Path
from typing import Annotated, Any, Final, NamedTuple

import psutil
import typer
from rich.console import Console

import kvorum
from benchmarks.harness.clusters import local_topology
from benchmarks.harness.options import Results, Rounds
from benchmarks.harness.results import RESULTS, append, show
from kvorum.cli.node.child_processes import LocalCluster
from kvorum.wire.messages import StatusAnswer

FILL: Final = "Refilling a node with an empty disk"
NAMES: Final = "abc"
LOST: Final = "c"
BATCH_SIZE: Final = 500  # puts per batch
POLL_SECONDS: Final = 0.02
PARTITIONS: Final = 64


class Plan(NamedTuple):
    """The amount of data to restore, and the number of rounds."""

    records: int = 50_000
    value_bytes: int = 1024
    engine: str = "lmdb"
    rounds: int = 3


def _status(client: kvorum.Client, name: str) -> StatusAnswer | None:
    try:
        return client.status(name)
    except kvorum.KvorumError:
        # The node is still starting.
        return None


def _cpu_seconds(process: psutil.Process) -> float:
    times = process.cpu_times()
    return float(times.user + times.system)


def _put_all(client: kvorum.Client, plan: Plan) -> None:
    table = client.table("default")
    value = os.urandom(plan.value_bytes)
    for first in range(0, plan.records, BATCH_SIZE):
        keys = range(first, min(first + BATCH_SIZE, plan.records))
        table.put_many({f"key {key}": value for key in keys})


def measure(cluster: LocalCluster, plan: Plan) -> dict[str, Any]:
    """Delete one node's data directory, and measure until the node has caught up."""
    node = cluster.processes[LOST]
    node.kill()
    shutil.rmtree(node.data, ignore_errors=True)
    others = [psutil.Process(peer.pid) for peer in cluster.processes.values() if peer is not node]
    node.start()
    process = psutil.Process(node.pid)
    with kvorum.connect(cluster.addresses, timeout_seconds=5.0) as client:
        while (status := _status(client, LOST)) is None or not status.counters["replica_puts"]:
            time.sleep(POLL_SECONDS)
        began, cpu, sender_cpu = (
            time.monotonic(),
            _cpu_seconds(process),
            sum(map(_cpu_seconds, others)),
        )
        before = status.counters["replica_puts"]
        while status is None or status.partitions_behind or status.partitions_not_ready:
            time.sleep(POLL_SECONDS)
            status = _status(client, LOST)
        seconds = time.monotonic() - began
        received = status.counters["replica_puts"]
    count = max(received - before, 1)
    return {
        "figure": FILL,
        "engine": plan.engine,
        "records": plan.records,
        "taken": received,
        "seconds": round(seconds, 2),
        "records_s": round(plan.records / seconds),
        "cpu_us": round((_cpu_seconds(process) - cpu) * 1e6 / count, 1),
        "sender_cpu_us": round((sum(map(_cpu_seconds, others)) - sender_cpu) * 1e6 / count, 1),
    }


def run(plan: Plan, console: Console, results: Path) -> list[dict[str, Any]]:
    """Run the benchmark, print and save the results, and return them."""
    with (
        tempfile.TemporaryDirectory(prefix="kvorum-bench-") as folder,
        LocalCluster(local_topology(PARTITIONS), Path(folder), plan.engine) as cluster,
    ):
        cluster.start()
        cluster.wait_until_ready()
        with kvorum.connect(cluster.addresses, timeout_seconds=30.0) as client:
            _put_all(client, plan)
        rows = []
        for _ in range(plan.rounds):
            cluster.wait_until_ready(whole=True)
            rows.append(measure(cluster, plan))
    show(FILL, rows, console)
    append("fill", rows, results)
    return rows


def command(
    records: Annotated[int, typer.Option(min=1, help="Number of records to restore.")] = 50_000,
    value_bytes: Annotated[int, typer.Option(min=0, help="Size of each value.")] = 1024,
    rounds: Rounds = 3,
    results: Results = RESULTS,
) -> None:
    """Measure how fast a node with an empty disk gets its data back from other replicas."""
    run(Plan(records, value_bytes, rounds=rounds), Console(), results)
