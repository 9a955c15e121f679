"""Measure what a consumer of ``follow()`` costs three nodes, and how soon a trigger is called.

Each round puts new keys into an unfollowed table and into a followed one, in alternating batches of
requests, while the consumer is away. The consumer then receives those keys. Ratios are computed
within each round.

The delay runs from the start of a put to the call of a trigger's handler. A delivered change costs
more than a put, because it reads the record and then writes a receipt.
"""

import os
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from random import Random
from statistics import median
from typing import Annotated, Any, Final, NamedTuple

import psutil
import typer
from rich.console import Console

import kvorum
from benchmarks.harness.clusters import Cluster, ClusterFailed, kvorum_cluster
from benchmarks.harness.options import IsCompiled, Results, Rounds
from benchmarks.harness.results import RESULTS, append, show
from benchmarks.requests.macro import cpu_seconds, settle
from kvorum.errors import TRANSIENT_ERRORS
from kvorum.triggers import run_trigger
from scripts import compiled

FIGURE: Final = "Cost and delay of following a table"
VALUE: Final = bytes(256)
BATCH: Final = 100
SLICES: Final = 4  # How often a round switches between the two tables.
MEAN_GAP_SECONDS: Final = 0.05  # Between the puts whose delay is measured.
DELIVERY_TIMEOUT_SECONDS: Final = 120.0


class Plan(NamedTuple):
    """The puts to each table per round, and the number of puts whose delay is measured."""

    puts: int = 4000
    rounds: int = 5
    delays: int = 200
    is_compiled: bool = False


def _connect(cluster: Cluster) -> kvorum.Client:
    return kvorum.connect([f"127.0.0.1:{port}" for port in cluster.ports])


def _receive(client: kvorum.Client) -> int:
    """Run the consumer until it is idle, and return the number of changes."""
    received = 0
    deadline = time.monotonic() + DELIVERY_TIMEOUT_SECONDS
    while True:
        try:
            with client.table("followed").follow("benchmark", timeout_seconds=0) as changes:
                for _ in changes:
                    received += 1
            return received
        except TRANSIENT_ERRORS:
            # With a zero timeout the iterator does not retry, for example during an election.
            if time.monotonic() > deadline:
                raise
            time.sleep(0.1)


def measure_round(cluster: Cluster, client: kvorum.Client, puts: int) -> dict[str, float]:
    """Return the nodes' CPU seconds for a put to each table, and for a delivered change."""
    processes = [psutil.Process(pid) for pid in cluster.pids]
    used = {"plain": 0.0, "followed": 0.0}
    settle(cluster.pids)
    for number in range(SLICES):
        # The order alternates, so that neither table always inherits the other's background work.
        for name in sorted(used, reverse=number % 2 == 1):
            keys = [os.urandom(16) for _ in range(puts // SLICES)]
            before = cpu_seconds(processes)
            for start in range(0, len(keys), BATCH):
                client.table(name).put_many(dict.fromkeys(keys[start : start + BATCH], VALUE))
            used[name] += cpu_seconds(processes) - before
    written = puts // SLICES * SLICES
    settle(cluster.pids)
    before = cpu_seconds(processes)
    if (received := _receive(client)) < written:
        raise ClusterFailed(f"the consumer received only {received} of {written} changes")
    used["delivered"] = cpu_seconds(processes) - before
    return {name: seconds / written for name, seconds in used.items()}


def measure_delays(cluster: Cluster, client: kvorum.Client, count: int) -> list[float]:
    """Return the seconds from the start of each put to the call of a trigger's handler."""
    client.create_table("watched")
    table = client.table("watched", values=kvorum.JSON)
    delays: dict[str, float] = {}
    stop, random = threading.Event(), Random(1)

    def handle(change: Any) -> None:
        delays.setdefault(change.key, time.monotonic() - change.value)

    def wait_for_deliveries(total: int) -> None:
        deadline = time.monotonic() + DELIVERY_TIMEOUT_SECONDS
        while len(delays) < total:
            if running.done() or time.monotonic() > deadline:
                stop.set()
                raise ClusterFailed(f"the trigger missed changes; its result: {running.result()}")
            time.sleep(0.05)

    with _connect(cluster) as other, ThreadPoolExecutor(1) as pool:
        watched = other.table("watched", values=kvorum.JSON)
        running = pool.submit(run_trigger, watched, "benchmark", handle, stop=stop)
        try:
            table.put("warm-up", time.monotonic())
            wait_for_deliveries(1)
            settle(cluster.pids)
            for number in range(count):
                # Random gaps keep the puts from being in step with the nodes' polling.
                time.sleep(random.expovariate(1 / MEAN_GAP_SECONDS))
                table.put(str(number), time.monotonic())
            wait_for_deliveries(1 + count)
        finally:
            stop.set()
    return [delays[str(number)] for number in range(count)]


def run(plan: Plan, console: Console, results: Path) -> list[dict[str, Any]]:
    """Run the benchmark, print and save the results, and return them."""
    source = compiled.folder() if plan.is_compiled else compiled.SOURCE
    with (
        tempfile.TemporaryDirectory(prefix="kvorum-bench-") as folder,
        kvorum_cluster("lmdb", None, Path(folder), source=source) as cluster,
        _connect(cluster) as client,
    ):
        client.create_table("plain")
        client.create_table("followed")
        _receive(client)  # Creates the consumer, and completes its first scan.
        rounds = [measure_round(cluster, client, plan.puts) for _ in range(plan.rounds)]
        delays = measure_delays(cluster, client, plan.delays)

    def in_puts(name: str) -> list[float]:
        return [used[name] / max(used["plain"], 1e-9) for used in rounds]

    measures = {
        "CPU time of an unfollowed put, in ms": [1000 * used["plain"] for used in rounds],
        "followed put, consumer away, in puts": in_puts("followed"),
        "delivered change, in puts": in_puts("delivered"),
        "delay from put to handler, in ms": [1000 * delay for delay in delays],
    }
    rows = [
        {
            "figure": FIGURE,
            "build": "compiled" if plan.is_compiled else "pure",
            "measure": name,
            "median": median(values),
            "lowest": min(values),
            "highest": max(values),
        }
        for name, values in measures.items()
    ]
    show(FIGURE, rows, console)
    append("follow", rows, results)
    return rows


def command(
    puts: Annotated[int, typer.Option(min=100, help="Puts to each table per round.")] = 4000,
    rounds: Rounds = 5,
    is_compiled: IsCompiled = False,
    results: Results = RESULTS,
) -> None:
    """Measure what a consumer of follow() costs the nodes, and the delay of a trigger."""
    run(Plan(puts, rounds, is_compiled=is_compiled), Console(), results)
