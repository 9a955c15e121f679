"""Measure the tail latency of a steady client while the cluster is slow, busy or overloaded.

Latency counts from the time at which a request was scheduled. The DynamoDB client uses one healthy
node. The durations of a refill and a join include the start of the node. A refill ends when the
node has caught up, and a join when all its partitions have moved.

The phase ``overload`` raises the rate of other clients in steps of 25%, and counts the requests
that are served within 300 ms. The capacity is the highest such count per second. The last step
offers twice the capacity, and the result is the share of the capacity that is still served.
"""

import json
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from time import monotonic, sleep
from typing import Annotated, Any, Final, NamedTuple

import typer
from rich.bar import Bar
from rich.console import Console
from rich.table import Table

import kvorum
from benchmarks.harness.clusters import NODES, ClusterFailed, local_topology
from benchmarks.harness.options import IsCompiled, Results, Seconds
from benchmarks.harness.results import RESULTS, append, show
from benchmarks.latency.clients import FAILED, VALUE
from benchmarks.latency.overload import goodput, raise_load
from kvorum.client.net.addresses import Address
from kvorum.local.child_processes import LocalCluster, NodePorts, free_ports
from kvorum.model.cluster.topology import DEFAULT_N, Topology
from kvorum.model.quorum import Durability
from kvorum.server.disk.engine_registry import default_engine
from scripts import compiled

KINDS: Final = ("ordinary", "atomic", "dynamodb")
# Faults come last, because clients and Raft avoid the node for some time afterwards.
PHASES: Final = (
    "rest", "backup", "export", "bulk", "burst", "scan", "overload", "freeze", "pauses", "kill",
    "refill", "join",
)  # fmt: skip
PHASE_SECONDS_MAX: Final = 600
BURST_PUTS: Final = 50_000
LOST: Final = "c"  # The node that fails.
NEW: Final = "d"  # The node that joins.


class Plan(NamedTuple):
    """What to measure. The phase ``rest`` always runs, because the others are compared with it."""

    kinds: tuple[str, ...] = KINDS
    phases: tuple[str, ...] = PHASES
    records: int = 150_000
    seconds: float = 10.0  # The length of each phase that does not end by itself.
    rate: int = 500
    partitions: int = 1024
    is_compiled: bool = False


@contextmanager
def client_program(*arguments: object) -> Iterator[list[Any]]:
    """Run a program of ``clients.py``. After the block, the list holds its result."""
    command = [sys.executable, str(Path(__file__).with_name("clients.py")), *map(str, arguments)]
    result: list[Any] = []
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        if not process.stdout.readline():
            raise ClusterFailed(f"the client {arguments[0]} did not start")
        yield result
        result.append(json.loads(process.communicate()[0]))


def has_joined(topology: Topology) -> bool:
    """Return whether the new node owns its share of the partitions and all moves have finished."""
    new = next((member.id for member in topology.members if member.name == NEW), 0)
    owned = [entry for entry in topology.partitions if new in entry.owners]
    share = len(topology.partitions) * DEFAULT_N // len(topology.members)
    return len(owned) >= share and not any(entry.others for entry in topology.partitions)


class Phases:
    """Each public method is a phase, and may return a remark for its row."""

    def __init__(self, cluster: LocalCluster, plan: Plan, folder: Path) -> None:
        self._cluster, self._plan, self._folder = cluster, plan, folder
        self._victim = cluster.processes[LOST]
        self._nodes = ",".join(cluster.addresses)
        self.began = 0.0  # A phase that needs preparation moves this time forward.

    def rest(self) -> None:
        sleep(self._plan.seconds)

    def backup(self) -> None:
        command = [sys.executable, "-m", "kvorum", "backup", str(self._folder / "backup")]
        subprocess.run([*command, "--nodes", self._nodes], check=True, stdout=subprocess.DEVNULL)

    def export(self) -> None:
        command = [sys.executable, "-m", "kvorum", "export", "--table", "bulk", "--nodes"]
        subprocess.run([*command, self._nodes], check=True, stdout=subprocess.DEVNULL)

    def bulk(self) -> str:
        with client_program("bulk", self._nodes, self._plan.records) as written:
            self.began = monotonic()
            self.rest()
        return f"{written[0] / (monotonic() - self.began):.0f} puts/s"

    def burst(self) -> str:
        puts = min(self._plan.records, BURST_PUTS)
        with client_program("burst", self._nodes, puts) as failed:
            self.began = monotonic()
        return f"{failed[0]} of {puts} failed"

    def scan(self) -> str:
        with client_program("scan", self._cluster.processes["a"].dynamodb) as scanned:
            self.began = monotonic()
            self.rest()
        return f"{scanned[0] / (monotonic() - self.began):.0f} items/s"

    def overload(self) -> str:
        addresses, seconds = self._cluster.addresses, self._plan.seconds
        with kvorum.connect(addresses) as client:
            (table_id,) = [table.table_id for table in client.tables() if table.name == "bulk"]

        def offer(rate: float) -> float:
            self.began = monotonic()  # The row shows the latencies during the last step.
            return goodput(addresses, table_id, rate, seconds)

        steps = raise_load(offer)
        capacity = max(step.served for step in steps)
        return f"{steps[-1].served / capacity:.0%} of {capacity:.0f}/s"

    def freeze(self) -> None:
        self._pause(self._plan.seconds / 2, self._plan.seconds / 2)

    def pauses(self) -> None:
        for _ in range(2):  # The cluster adapts in the first round, which is not counted.
            self.began = monotonic()
            while monotonic() < self.began + self._plan.seconds:
                self._pause(0.05, 0.1)

    def _pause(self, paused_seconds: float, running_seconds: float) -> None:
        self._victim.pause()
        try:
            sleep(paused_seconds)
        finally:
            self._victim.resume()
        sleep(running_seconds)

    def kill(self) -> None:
        self._victim.kill()
        self.rest()

    def refill(self) -> None:
        self._victim.kill()
        shutil.rmtree(self._victim.data)
        self._victim.start()
        self._wait_until(self._victim.listens)
        with kvorum.connect(self._cluster.addresses) as client:
            self._wait_until(lambda: not client.status(LOST).partitions_behind)

    def join(self) -> None:
        with kvorum.connect(self._cluster.addresses) as client:
            self._cluster.add_node(NEW, Address("127.0.0.1", free_ports(1)[0]))
            self._wait_until(lambda: has_joined(client.learn_topology()))

    def _wait_until(self, is_done: Callable[[], bool]) -> None:
        while not is_done():
            if monotonic() > self.began + PHASE_SECONDS_MAX:
                raise ClusterFailed(f"the phase took more than {PHASE_SECONDS_MAX} s")
            sleep(0.5)


def measure(
    cluster: LocalCluster, plan: Plan, kind: str, folder: Path, announce: Callable[[str], object]
) -> list[dict[str, Any]]:
    with kvorum.connect(cluster.addresses, timeout_seconds=60) as client:
        client.create_table("bulk", resolution="lww")
        client.table("bulk").set_many((f"key {key}", VALUE) for key in range(plan.records))
    phases, periods = Phases(cluster, plan, folder), []
    # A DynamoDB client has one address. It gets that of a healthy node, as from a load balancer.
    target = cluster.processes["a"].dynamodb if kind == "dynamodb" else ",".join(cluster.addresses)
    with client_program("steady", kind, target, plan.rate) as samples:
        sleep(plan.seconds)  # Raft elects its leaders, and the loaded records are flushed.
        for name in [name for name in PHASES if name in ("rest", *plan.phases)]:
            if name == "scan" and kind != "dynamodb":
                continue
            announce(f"{kind}: {name}")
            phases.began = monotonic()
            remark = getattr(phases, name)()
            periods.append((name, phases.began, monotonic(), remark or ""))
            if not cluster.processes[LOST].running:
                cluster.processes[LOST].start()
            cluster.wait_until_ready(whole=True)
            sleep(plan.seconds / 5)
    rows: list[dict[str, Any]] = []
    for name, began, ended, remark in periods:
        all_latencies = [latency for due, latency in samples[0] if began <= due < ended]
        served = sorted(latency * 1000 for latency in all_latencies if latency != FAILED)
        row = {"table": kind, "phase": name, "seconds": ended - began}
        row["failed"] = len(all_latencies) - len(served)
        for column, share in (("p50", 0.5), ("p99", 0.99), ("p99.9", 0.999)):
            row[f"{column}_ms"] = served[int(len(served) * share)]
        row["max_ms"] = served[-1]
        for column in ("p99", "p99.9"):
            row[f"{column}_ratio"] = row[f"{column}_ms"] / (rows or [row])[0][f"{column}_ms"]
        rows.append(row | {"remark": remark})
    return rows


def _chart(rows: list[dict[str, Any]]) -> Table:
    chart = Table("phase", "p99.9 in ms", "", box=None)
    longest = max(row["p99.9_ms"] for row in rows)
    for row in rows:
        value = row["p99.9_ms"]
        chart.add_row(row["phase"], Bar(longest, 0, value, width=50), f"{value:.0f}")
    return chart


def run(plan: Plan, console: Console, results: Path) -> list[dict[str, Any]]:
    """Measure each kind of table on its own cluster. Print, save and return the results."""
    if plan.is_compiled:
        os.environ["PYTHONPATH"] = str(compiled.folder())  # for the nodes and the clients
    all_rows = []
    for kind in plan.kinds:
        topology = local_topology(plan.partitions, Durability.QUORUM)
        taken = {member.port for member in topology.members}
        ports = [NodePorts(dynamodb=port) for port in free_ports(2 * NODES) if port not in taken]
        with (
            tempfile.TemporaryDirectory(prefix="kvorum-bench-") as folder,
            LocalCluster(topology, Path(folder), default_engine(), ports=ports[:NODES]) as cluster,
        ):
            cluster.start()
            cluster.wait_until_ready()
            rows = measure(cluster, plan, kind, Path(folder), console.print)
        show(f"Latency at {plan.rate} requests per second, and its ratio to rest", rows, console)
        console.print(_chart(rows))
        all_rows += rows
    append("latency", all_rows, results)
    return all_rows


def command(
    only: Annotated[
        list[str] | None,
        typer.Option(help="Select a kind of table or a phase, such as atomic or join. Repeatable."),
    ] = None,
    records: Annotated[int, typer.Option(min=1, help="Records in the cluster.")] = 150_000,
    seconds: Seconds = 10.0,
    is_compiled: IsCompiled = False,
    results: Results = RESULTS,
) -> None:
    """Measure tail latency while a node is slow, or the cluster is busy or overloaded."""
    known = (*KINDS, *PHASES)
    if not set(only or ()) <= set(known):
        raise typer.BadParameter(f"choose among {', '.join(known)}", param_hint="--only")
    kinds, phases = (
        tuple(name for name in names if name in (only or ())) or names for names in (KINDS, PHASES)
    )
    plan = Plan(kinds, phases, records, seconds, is_compiled=is_compiled)
    run(plan, Console(), results)
