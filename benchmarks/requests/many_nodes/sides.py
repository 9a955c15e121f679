"""The two sides of the comparison: their clusters, tables and load generators."""

import json
import os
import subprocess
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final, NamedTuple

import kvorum
from benchmarks.harness.atomic_table import first_owners
from benchmarks.harness.clusters import NODES, Cluster
from benchmarks.harness.load import TABLE_DURABILITY, Load, LoadFailed, Step
from benchmarks.requests.dynamodb_client import Servers
from benchmarks.requests.dynamodb_throughput import SCRIPT, TABLE
from benchmarks.requests.macro import settle
from kvorum.local.child_processes import LocalCluster, NodePorts, free_ports
from kvorum.model.cluster.topology import DEFAULT_PARTITIONS, ENTROPY_BYTES, Member, make_topology

IN_FLIGHT: Final = 32  # For each node.
DEPTH: Final = 4  # The requests in flight on each native connection.
CONNECTIONS: Final = NODES * IN_FLIGHT // DEPTH  # Of each load generator.
KEYS: Final = 2000  # Of each load generator.
VALUE_BYTES: Final = 200
WARM_SECONDS: Final = 1
# The table type and the percentage of puts of each native load. Puts come first, to fill the table.
NATIVE_LOADS: Final = {"put": ("lww", 100), "get": ("lww", 0), "atomic put": ("atomic", 100)}
LOADS: Final = (*NATIVE_LOADS, "PutItem")


class Plan(NamedTuple):
    """The parameters of the benchmark."""

    groups: int = 8  # The number of clusters of three. It must divide ``CONNECTIONS / NODES``.
    seconds: int = 3
    rounds: int = 3
    loads: tuple[str, ...] = LOADS
    partitions: int = DEFAULT_PARTITIONS


@contextmanager
def _running(nodes: int, partitions: int, folder: Path) -> Iterator[LocalCluster]:
    ports = free_ports(2 * nodes)
    members = tuple(
        Member(1 + index, f"n{index}", "127.0.0.1", ports[index], f"m{index * NODES // nodes}")
        for index in range(nodes)
    )
    topology = make_topology(members, NODES, partitions, os.urandom(ENTROPY_BYTES))
    apis = [NodePorts(dynamodb=port) for port in ports[nodes:]]
    folder.mkdir()
    with LocalCluster(topology, folder, "lmdb", ports=apis) as cluster:
        cluster.start()
        cluster.wait_until_ready(whole=True)
        yield cluster


def ports_of(clusters: list[LocalCluster]) -> Cluster:
    nodes = [node for cluster in clusters for node in cluster.processes.values()]
    return Cluster(
        [node.member.port for node in nodes],
        [node.pid for node in nodes],
        tuple(node.ports.dynamodb for node in nodes),
    )


class Side:
    """Some clusters, with one native load generator of each table type for every three nodes."""

    def __init__(self, stack: ExitStack, plan: Plan, count: int, folder: Path) -> None:
        """Divide the nodes and the partitions among ``count`` clusters."""
        self._plan = plan
        self.tables: list[bytes] = []  # The ids of the tables of ``generators["lww"]``.
        self.generators: dict[str, list[Load]] = {"lww": [], "atomic": []}
        nodes, partitions = NODES * plan.groups // count, plan.partitions // count
        self.clusters = clusters = [
            stack.enter_context(_running(nodes, partitions, folder / f"{count}-{number}"))
            for number in range(count)
        ]
        self._all = ports_of(clusters)
        for cluster in clusters:
            Servers(ports_of([cluster])).call("CreateTable", **TABLE)
            with kvorum.connect(cluster.addresses, timeout_seconds=60) as client:
                # Every partition elects a leader, because a refused request ends the benchmark.
                client.create_table("elections", resolution="atomic")
                client.table("elections").put_many({str(key): b"" for key in range(8 * partitions)})
                for resolution, generators in self.generators.items():
                    for number in range(nodes // NODES):
                        table = client.create_table(f"{resolution}{number}", resolution=resolution)
                        generators.append(stack.enter_context(_load(cluster, table.table_id)))
                        if resolution == "lww":
                            self.tables.append(table.table_id)

    def measure(self, load: str, seconds: int) -> tuple[float, float]:
        """Return the nodes' CPU time for each request in microseconds, and the request rate."""
        settle(self._all.pids)
        servers = Servers(self._all)
        before = servers.cpu_us()
        requests = self._run_wrk(seconds) if load == "PutItem" else self._run_native(load, seconds)
        return (servers.cpu_us() - before) / requests, requests / seconds

    def _run_native(self, load: str, seconds: int) -> int:
        resolution, put_percent = NATIVE_LOADS[load]
        step = Step(CONNECTIONS, DEPTH, put_percent, 0, seconds)
        return run_together(self.generators[resolution], step)

    def _run_wrk(self, seconds: int) -> int:
        ports, plan = [str(port) for port in self._all.http_ports], self._plan
        options = [f"-t{len(ports)}", f"-c{IN_FLIGHT * len(ports)}", f"-d{seconds}s"]
        options += ["--timeout", "30s", "-s", str(SCRIPT), f"http://127.0.0.1:{ports[0]}"]
        command = ["wrk", *options, "--", "PutItem", str(KEYS * plan.groups), *ports]
        output = subprocess.run(command, capture_output=True, text=True, check=True).stdout
        result = json.loads(output.strip().splitlines()[-1])
        if result["errors"] or not result["operations"]:
            raise LoadFailed(f"wrk had {result['errors']} errors in {result['operations']} calls")
        return int(result["operations"])


def _load(cluster: LocalCluster, table: bytes) -> Load:
    # A connection uses only those keys of its slice whose first owner is its node.
    keys = KEYS * len(cluster.processes)
    owners = first_owners(cluster.topology, table, keys)
    return Load(ports_of([cluster]), None, keys, VALUE_BYTES, TABLE_DURABILITY, table, owners)


def run_together(generators: list[Load], step: Step) -> int:
    """Run a step in all generators at once, and return the number of requests."""
    with ThreadPoolExecutor(len(generators)) as threads:
        results = threads.map(lambda one: one.run(step), generators)
        return sum(int(result["operations"]) for result in results)
