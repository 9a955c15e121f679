"""Compare kvorum's DynamoDB API with dynalite, an emulator that runs in one Node.js process.

All servers keep their data in memory. In each round, wrk loads one server after the other. The
servers and wrk share all cores.
"""

import json
import shutil
import statistics
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, Final, NamedTuple

from rich.console import Console

from benchmarks.harness.clusters import Cluster, ClusterFailed, kvorum_cluster
from benchmarks.harness.cpu_time import cpu_seconds, settle
from benchmarks.harness.load import LoadFailed
from benchmarks.harness.other_stores import NotInstalled, started, wait_until
from benchmarks.harness.results import append, show
from benchmarks.requests.dynamodb_client import connect, request, send
from kvorum.local.child_processes import free_ports
from scripts import compiled

SCRIPT: Final = Path(__file__).parents[1] / "load_generators" / "dynamodb.lua"
EMULATOR: Final = "dynalite"
FIGURE: Final = "The DynamoDB API compared with dynalite"
NODES: Final = {1: "kvorum, 1 node", 3: "kvorum, 3 nodes"}
OPERATIONS: Final = ("GetItem", "PutItem")
METRICS: Final = ("a second", "CPU µs")
TABLE: Final = {
    "TableName": "bench",
    "BillingMode": "PAY_PER_REQUEST",
    "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
    "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
}


class Plan(NamedTuple):
    """The parameters of the benchmark."""

    seconds: int = 2
    rounds: int = 5
    keys: int = 10_000
    connections: int = 63
    is_compiled: bool = False


def run(plan: Plan, console: Console, results: Path) -> list[dict[str, Any]]:
    """Run the benchmark, print and save the results, and return them."""
    samples: dict[tuple[str, str], list[dict[str, Any]]] = {}
    source = compiled.folder() if plan.is_compiled else compiled.SOURCE
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kvorum-bench-")))
        targets: dict[str, Cluster] = {}
        for count, name in NODES.items():
            cluster_folder = folder / str(count)
            cluster_folder.mkdir()
            targets[name] = stack.enter_context(
                kvorum_cluster("memory", None, cluster_folder, count, "--dynamodb", source)
            )
        try:
            targets[EMULATOR] = stack.enter_context(emulator(folder))
        except NotInstalled as error:
            console.print(f"not measured: {EMULATOR}: {error}")
        for cluster in targets.values():
            wait_until(partial(create_table, cluster.http_ports[0]), "the table")
        for number in range(1, plan.rounds + 1):
            for operation in OPERATIONS:
                console.log(f"round {number} of {plan.rounds}: {operation}")
                for name, cluster in targets.items():
                    sample = _load(plan, cluster, operation)
                    samples.setdefault((name, operation), []).append(sample)
    rows = [_row(samples, *measured) for measured in sorted(samples)]
    show(FIGURE, rows, console)
    append("dynamodb", rows, results)
    return rows


def _row(
    samples: dict[tuple[str, str], list[dict[str, Any]]], name: str, operation: str
) -> dict[str, Any]:
    """Return the medians, and the median ratios to the emulator's result in the same round."""
    row: dict[str, Any] = {"figure": FIGURE, "store": name, "operation": operation}
    own_samples = samples[name, operation]
    emulator_samples = samples.get((EMULATOR, operation), ())
    for metric in METRICS:
        row[metric] = statistics.median(sample[metric] for sample in own_samples)
        ratios = [
            sample[metric] / other[metric]
            for sample, other in zip(own_samples, emulator_samples, strict=False)
        ]
        row[f"{metric}, ratio"] = statistics.median(ratios) if ratios else "not measured"
    return row


@contextmanager
def emulator(folder: Path) -> Iterator[Cluster]:
    program = shutil.which(EMULATOR)
    if program is None:
        raise NotInstalled(f"{EMULATOR} is not on the PATH (npm install {EMULATOR})")
    (port,) = free_ports(1)
    command = [program, "--host", "127.0.0.1", "--port", port, "--createTableMs", 0]
    with started(None, [command], folder) as pids:
        yield Cluster([], pids, (port,))


def create_table(port: int) -> bool:
    """Create the benchmark's table. Return True if it exists now, or False after a server error."""
    status, body = _request(port, "CreateTable", TABLE)
    if status >= 500:
        return False
    if status >= 400 and b"ResourceInUse" not in body:
        raise ClusterFailed(body.decode())
    return True


def call_operation(port: int, operation: str, document: dict[str, Any]) -> dict[str, Any]:
    """Call a DynamoDB operation and return its response. Raise ``ClusterFailed`` on an error."""
    status, body = _request(port, operation, document)
    if status != 200:
        raise ClusterFailed(body.decode())
    response: dict[str, Any] = json.loads(body)
    return response


def _request(port: int, operation: str, document: dict[str, Any]) -> tuple[int, bytes]:
    with connect(port) as connection:
        return send(connection, request(operation, **document))


def _load(plan: Plan, cluster: Cluster, operation: str) -> dict[str, Any]:
    settle(cluster.pids)
    before = cpu_seconds(cluster.pids)
    ports = [str(port) for port in cluster.http_ports]
    process = subprocess.run(
        [
            "wrk",
            "-t3",
            f"-c{plan.connections}",
            f"-d{plan.seconds}s",
            "-s",
            SCRIPT,
            f"http://127.0.0.1:{ports[0]}",
            "--",
            operation,
            str(plan.keys),
            *ports,
        ],
        capture_output=True,
        text=True,
        check=True,
    )
    used = cpu_seconds(cluster.pids) - before
    result = json.loads(process.stdout.strip().splitlines()[-1])
    if result["errors"] or not result["operations"]:
        raise LoadFailed(
            f"wrk reported {result['errors']} errors in {result['operations']} requests"
        )
    return {
        "a second": result["operations"] / result["seconds"],
        "CPU µs": used * 1e6 / result["operations"],
    }
