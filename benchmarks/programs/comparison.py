"""Compare the programs of the manual's page "Data modeling" with their usual forms on Redis.

The figure is the CPU time of the clients and all servers for one call. kvorum
has three default nodes. Redis has two replicas, syncs before it responds, and
waits for one replica after each write. The stores alternate, and a ratio is
the median of the ratios within the rounds. Background work counts only if it
runs during a measurement.

Each client is a thread with its own connections, and makes one call at a time.
All clients share the keys, the lock and the queue. Without redis-server and
redis-py, only kvorum is measured. The cache has the default ``r`` and
``durability``, so that both stores sync its writes.
"""

import os
import subprocess
import sys
from contextlib import ExitStack
from importlib.util import find_spec
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from typing import Annotated, Any

import msgspec
import typer
from rich.console import Console

from benchmarks.harness.clusters import NODES, ClusterFailed, kvorum_cluster
from benchmarks.harness.options import Build, IsCompiled, Results, Rounds, Seconds, require_some
from benchmarks.harness.other_stores import NotInstalled, redis_servers
from benchmarks.harness.results import RESULTS, ROOT, append
from benchmarks.programs.application import KVORUM, REDIS, Plan, Sample
from scripts import compiled


def _run_application(plan: Plan, source: Path, console: Console) -> list[Sample]:
    samples: list[Sample] = []
    with subprocess.Popen(
        [sys.executable, "-m", "benchmarks.programs.application", msgspec.json.encode(plan)],
        env=os.environ | {"PYTHONPATH": f"{source}:{ROOT}"},
        stdout=subprocess.PIPE,
    ) as process:
        assert process.stdout is not None
        for line in process.stdout:
            sample = msgspec.json.decode(line, type=Sample)
            if not samples or sample.program != samples[-1].program:
                console.print(f"measuring: {sample.program}", style="dim")
            samples.append(sample)
    if process.returncode:
        raise ClusterFailed("a program has failed; its error is printed above")
    return samples


def rows_of(samples: list[Sample]) -> list[dict[str, Any]]:
    """Return the medians for each program and number of clients."""
    groups: dict[tuple[str, int], dict[str, list[Sample]]] = {}
    for sample in samples:
        by_store = groups.setdefault((sample.program, sample.clients), {KVORUM: [], REDIS: []})
        by_store[sample.store].append(sample)
    rows = []
    for (program, clients), by_store in groups.items():
        ours, theirs = (
            [sample.client_us + sample.server_us for sample in by_store[store]]
            for store in (KVORUM, REDIS)
        )
        row: dict[str, Any] = {"program": program, "clients": clients, "us": median(ours)}
        row["client_us"] = median(sample.client_us for sample in by_store[KVORUM])
        if theirs:
            ratios = sorted(one / other for one, other in zip(ours, theirs, strict=True))
            row |= {"redis_us": median(theirs), "ratio": median(ratios)}
            row |= {"from": ratios[0], "to": ratios[-1]}
        rows.append(row)
    return rows


def markdown_table(rows: list[dict[str, Any]]) -> str:
    """Return a table with a line for each program, and two columns for each number of clients."""
    header = ["Program"]
    for clients in dict.fromkeys(row["clients"] for row in rows):
        header += [f"{clients} client{'s' * (clients > 1)}: CPU time", "Relative to Redis"]
    cells: dict[str, list[str]] = {}
    for row in rows:
        ratio = f"{row['ratio']:.1f}" if "ratio" in row else "not measured"
        cells.setdefault(row["program"], [row["program"]]).extend([f"{row['us']:,.0f} µs", ratio])
    lines = [header, ["---", *["---:"] * (len(header) - 1)], *cells.values()]
    return "\n".join(f"| {' | '.join(line)} |" for line in lines)


def command(
    rounds: Rounds = 5,
    seconds: Seconds = 0.5,
    clients: Annotated[int, typer.Option(min=2, help="The larger number of clients.")] = 16,
    records: Annotated[
        int, typer.Option(min=10, help="Results on the leaderboard, and waiting jobs.")
    ] = 2000,
    only: Annotated[
        list[str] | None,
        typer.Option(help="Select programs by a part of their name, such as lock. Repeatable."),
    ] = None,
    is_compiled: IsCompiled = False,
    build: Build = None,
    results: Results = RESULTS,
) -> None:
    """Compare the CPU time of the manual's programs with that of their usual forms on Redis."""
    console = Console(stderr=True)
    source = build or (compiled.folder() if is_compiled else compiled.SOURCE)
    with ExitStack() as stack:
        folder = Path(stack.enter_context(TemporaryDirectory(prefix="kvorum-bench-")))
        nodes = stack.enter_context(kvorum_cluster("lmdb", None, folder, source=source))
        port, pids = 0, {KVORUM: nodes.pids}
        try:
            if find_spec("redis") is None:
                raise NotInstalled("redis-py is not installed")
            redis = stack.enter_context(redis_servers(None, folder, NODES - 1, "always"))
            port, pids[REDIS] = redis.ports[0], redis.pids
        except NotInstalled as error:
            console.print(f"not measured: {REDIS}: {error}")
        addresses = ",".join(f"127.0.0.1:{node}" for node in nodes.ports)
        plan = Plan(addresses, port, pids, only or [""], [1, clients], records, rounds, seconds)
        rows = rows_of(_run_application(plan, source, console))
    require_some(rows, plan.programs)
    print(markdown_table(rows))
    append("programs", rows, results)
