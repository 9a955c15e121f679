"""Compare HTTP with the native protocol, on the same nodes and in the same run.

The load uses 64 connections with one request in flight on each. The C load generator (native) and
wrk (HTTP) alternate in each round, and medians are reported. A get reads one of the keys that the
load generator has written. A put writes 100 bytes. Native puts overwrite an existing key with its
context. HTTP puts create new keys, because wrk cannot keep contexts.
"""

import json
import os
import shutil
import socket
import statistics
import subprocess
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path
from typing import Annotated, Any, Final, NamedTuple

import psutil
import typer
from rich.console import Console
from rich.table import Table

from benchmarks.harness.clusters import Cluster, kvorum_cluster, pinned
from benchmarks.harness.load import Load, LoadFailed, Step
from benchmarks.harness.options import Check, Keys, Results, Rounds, Seconds
from benchmarks.harness.results import RESULTS, append, commit, machine
from benchmarks.requests.macro import cpu_seconds, settle

SCRIPT: Final = Path(__file__).parents[1] / "limit" / "http.lua"
CONNECTIONS: Final = 64
VALUE_BYTES: Final = 100
SIZES: Final = (3, 1)  # cluster sizes; all nodes share one core
LOADS: Final = {"get": 0, "put": 100}
IDLE_CONNECTIONS: Final = 100
GATE_RATIO_MIN: Final = 0.5
GATE_IDLE_MAX: Final = 0.01


class Plan(NamedTuple):
    seconds: float = 2.0
    rounds: int = 5
    keys: int = 100_000
    idle_seconds: float = 30.0


def wrk_is_there() -> bool:
    return shutil.which("wrk") is not None


def measure(plan: Plan, console: Console) -> list[dict[str, Any]]:
    rows: list[dict[str, Any]] = []
    cores = sorted(os.sched_getaffinity(0))
    for count in SIZES:
        with ExitStack() as stack:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kvorum-bench-")))
            cluster = stack.enter_context(
                kvorum_cluster("memory", cores[0], folder, count, "--http")
            )
            native = stack.enter_context(Load(cluster, cores[-1], plan.keys, VALUE_BYTES, 0))
            native.fill()
            rows += _compare(plan, cluster, native, cores[-1], console)
            rows.append(_idle(plan, cluster))
    return rows


def _compare(
    plan: Plan, cluster: Cluster, native: Load, core: int, console: Console
) -> list[dict[str, Any]]:
    samples: dict[tuple[str, str], list[dict[str, Any]]] = {}
    for number in range(1, plan.rounds + 1):
        for load, put_percent in LOADS.items():
            console.log(f"round {number} of {plan.rounds}: {len(cluster.pids)} nodes, {load}")
            settle(cluster.pids)
            step = Step(CONNECTIONS, 1, put_percent, 0.2, plan.seconds)
            samples.setdefault(("native", load), []).append(native.run(step))
            settle(cluster.pids)
            wrk_sample = _run_wrk(cluster, core, load, plan, number)
            samples.setdefault(("http", load), []).append(wrk_sample)
    rows = []
    for (api, load), load_samples in samples.items():
        row: dict[str, Any] = {"nodes": len(cluster.pids), "load": load, "api": api}
        row["operations"] = sum(sample["operations"] for sample in load_samples)
        for metric in ("ops_per_second", "server_cpu_us_per_op", "p50_us", "p99_us"):
            row[metric] = round(statistics.median(sample[metric] for sample in load_samples), 3)
        rows.append(row)
    by_name = {(row["api"], row["load"]): row for row in rows}
    for row in rows:
        native_row = by_name["native", row["load"]]
        row["ratio"] = round(row["ops_per_second"] / native_row["ops_per_second"], 3)
        row["cpu_ratio"] = round(
            native_row["server_cpu_us_per_op"] / row["server_cpu_us_per_op"], 3
        )
    return rows


def _run_wrk(cluster: Cluster, core: int, load: str, plan: Plan, number: int) -> dict[str, Any]:
    processes = [psutil.Process(pid) for pid in cluster.pids]
    threads = len(cluster.pids)
    connections = CONNECTIONS // threads * threads
    argument = str(plan.keys) if load == "get" else f"r{number}-{time.monotonic_ns()}"
    # wrk accepts only whole seconds.
    duration = f"{max(1, round(plan.seconds))}s"
    command = ["wrk", f"-t{threads}", f"-c{connections}", f"-d{duration}", "-s", str(SCRIPT)]
    ports = [str(port) for port in cluster.http_ports]
    before = cpu_seconds(processes)
    with pinned(core):
        process = subprocess.run(
            [*command, f"http://127.0.0.1:{ports[0]}", "--", load, argument, *ports],
            capture_output=True,
            text=True,
            check=True,
        )
    used = cpu_seconds(processes) - before
    result: dict[str, Any] = json.loads(process.stdout.strip().splitlines()[-1])
    if result["errors"] or not result["operations"]:
        raise LoadFailed(
            f"wrk reported {result['errors']} errors in {result['operations']} requests"
        )
    result["ops_per_second"] = result["operations"] / result["seconds"]
    result["server_cpu_us_per_op"] = used * 1e6 / result["operations"]
    return result


def _idle(plan: Plan, cluster: Cluster) -> dict[str, Any]:
    """Measure the additional share of a core that idle keep-alive connections use."""
    processes = [psutil.Process(pid) for pid in cluster.pids]
    request = b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n"
    settle(cluster.pids)
    alone = _share(processes, plan.idle_seconds)
    with ExitStack() as stack:
        for _ in range(IDLE_CONNECTIONS):
            connection = socket.create_connection(("127.0.0.1", cluster.http_ports[0]), timeout=5)
            stack.enter_context(connection)
            connection.sendall(request)
            assert connection.recv(4096).startswith(b"HTTP/1.1 200")
        settle(cluster.pids)
        idle = _share(processes, plan.idle_seconds)
    row: dict[str, Any] = {"nodes": len(cluster.pids), "load": "idle", "api": "http"}
    row["share_alone"] = round(alone, 5)
    row["share"] = round(max(idle - alone, 0.0), 5)
    return row


def _share(processes: list[psutil.Process], seconds: float) -> float:
    before = cpu_seconds(processes)
    time.sleep(seconds)
    return (cpu_seconds(processes) - before) / seconds


def show(rows: list[dict[str, Any]], console: Console) -> None:
    table = Table(
        title=f"HTTP compared with the native protocol, {CONNECTIONS} connections, one core"
    )
    for title in ("nodes", "load", "api"):
        table.add_column(title)
    for title in ("ops/s", "of native", "CPU µs/op", "by CPU", "p50 ms", "p99 ms"):
        table.add_column(title, justify="right")
    for row in rows:
        if row["load"] == "idle":
            continue
        table.add_row(
            str(row["nodes"]),
            row["load"],
            row["api"],
            f"{row['ops_per_second']:,.0f}",
            f"{row['ratio']:.2f}",
            f"{row['server_cpu_us_per_op']:.2f}",
            f"{row['cpu_ratio']:.2f}",
            f"{row['p50_us'] / 1000:.2f}",
            f"{row['p99_us'] / 1000:.2f}",
        )
    console.print(table)


def gate(rows: list[dict[str, Any]], console: Console) -> bool:
    """Print whether each result is within its limit, and return whether all of them are."""
    all_passed = True
    for row in rows:
        if row["load"] == "idle":
            passed = row["share"] <= GATE_IDLE_MAX
            console.print(
                f"check {row['nodes']} nodes, {IDLE_CONNECTIONS} idle connections: "
                f"{row['share']:.2%} of a core more, at most {GATE_IDLE_MAX:.0%}: "
                f"{'passed' if passed else 'FAILED'}"
            )
        elif row["api"] == "http" and row["nodes"] == SIZES[0]:
            passed = row["ratio"] >= GATE_RATIO_MIN
            console.print(
                f"check {row['nodes']} nodes, {row['load']}: {row['ratio']:.2f} of the native "
                f"throughput, at least {GATE_RATIO_MIN}: {'passed' if passed else 'FAILED'}"
            )
        else:
            continue
        all_passed = all_passed and passed
    return all_passed


def run(plan: Plan, console: Console, results: Path | None) -> bool:
    """Run the benchmark, print and save the results, and return whether the checks passed."""
    console.print(f"kvorum {commit()} on {machine()['processor']}, {machine()['python']}")
    rows = measure(plan, console)
    show(rows, console)
    if results is not None:
        append("http", rows, results)
    return gate(rows, console)


def command(
    seconds: Seconds = 2.0,
    rounds: Rounds = 5,
    keys: Keys = 100_000,
    idle_seconds: Annotated[
        float, typer.Option(help="How long to measure the cost of 100 idle connections.")
    ] = 30.0,
    check: Check = False,
    results: Results = RESULTS,
) -> None:
    """Compare HTTP with the native protocol on the same nodes. Needs wrk."""
    plan = Plan(seconds, rounds, keys, idle_seconds)
    if not run(plan, Console(), results) and check:
        raise typer.Exit(1)
