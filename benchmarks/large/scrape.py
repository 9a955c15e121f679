"""Measure how long a metrics scrape with many tables delays other requests.

The result is the slowest get during the scrape, which bounds the longest step of the scrape.
"""

import os
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from statistics import median
from typing import Annotated, Any, Final
from unittest.mock import patch

import typer
from rich.console import Console

import kvorum
from benchmarks.harness.options import IsCompiled, Results
from benchmarks.harness.results import RESULTS, append, show
from benchmarks.large.plan import check_count
from kvorum.cli.node.child_processes import LocalCluster
from kvorum.client.net.addresses import Address
from kvorum.testing.processes import running
from scripts import compiled

FIGURE: Final = "A metrics scrape, and the slowest get beside it"
ROUNDS: Final = 5


def _scrape(admin: Address) -> bytes:
    with closing(HTTPConnection(admin.host, admin.port, timeout=60)) as connection:
        connection.request("GET", "/metrics")
        return connection.getresponse().read()


def _round(client: kvorum.Client, admin: Address, tables: int) -> dict[str, float]:
    """A get is nearly always waiting, so the slowest one bounds the scrape's longest step."""
    table, slowest = client.table("default"), 0.0
    with ThreadPoolExecutor(1) as thread:
        began = time.perf_counter()
        scrape = thread.submit(_scrape, admin)
        while not slowest or not scrape.done():
            sent = time.perf_counter()
            table.get("key")
            slowest = max(slowest, time.perf_counter() - sent)
        seconds = time.perf_counter() - began
    text = scrape.result()
    check_count("the scrape", text.count(b'_count{operation="put",table="tenant-'), tables)
    return {
        "megabytes": len(text) / 1e6,
        "scrape_ms": seconds * 1000,
        "slowest_get_ms": slowest * 1000,
        "scrape_to_get": seconds / slowest,
    }


def run(tables: int, is_compiled: bool, console: Console, results: Path) -> dict[str, Any]:
    """Run the benchmark, and print, save and return the medians of its rounds."""
    source = compiled.folder() if is_compiled else compiled.SOURCE
    with (
        patch.dict(os.environ, PYTHONPATH=str(source)),
        running(LocalCluster, 1, "memory", n=1, partitions=1024, admin=True) as cluster,
        kvorum.connect(cluster.addresses, timeout_seconds=60.0) as client,
    ):
        for name in (f"tenant-{number}" for number in range(tables)):
            client.create_table(name)
            client.table(name).put("key", b"value")
            client.table(name).get("key")
        admin = cluster.processes["a"].admin
        assert admin is not None
        rounds = [_round(client, admin, tables) for _ in range(ROUNDS)]
    row = {"tables": tables} | {name: median(each[name] for each in rounds) for name in rounds[0]}
    show(FIGURE, [row], console)
    append("scrape", [{"figure": FIGURE} | row], results)
    return row


def command(
    tables: Annotated[int, typer.Option(min=1, help="Number of tables.")] = 1000,
    is_compiled: IsCompiled = False,
    results: Results = RESULTS,
) -> None:
    """Measure how long a metrics scrape with many tables delays other requests."""
    run(tables, is_compiled, Console(), results)
