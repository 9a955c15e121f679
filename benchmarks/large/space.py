"""Measure the disk space and the written bytes of one node, for each byte of JSON data."""

import os
import time
from itertools import islice
from pathlib import Path
from typing import Annotated, Any, Final, NamedTuple
from unittest.mock import patch

import psutil
import typer
from rich.console import Console

import kvorum
from benchmarks.harness.options import IsCompiled, Results
from benchmarks.harness.progress import reporting
from benchmarks.harness.results import RESULTS, append, show
from benchmarks.large.data_kinds import json_values
from benchmarks.large.kvorum_steps import disk_bytes
from benchmarks.large.plan import check_count
from kvorum.local.child_processes import LocalCluster
from kvorum.testing.processes import running
from scripts import compiled

FIGURE: Final = "Bytes for each byte of keys and JSON values"
VALUE_BYTES: Final = 200


class Plan(NamedTuple):
    """The size of the load, and the engines that are compared."""

    records: int = 410_000  # a little more than three flushes
    engines: tuple[str, ...] = ("lmdb", "rocksdb")
    is_compiled: bool = False
    quiet_seconds: float = 1.0  # A node is idle if it has written almost nothing for this long.


def _written_when_idle(plan: Plan, pid: int) -> int:
    """Wait for flushes and compactions, and return the bytes that a process has written."""
    process = psutil.Process(pid)
    while True:
        before = process.io_counters().write_chars
        time.sleep(plan.quiet_seconds)
        written: int = process.io_counters().write_chars
        if written - before < 10_000:
            return written


def _measure(plan: Plan, engine: str) -> dict[str, Any]:
    with running(LocalCluster, 1, engine, n=1, partitions=1024) as cluster:
        (node,) = cluster.processes.values()
        orders, size = islice(json_values(VALUE_BYTES), plan.records), 0
        before = _written_when_idle(plan, node.pid)
        with kvorum.connect(node.address, timeout_seconds=60.0) as client:
            while batch := list(islice(orders, 1000)):
                client.table("default").put_many(batch)
                size += sum(len(key) + len(value) for key, value in batch)
            check_count("the node", client.status(node.name).records, plan.records)
        written = _written_when_idle(plan, node.pid) - before
        node.stop()
        node.start()  # This moves the write-ahead log into the engine.
        cluster.wait_until_ready()
        _written_when_idle(plan, node.pid)
        return {"engine": engine, "disk": disk_bytes(node.data) / size, "written": written / size}


def run(plan: Plan, console: Console, results: Path) -> list[dict[str, Any]]:
    """Run the benchmark, print and save the results, and return them."""
    rows = []
    source = compiled.folder() if plan.is_compiled else compiled.SOURCE
    with patch.dict(os.environ, PYTHONPATH=str(source)):
        for engine in plan.engines:
            with reporting(console, f"{engine}, {plan.records:,} records"):
                rows.append(_measure(plan, engine))
    show(FIGURE, rows, console)
    append("space", [{"figure": FIGURE, "records": plan.records} | row for row in rows], results)
    return rows


def command(
    records: Annotated[int, typer.Option(min=1, help="Number of records.")] = Plan().records,
    is_compiled: IsCompiled = False,
    results: Results = RESULTS,
) -> None:
    """Compare the disk space and the written bytes of LMDB and RocksDB for JSON values."""
    run(Plan(records, is_compiled=is_compiled), Console(), results)
