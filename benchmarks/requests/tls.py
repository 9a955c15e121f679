"""Measure the overhead of TLS on the nodes' CPU time per request.

Clusters with and without TLS run at the same time on one core, and are loaded one after the other
in each round. The load comes from kvorum's Python client, because the C load generator does not
support TLS. Only the nodes' CPU time is counted.
"""

import asyncio
import os
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import AsyncExitStack, ExitStack, contextmanager
from itertools import cycle
from pathlib import Path
from typing import Annotated, Any, Final, NamedTuple

import psutil
import typer
from rich.console import Console

from benchmarks.harness.clusters import local_topology, pinned
from benchmarks.harness.options import Results, Rounds, Seconds
from benchmarks.harness.results import RESULTS, ROOT, append, show
from benchmarks.requests.macro import cpu_seconds, settle
from kvorum.cli.cluster.certificates import make_file
from kvorum.client.async_client import AsyncClient
from kvorum.client.net.credentials import format_connection_url, read_ca
from kvorum.client.sync_client import Client
from kvorum.local.child_processes import LocalCluster

KEYS: Final = 1000
VALUE: Final = b"v" * 100
FIGURE: Final = "Node CPU time per request, with and without TLS"
PLAIN: Final = "plain"
BETWEEN: Final = "TLS between nodes"
EVERYWHERE: Final = "TLS, clients too"
LOADS: Final = ("put", "get")


class Plan(NamedTuple):
    """The parameters of the benchmark."""

    rounds: int = 9
    seconds: float = 2.0
    connections: int = 64
    before: str = ""  # an optional commit whose nodes are also measured, without TLS


class Target(NamedTuple):
    """A cluster with its clients."""

    processes: list[psutil.Process]
    clients: list[AsyncClient]


@contextmanager
def _source(commit: str, folder: Path) -> Iterator[None]:
    """Make nodes that start in this block run the source code of ``commit``."""
    folder.mkdir()
    archive = subprocess.run(
        ["git", "archive", commit, "src"], cwd=ROOT, stdout=subprocess.PIPE, check=True
    )
    subprocess.run(["tar", "x"], cwd=folder, input=archive.stdout, check=True)
    os.environ["PYTHONPATH"] = str(folder / "src")
    try:
        yield
    finally:
        del os.environ["PYTHONPATH"]


def _cluster(kind: str, folder: Path) -> LocalCluster:
    """Return a cluster of the given kind, without starting it."""
    folder.mkdir()
    secure = ""
    if kind in (BETWEEN, EVERYWHERE):
        secure = str(folder / "cluster.pem")
        make_file(secure)
    options = ["--allow-insecure-network"] if kind == BETWEEN else []
    return LocalCluster(local_topology(64), folder, "memory", options, secure=secure)


def _logins(kind: str, cluster: LocalCluster) -> list[str]:
    """Return the address of each node, or a connection URL if clients must authenticate."""
    if kind != EVERYWHERE:
        return cluster.addresses
    with Client(cluster.addresses, secure=cluster.secure) as client:
        changed = client.change_user("bench", "add", rights={"def*": "write"})
    ca = b"".join(read_ca(cluster.secure))
    return [
        format_connection_url(address, ca, "bench.1", changed.key) for address in cluster.addresses
    ]


async def _measure(plan: Plan, clusters: dict[str, LocalCluster], console: Console) -> list[Any]:
    async with AsyncExitStack() as stack:
        targets: dict[str, Target] = {}
        for kind, cluster in clusters.items():
            clients = [
                AsyncClient(address, only_given=True)
                for _, address in zip(range(plan.connections), cycle(_logins(kind, cluster)))
            ]
            for client in clients:
                await stack.enter_async_context(client)
            pids = [psutil.Process(node.pid) for node in cluster.processes.values()]
            targets[kind] = Target(pids, clients)
            await _load(targets[kind], "put", plan.seconds)
        costs: dict[tuple[str, str], list[float]] = {}
        for number in range(1, plan.rounds + 1):
            console.log(f"round {number} of {plan.rounds}")
            for load in LOADS:
                order = list(targets) if number % 2 else list(targets)[::-1]
                for kind in order:
                    cost = await _load(targets[kind], load, plan.seconds)
                    costs.setdefault((load, kind), []).append(cost)
        return _rows(costs, list(targets))


async def _load(target: Target, load: str, seconds: float) -> float:
    """Run a load, and return the nodes' CPU time per request in microseconds."""
    end = time.monotonic() + seconds
    count = 0

    async def work(client: AsyncClient, key: int) -> None:
        nonlocal count
        table = client.table("default")
        while time.monotonic() < end:
            if load == "put":
                await table.set(f"key{key % KEYS}", VALUE)
            else:
                await table.get(f"key{key % KEYS}")
            key += 7
            count += 1

    before = cpu_seconds(target.processes)
    await asyncio.gather(*(work(client, key) for key, client in enumerate(target.clients)))
    used = cpu_seconds(target.processes) - before
    await asyncio.to_thread(settle, [process.pid for process in target.processes])
    return used / count * 1_000_000


def _rows(costs: dict[tuple[str, str], list[float]], kinds: list[str]) -> list[dict[str, Any]]:
    """Return the median costs, and the median and range of the per-round ratios."""
    rows = []
    for load in LOADS:
        for kind in kinds:
            samples, plain = costs[load, kind], costs[load, PLAIN]
            ratios = [cost / plain_cost for cost, plain_cost in zip(samples, plain, strict=True)]
            rows.append(
                {
                    "figure": FIGURE,
                    "load": load,
                    "nodes": kind,
                    "rounds": len(samples),
                    "cpu_us": statistics.median(samples),
                    "ratio": statistics.median(ratios),
                    "lowest": min(ratios),
                    "highest": max(ratios),
                }
            )
    return rows


def run(plan: Plan, console: Console, results: Path) -> list[dict[str, Any]]:
    """Run the benchmark, print and save the results, and return them."""
    cores = sorted(os.sched_getaffinity(0))
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kvorum-bench-")))
        clusters: dict[str, LocalCluster] = {}
        for kind in (PLAIN, BETWEEN, EVERYWHERE, *([plan.before] if plan.before else [])):
            with ExitStack() as started:
                if kind == plan.before:
                    started.enter_context(_source(kind, folder / "source"))
                started.enter_context(pinned(cores[0]))
                cluster = stack.enter_context(_cluster(kind, folder / f"cluster{len(clusters)}"))
                cluster.start()
                cluster.wait_until_ready(whole=True)
            clusters[kind] = cluster
        with pinned(cores[-1]):
            rows = asyncio.run(_measure(plan, clusters, console))
    show(FIGURE, rows, console)
    append("secure", rows, results)
    return rows


def command(
    seconds: Seconds = 2.0,
    rounds: Rounds = 9,
    connections: Annotated[int, typer.Option(min=1, help="Number of client connections.")] = 64,
    before: Annotated[
        str, typer.Option(help="Also measure the nodes of this commit, without TLS.")
    ] = "",
    results: Results = RESULTS,
) -> None:
    """Measure the CPU overhead of TLS between nodes and with clients."""
    run(Plan(rounds, seconds, connections, before), Console(), results)
