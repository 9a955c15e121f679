"""Measure the delay of expiry events, and the memory of a node that has millions of expiring keys.

One LMDB node stores an atomic table. Most of its keys expire during the next day. The others expire
at a steady rate while a consumer reads the change feed, and the node is killed halfway through.
"""

import os
import signal
import tempfile
import time
from pathlib import Path
from random import Random
from typing import Annotated, Any, Final, NamedTuple

import typer
from rich.console import Console

import kvorum
from benchmarks.harness.clusters import kvorum_cluster
from benchmarks.harness.options import IsCompiled, Results
from benchmarks.harness.private_memory import PeakMemory
from benchmarks.harness.results import RESULTS, append, show
from scripts import compiled

FIGURE: Final = "Expiry events and memory with many expiring keys"
VALUE: Final = bytes(100)
BATCH: Final = 1_000
STEPS: Final = 4  # Memory is reported for this many parts of the load.
GROUPS_PER_SECOND: Final = 10  # The keys of a group expire together.
TIMEOUT_SECONDS: Final = 120.0


class Plan(NamedTuple):
    keys: int = 2_000_000
    per_second: int = 1_000  # The rate of expiries while the delay is measured.
    seconds: int = 20  # The duration of the measurement before the crash, and again after it.
    is_compiled: bool = False


def measure(plan: Plan, folder: Path) -> list[dict[str, Any]]:
    """Return a row for each part of the load, and for the events before and after the crash."""
    source = compiled.folder() if plan.is_compiled else compiled.SOURCE
    rows: list[dict[str, Any]] = []
    random = Random(1)
    with (
        kvorum_cluster("lmdb", None, folder, 1, source=source) as cluster,
        kvorum.connect(f"127.0.0.1:{cluster.ports[0]}", timeout_seconds=TIMEOUT_SECONDS) as client,
    ):
        client.create_table("leases", resolution="atomic")
        table = client.table("leases")
        for step in range(STEPS):
            keys = range(plan.keys * step // STEPS, plan.keys * (step + 1) // STEPS)
            with PeakMemory(lambda: cluster.pids) as memory:
                for first in range(0, len(keys), BATCH):
                    values = {f"key {key}": VALUE for key in keys[first : first + BATCH]}
                    table.put_many(values, ttl_seconds=random.randrange(7_200, 86_400))
            rows.append(_row(f"load to {keys.stop:,} keys", memory, []))
        feed = table.changes(timeout_seconds=TIMEOUT_SECONDS)
        awaited = _write_short_lived(plan, table)
        with PeakMemory(lambda: cluster.pids) as memory:
            delays = _delays(feed, awaited, len(awaited) // 2, 0.0)
        rows.append(_row("before the crash", memory, delays))
        os.kill(cluster.pids[0], signal.SIGKILL)
        os.waitid(os.P_PID, cluster.pids[0], os.WEXITED | os.WNOWAIT)
        with kvorum_cluster("lmdb", None, folder, 1, source=source, restart=cluster) as restarted:
            with PeakMemory(lambda: restarted.pids) as memory:
                delays = _delays(feed, awaited, 0, time.time())
            rows.append(_row("after the crash", memory, delays))
    return rows


def _write_short_lived(plan: Plan, table: kvorum.Table[bytes]) -> dict[str, float]:
    """Write the keys that expire during the measurement. Return their earliest expiry times."""
    expiries: dict[str, float] = {}
    begin = time.time() + 2 * plan.seconds
    for group in range(2 * plan.seconds * GROUPS_PER_SECOND):
        keys = [f"short {group} {key}" for key in range(plan.per_second // GROUPS_PER_SECOND)]
        now = time.time()
        ttl_seconds = max(begin + group / GROUPS_PER_SECOND - now, 1)
        table.put_many(dict.fromkeys(keys, VALUE), ttl_seconds=ttl_seconds)
        expiries |= dict.fromkeys(keys, now + ttl_seconds)
    return expiries


def _delays(
    feed: kvorum.ChangeFeed[bytes], awaited: dict[str, float], left: int, serving_since: float
) -> list[float]:
    """Read until only ``left`` keys are awaited, and return how late each event was."""
    delays: list[float] = []
    for change in feed:
        if change.expired and (expiry := awaited.pop(change.key.decode(), None)) is not None:
            delays.append(time.time() - max(expiry, serving_since))
            if len(awaited) == left:
                return sorted(delays)
    raise TimeoutError(f"{len(awaited) - left} expiry events did not arrive")


def _row(phase: str, memory: PeakMemory, delays: list[float]) -> dict[str, Any]:
    return {
        "figure": FIGURE,
        "phase": phase,
        "peak private MB": memory.bytes / 1e6,
        "events": len(delays),
        "median delay s": delays[len(delays) // 2] if delays else None,
        "longest delay s": delays[-1] if delays else None,
    }


def run(plan: Plan, console: Console, results: Path) -> list[dict[str, Any]]:
    """Run the benchmark, print and save the results, and return them."""
    with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as folder:
        rows = measure(plan, Path(folder))
    show(FIGURE, rows, console)
    append("expiry", rows, results)
    return rows


def command(
    keys: Annotated[int, typer.Option(min=1, help="Expiring keys on the node.")] = 2_000_000,
    per_second: Annotated[int, typer.Option(min=10, help="Expiries in each second.")] = 1_000,
    is_compiled: IsCompiled = False,
    results: Results = RESULTS,
) -> None:
    """Measure memory and the delay of expiry events with many expiring keys, and after a crash."""
    run(Plan(keys, per_second, is_compiled=is_compiled), Console(), results)
