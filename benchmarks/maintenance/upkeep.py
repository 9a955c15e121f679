"""Measure client latency during maintenance, and the time that a join takes.

While clients read and write, the cluster is backed up, one node loses its disk and is refilled by
the others, and a new node joins.

The nodes and the clients all run on one machine and compete for its cores. Report the number of
cores with the results, and compare the latencies during maintenance with those before it.
"""

import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from random import Random
from threading import Event, Thread
from typing import Annotated, Any, Final, NamedTuple

import typer
from rich.console import Console

import kvorum
from benchmarks.harness.clusters import NODES, ClusterFailed, local_topology
from benchmarks.harness.options import IsCompiled, Results
from benchmarks.harness.results import RESULTS, append, show
from kvorum.cli.node.child_processes import LocalCluster, free_ports
from kvorum.client.net.addresses import Address
from kvorum.model.cluster.topology import DEFAULT_N, Topology
from scripts import compiled

JOIN: Final = "A join under client load"
CLIENTS: Final = "Client latency during maintenance"
NEW: Final = "d"
LOST: Final = "c"  # the node that loses its disk
BATCH_SIZE: Final = 500  # rows per write to the import process
POLL_SECONDS: Final = 0.5


class Plan(NamedTuple):
    """The amount of data and the client load."""

    records: int = 1_000_000  # records that the new node receives
    value_bytes: int = 1024
    load_seconds: float = 300.0  # time limit for loading the records
    quiet_seconds: float = 20.0  # duration of the baseline measurement
    join_seconds: float = 300.0  # time limit for the join
    clients: int = 2
    pause_seconds: float = 0.005  # between two operations of a client
    engine: str = "lmdb"
    partitions: int = 1024
    is_compiled: bool = False


class ClientThread(Thread):
    """A client that sends random gets and puts, and records the latency of each."""

    def __init__(self, addresses: list[str], keys: int, plan: Plan, seed: int) -> None:
        super().__init__(daemon=True)
        self._addresses = addresses
        self._keys = keys
        self._plan = plan
        self._random = Random(seed)
        self.over = Event()
        self.seconds: list[float] = []
        self.failures = 0

    def run(self) -> None:
        value = os.urandom(self._plan.value_bytes)
        with kvorum.connect(self._addresses, timeout_seconds=30.0) as client:
            table = client.table("default")
            while not self.over.wait(self._plan.pause_seconds):
                key = f"key {self._random.randrange(self._keys)}"
                began = time.perf_counter()
                try:
                    if self._random.random() < 0.5:
                        table.get(key)
                    else:
                        table.put(key, value)
                except kvorum.KvorumError:
                    self.failures += 1
                self.seconds.append(time.perf_counter() - began)


def fill(addresses: list[str], plan: Plan) -> int:
    """Import records until the target or the time limit is reached, and return their number."""
    value = os.urandom(plan.value_bytes // 2).hex()
    # The new node receives only its share of the replicas, so the total must be larger.
    wanted = plan.records * (NODES + 1) // DEFAULT_N
    end = time.monotonic() + plan.load_seconds
    done = 0
    with subprocess.Popen(
        [
            sys.executable,
            "-m",
            "kvorum",
            "import",
            "-",
            "--format=csv",
            "--nodes",
            ",".join(addresses),
        ],
        stdin=subprocess.PIPE,
        stdout=subprocess.DEVNULL,
        text=True,
    ) as process:
        assert process.stdin is not None
        process.stdin.write("key,value\n")
        while done < wanted and time.monotonic() < end:
            keys = range(done, min(done + BATCH_SIZE, wanted))
            process.stdin.writelines(f"key {key},{value}\n" for key in keys)
            done = keys.stop
    if process.returncode:
        raise ClusterFailed("the records could not be imported")
    return done


def latencies(threads: list[ClientThread], when: str) -> dict[str, Any]:
    """Return and reset the clients' statistics since the previous call."""
    seconds: list[float] = []
    failures = 0
    for thread in threads:
        samples, thread.seconds = thread.seconds, []
        seconds += samples
        failures += thread.failures
        thread.failures = 0
    seconds.sort()
    return {
        "figure": CLIENTS,
        "when": when,
        "operations": len(seconds),
        "failures": failures,
        "p50_ms": round(seconds[len(seconds) // 2] * 1000, 1),
        "p99_ms": round(seconds[len(seconds) * 99 // 100] * 1000, 1),
    }


def has_joined(topology: Topology) -> bool:
    """Return whether the new node owns its share of the partitions and all moves have finished."""
    new = next((member.id for member in topology.members if member.name == NEW), 0)
    owned = [entry for entry in topology.partitions if new in entry.owners]
    share = len(topology.partitions) * DEFAULT_N // len(topology.members)
    return len(owned) >= share and not any(entry.others for entry in topology.partitions)


def back_up(cluster: LocalCluster, folder: Path) -> None:
    """Back up all tables into ``folder``."""
    command = [sys.executable, "-m", "kvorum", "backup", str(folder), "--nodes"]
    subprocess.run([*command, ",".join(cluster.addresses)], check=True, stdout=subprocess.DEVNULL)


def replace_disk(cluster: LocalCluster) -> None:
    """Delete one node's data directory, and wait until the node has caught up."""
    node = cluster.processes[LOST]
    node.kill()
    shutil.rmtree(node.data)
    node.start()
    cluster.wait_until_ready(whole=True)


def measure(cluster: LocalCluster, plan: Plan, folder: Path) -> list[dict[str, Any]]:
    """Fill the cluster, and run the three maintenance operations under client load."""
    addresses = cluster.addresses
    records = fill(addresses, plan)
    with kvorum.connect(addresses, timeout_seconds=60.0) as client:
        cluster.wait_until_ready(whole=True)
        threads = [ClientThread(addresses, records, plan, seed) for seed in range(plan.clients)]
        for thread in threads:
            thread.start()
        time.sleep(plan.quiet_seconds)
        latency_rows = [latencies(threads, "before")]
        back_up(cluster, folder / "backup")
        latency_rows.append(latencies(threads, "backup"))
        replace_disk(cluster)
        latency_rows.append(latencies(threads, "disk replacement"))
        cluster.add_node(NEW, Address("127.0.0.1", free_ports(1)[0]))
        began = time.monotonic()
        while not (done := has_joined(client.learn_topology())):
            if time.monotonic() > began + plan.join_seconds:
                break
            time.sleep(POLL_SECONDS)
        seconds = time.monotonic() - began
        latency_rows.append(latencies(threads, "join"))
        for thread in threads:
            thread.over.set()
        for thread in threads:
            thread.join()
        received = client.status(NEW).records
    joined = {
        "figure": JOIN,
        "build": "compiled" if plan.is_compiled else "pure",
        "value_bytes": plan.value_bytes,
        "records": records,
        "taken": received,
        "joined": done,
        "seconds": round(seconds, 1),
        "records_s": round(received / seconds),
    }
    return [joined, *latency_rows]


def run(plan: Plan, console: Console, results: Path) -> list[dict[str, Any]]:
    """Run the benchmark, print and save the results, and return them."""
    if plan.is_compiled:
        os.environ["PYTHONPATH"] = str(compiled.folder())  # for the nodes and the import
    with (
        tempfile.TemporaryDirectory(prefix="kvorum-bench-") as folder,
        LocalCluster(local_topology(plan.partitions), Path(folder), plan.engine) as cluster,
    ):
        cluster.start()
        cluster.wait_until_ready()
        rows = measure(cluster, plan, Path(folder))
    show(JOIN, rows[:1], console)
    show(CLIENTS, rows[1:], console)
    append("upkeep", rows, results)
    return rows


def command(
    records: Annotated[
        int, typer.Option(min=1000, help="Records for the new node, if --load-seconds allows.")
    ] = Plan().records,
    load_seconds: Annotated[float, typer.Option(help="Time limit for loading records.")] = 300.0,
    join_seconds: Annotated[float, typer.Option(help="Time limit for the join.")] = 300.0,
    is_compiled: IsCompiled = False,
    results: Results = RESULTS,
) -> None:
    """Measure client latency during a backup, a disk replacement and a join."""
    plan = Plan(
        records, load_seconds=load_seconds, join_seconds=join_seconds, is_compiled=is_compiled
    )
    run(plan, Console(), results)
