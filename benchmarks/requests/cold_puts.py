"""Measure what a cold store adds to a PutItem whose pages are all in memory.

A store is cold while some of its reads wait for the disk. Three LMDB nodes hold a DynamoDB table,
and large values in another table, which have pages of their own. The nodes start with an empty page
cache, and some unmeasured puts then bring the table's pages into memory. Each round adds the same
number of items twice. Gets of the large values run beside the writes: once of a value that was read
before, and once of values that are still on the disk. The CPU time includes these gets. The
benchmark needs Linux.
"""

import os
import statistics
import tempfile
from collections.abc import Iterator
from itertools import count, islice, repeat
from pathlib import Path
from typing import Annotated, Any, Final, NamedTuple

import typer
from rich.console import Console

import kvorum
from benchmarks.harness.clusters import Cluster, kvorum_cluster
from benchmarks.harness.installations import running_build
from benchmarks.harness.options import Build, IsCompiled, Results, Rounds
from benchmarks.harness.results import RESULTS, append, show
from benchmarks.large.plan import check_count
from benchmarks.requests.dynamodb_client import Servers, request
from benchmarks.requests.dynamodb_throughput import TABLE
from benchmarks.requests.macro import settle
from kvorum.server.disk.engine_benchmark import evict_page_cache

FIGURE: Final = "PutItem of cached items in a cold store"
NAME: Final = str(TABLE["TableName"])
PUTS_PER_GET: Final = 50  # Few enough to keep the store cold.
FIRST_GETS: Final = 5  # A single wait for the disk makes a store cold only briefly.
# With few partitions, the first puts have all of them elect a leader.
INIT_OPTIONS: Final = ("--partitions=64",)
LARGE_BYTES: Final = 3000


class Plan(NamedTuple):
    """The parameters of the benchmark."""

    puts: int = 1500  # In each measurement.
    rounds: int = 3


def _item(number: int) -> dict[str, Any]:
    return {"id": {"S": f"key {number}"}, "text": {"S": os.urandom(100).hex()}}


def _connect(cluster: Cluster) -> kvorum.Client:
    return kvorum.connect([f"127.0.0.1:{port}" for port in cluster.ports], timeout_seconds=60)


def _measure(
    cluster: Cluster, client: kvorum.Client, items: list[int], large: Iterator[int]
) -> tuple[float, int]:
    """Return the CPU time of each put in microseconds, and the number of reads in threads."""

    def thread_reads() -> int:
        return sum(status.counters["thread_reads"] for status in client.statuses().values())

    servers, reads_before = Servers(cluster), thread_reads()
    settle(cluster.pids)
    for number in islice(large, FIRST_GETS):
        client.table("default").get(f"large {number}", r=3)
    before = servers.cpu_us()
    for first in range(0, len(items), PUTS_PER_GET):
        client.table("default").get(f"large {next(large)}", r=3)
        numbers = items[first : first + PUTS_PER_GET]
        puts = [request("PutItem", TableName=NAME, Item=_item(number)) for number in numbers]
        check_count("the failed puts", servers.measure(puts, 4).failed, 0)
    return (servers.cpu_us() - before) / len(items), thread_reads() - reads_before


def measure(plan: Plan, folder: Path) -> dict[str, Any]:
    """Return the medians of the rounds."""
    items = plan.puts // 2  # Few enough for the first puts to touch all their pages.
    values = 1 + plan.rounds * (FIRST_GETS + plan.puts // PUTS_PER_GET + 1)
    large = {f"large {number}": os.urandom(LARGE_BYTES) for number in range(values)}
    with kvorum_cluster(
        "lmdb", None, folder, api="--dynamodb", init_options=INIT_OPTIONS
    ) as loaded:
        Servers(loaded).call("CreateTable", **TABLE)
        Servers(loaded).put_all(NAME, map(_item, range(items)))
        with _connect(loaded) as client:
            client.table("default").put_many(large, w=3)
    with kvorum_cluster("lmdb", None, folder, restart=loaded):
        pass  # A start flushes the write-ahead log.
    evict_page_cache(folder)
    warm, cold = [], []
    with (
        kvorum_cluster("lmdb", None, folder, api="--dynamodb", restart=loaded) as cluster,
        _connect(cluster) as client,
    ):
        # Each put has a new key, because a node keeps written records in its write buffer.
        numbers, read, unread = count(items), repeat(0), count(1)
        _measure(cluster, client, list(islice(numbers, plan.puts)), read)
        for _ in range(plan.rounds):
            client.table("default").get_many(["large 0"] * 3000, r=3)  # Let the store become warm.
            warm.append(_measure(cluster, client, list(islice(numbers, plan.puts)), read))
            cold.append(_measure(cluster, client, list(islice(numbers, plan.puts)), unread))
    return {
        "figure": FIGURE,
        "warm_us": statistics.median(us for us, _ in warm),
        "cold_us": statistics.median(us for us, _ in cold),
        "ratio": statistics.median(
            one[0] / other[0] for one, other in zip(cold, warm, strict=True)
        ),
        "thread_reads_warm": statistics.median(reads for _, reads in warm),
        "thread_reads_cold": statistics.median(reads for _, reads in cold),
    }


def run(plan: Plan, console: Console, results: Path) -> dict[str, Any]:
    """Run the benchmark, print and save the result, and return it."""
    with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as folder:
        row = measure(plan, Path(folder))
    show(FIGURE, [row], console)
    append("cold_puts", [row], results)
    return row


def command(
    puts: Annotated[int, typer.Option(min=1, help="Number of puts in each measurement.")] = 1500,
    rounds: Rounds = 3,
    is_compiled: IsCompiled = False,
    build: Build = None,
    results: Results = RESULTS,
) -> None:
    """Compare the CPU time of PutItem for cached items in a cold and a warm store. Needs Linux."""
    with running_build(build, is_compiled):
        row = run(Plan(puts, rounds), Console(), results)
    if not row["thread_reads_cold"]:
        raise SystemExit("The store never became cold. Set TMPDIR to a directory on a disk.")
