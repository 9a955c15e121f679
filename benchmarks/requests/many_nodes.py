"""Compare one cluster of many nodes with independent clusters of three, under the same load.

Both sides have the same number of LMDB nodes, partitions, keys and requests in flight (32 for each
node), and share all cores with the load generators. The large cluster has three zones, like three
machines with several nodes each. The ratio of the nodes' CPU time for each request is the price of
being one cluster. Native requests go to the key's first owner, as kvorum's client sends them, and
PutItem goes to any node.

Nodes that share a core wait for it, and then find several requests at once. Batches are therefore
larger than with a core for each node, on both sides. The benchmark needs gcc and wrk.
"""

import json
import os
import statistics
import subprocess
import tempfile
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Annotated, Any, Final, NamedTuple

import typer
from rich.console import Console

import kvorum
from benchmarks.harness.atomic_table import first_owners
from benchmarks.harness.clusters import NODES, Cluster
from benchmarks.harness.installations import running_build
from benchmarks.harness.load import TABLE_DURABILITY, Load, LoadFailed, Step
from benchmarks.harness.options import Build, IsCompiled, Results, Rounds, require_some
from benchmarks.harness.results import RESULTS, append, show
from benchmarks.requests.dynamodb_client import Servers
from benchmarks.requests.dynamodb_throughput import SCRIPT, TABLE
from benchmarks.requests.macro import settle
from kvorum.local.child_processes import LocalCluster, NodePorts, free_ports
from kvorum.model.cluster.topology import DEFAULT_PARTITIONS, ENTROPY_BYTES, Member, make_topology

FIGURE: Final = "One cluster, relative to independent clusters of three nodes"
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


def _ports_of(clusters: list[LocalCluster]) -> Cluster:
    nodes = [node for cluster in clusters for node in cluster.processes.values()]
    return Cluster(
        [node.member.port for node in nodes],
        [node.pid for node in nodes],
        tuple(node.ports.dynamodb for node in nodes),
    )


class _Side:
    """Some clusters, with one native load generator of each table type for every three nodes."""

    def __init__(self, stack: ExitStack, plan: Plan, count: int, folder: Path) -> None:
        """Divide the nodes and the partitions among ``count`` clusters."""
        self._plan = plan
        self._generators: dict[str, list[Load]] = {"lww": [], "atomic": []}
        nodes, partitions = NODES * plan.groups // count, plan.partitions // count
        clusters = [
            stack.enter_context(_running(nodes, partitions, folder / f"{count}-{number}"))
            for number in range(count)
        ]
        self._all = _ports_of(clusters)
        for cluster in clusters:
            Servers(_ports_of([cluster])).call("CreateTable", **TABLE)
            with kvorum.connect(cluster.addresses, timeout_seconds=60) as client:
                # Every partition elects a leader, because a refused request ends the benchmark.
                client.create_table("elections", resolution="atomic")
                client.table("elections").put_many({str(key): b"" for key in range(8 * partitions)})
                for resolution, generators in self._generators.items():
                    for number in range(nodes // NODES):
                        table = client.create_table(f"{resolution}{number}", resolution=resolution)
                        generators.append(stack.enter_context(_load(cluster, table.table_id)))

    def measure(self, load: str, seconds: int) -> tuple[float, float]:
        """Return the nodes' CPU time for each request in microseconds, and the request rate."""
        settle(self._all.pids)
        servers = Servers(self._all)
        before = servers.cpu_us()
        requests = self._run_wrk(seconds) if load == "PutItem" else self._run_native(load, seconds)
        return (servers.cpu_us() - before) / requests, requests / seconds

    def _run_native(self, load: str, seconds: int) -> int:
        resolution, put_percent = NATIVE_LOADS[load]
        step, generators = Step(CONNECTIONS, DEPTH, put_percent, 0, seconds), self._generators
        with ThreadPoolExecutor(self._plan.groups) as threads:
            results = threads.map(lambda one: one.run(step), generators[resolution])
            return sum(int(result["operations"]) for result in results)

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
    return Load(_ports_of([cluster]), None, keys, VALUE_BYTES, TABLE_DURABILITY, table, owners)


def run(plan: Plan, console: Console, results: Path) -> list[dict[str, Any]]:
    """Run the benchmark, print and save the results, and return them."""
    rows = []
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kvorum-bench-")))
        one, many = (_Side(stack, plan, count, folder) for count in (1, plan.groups))
        for load in plan.loads:
            for side in (one, many):  # Open the connections between nodes, and write the keys.
                side.measure("put" if load == "get" else load, WARM_SECONDS)
            rounds = []
            for number in range(plan.rounds):
                console.log(f"{load}: round {number + 1} of {plan.rounds}")
                order = (many, one) if number % 2 else (one, many)
                sample = {side: side.measure(load, plan.seconds) for side in order}
                rounds.append((sample[one], sample[many]))
            rows.append(_row(load, plan, rounds))
    show(FIGURE, rows, console)
    append("many_nodes", rows, results)
    return rows


def _row(
    load: str, plan: Plan, rounds: list[tuple[tuple[float, float], tuple[float, float]]]
) -> dict[str, Any]:
    ratios = [one[0] / many[0] for one, many in rounds]
    return {
        "figure": FIGURE,
        "load": load,
        "nodes": NODES * plan.groups,
        "one_cluster_us": statistics.median(one[0] for one, _ in rounds),
        "independent_us": statistics.median(many[0] for _, many in rounds),
        "one_cluster_per_second": round(statistics.median(one[1] for one, _ in rounds)),
        "ratio": statistics.median(ratios),
        "lowest": min(ratios),
        "highest": max(ratios),
    }


def command(
    groups: Annotated[
        int, typer.Option(help="Number of clusters of three nodes: 2, 4 or 8.")
    ] = Plan().groups,
    seconds: Annotated[int, typer.Option(min=1, help="Duration of each measurement.")] = 3,
    rounds: Rounds = 3,
    only: Annotated[
        list[str] | None, typer.Option(help=f"Select a load: {', '.join(LOADS)}. Repeatable.")
    ] = None,
    is_compiled: IsCompiled = False,
    build: Build = None,
    results: Results = RESULTS,
) -> None:
    """Compare a cluster of 24 nodes with eight clusters of three, under the same total load."""
    if groups not in (2, 4, 8):
        raise typer.BadParameter("it must be 2, 4 or 8", param_hint="--groups")
    loads = tuple(load for load in LOADS if not only or load in only)
    require_some(loads, only or ())
    with running_build(build, is_compiled):
        run(Plan(groups, seconds, rounds, loads), Console(), results)
