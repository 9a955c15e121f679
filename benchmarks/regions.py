"""Compare two regions with one, and measure recovery from a long network partition.

Latency is measured on real nodes in separate network namespaces, with one client host per region.
Like the drills, this needs root and a packet filter. Both clusters receive the same total number of
writes, each after a get of the same key, and they are loaded alternately. The write rate is lower
than during the network partition, because two regions write twice as many replicas and the nodes
would otherwise compete for the machine's cores.

The CPU time of a put is measured on the one node that coordinates all puts, without added network
delay. Traffic between regions is counted in simulation and excludes packet headers.

The regions have three nodes each and a round-trip time of 80 ms. A run takes about 15 minutes.
"""

import os
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from itertools import product
from pathlib import Path
from random import Random
from statistics import median
from typing import Annotated, Any, Final, NamedTuple
from unittest.mock import patch

import typer
from rich.console import Console

from benchmarks.harness.clusters import NODES, Cluster, kvorum_cluster
from benchmarks.harness.load import Load, Step
from benchmarks.harness.options import IsCompiled, Keys, Results, Seconds
from benchmarks.harness.results import RESULTS, append, show
from benchmarks.requests.macro import DURABILITIES, VALUE_BYTES, settle
from kvorum.client.net.addresses import Address
from kvorum.client.ops.requests import make_put
from kvorum.model.quorum import Durability
from kvorum.simulator.plans import plan as simulator
from kvorum.simulator.plans.plan import FIRST_CLIENT, SECOND, Distance, TablePlan
from kvorum.simulator.runtime.client_io import SimulatedIoAdapter
from kvorum.simulator.runtime.network import End
from kvorum.simulator.simulation import World
from kvorum.simulator.trace import Trace
from scripts import compiled
from tests.support.network.cluster import CLIENT, OTHER_CLIENT, NetworkCluster, network_cluster
from tests.support.processes.traffic import Request
from tests.support.processes.updates import THREADS, Updates, joined
from tests.support.replica_comparison import Wanted

EU: Final = ["a", "c", "e", CLIENT]
US: Final = ["b", "d", "f", OTHER_CLIENT]
REGIONS: Final = ("eu", "us")
TABLE: Final = "default"
CONNECT_TIME: Final = 2 * SECOND  # time for simulated nodes to connect
SETTLING: Final = SECOND // 2  # time for the last write to reach the other region
CLIENT_TIMEOUT: Final = 10 * SECOND
KILLED: Final = ("c", "d")  # one node in each region
CONVERGENCE_TIMEOUT_SECONDS: Final = 600.0
WARM_UP_REQUESTS: Final = 2 * THREADS  # requests to skip while the clients connect
KINDS: Final = {"get": ("get",), "put": ("put", "delete")}
LATENCY: Final = "Latency of gets and puts"
COORDINATOR: Final = "CPU time of a put at its coordinator"
CUT: Final = "Recovery after a network partition"
TRAFFIC: Final = "Traffic between regions"


class Plan(NamedTuple):
    """The parameters of the benchmark."""

    keys: int = 100_000
    value_bytes: int = 1024
    writes: float = 200.0  # per second in each region
    timed_writes: float = 25.0  # the write rate while latency is measured
    seconds: float = 15.0  # duration of each latency round
    cut_seconds: float = 600.0
    round_trip_ms: int = 80
    rounds: int = 15  # for latency and for CPU time
    engine: str = "lmdb"
    is_compiled: bool = False


def load(cluster: NetworkCluster, plan: Plan) -> list[Request]:
    """Run the clients of both hosts for one round. Return their requests after the warm-up."""
    with (
        Updates(cluster, CLIENT, plan.keys, plan.timed_writes, plan.value_bytes) as eu_client,
        Updates(cluster, OTHER_CLIENT, plan.keys, plan.timed_writes, plan.value_bytes) as us_client,
    ):
        for updates in (eu_client, us_client):
            updates.wait_for(WARM_UP_REQUESTS)
        began = time.time()
        time.sleep(plan.seconds)
    return [
        request for request in eu_client.requests + us_client.requests if request.began >= began
    ]


def latency(requests: list[Request], kinds: tuple[str, ...], percent: int) -> float:
    """Return a latency percentile of the requests of the given kinds, in milliseconds."""
    durations = sorted(request.seconds for request in requests if request.kind in kinds)
    return round(durations[len(durations) * percent // 100] * 1000, 2)


def write_during_network_partition(
    cluster: NetworkCluster, plan: Plan, wanted: Wanted
) -> dict[str, Any]:
    """Write in both regions during a network partition, and measure the time to converge.

    One node in each region is down during the middle third of the network partition.
    """
    cluster.hosts.cut_apart(EU, US)
    third = plan.cut_seconds / 3
    with (
        Updates(cluster, CLIENT, plan.keys, plan.writes, plan.value_bytes) as eu_client,
        Updates(cluster, OTHER_CLIENT, plan.keys, plan.writes, plan.value_bytes) as us_client,
    ):
        for client in (eu_client, us_client):
            client.wait_for(WARM_UP_REQUESTS)
        time.sleep(third)
        for name in KILLED:
            cluster.processes[name].kill()
        time.sleep(third)
        for name in KILLED:
            cluster.processes[name].start()
        time.sleep(third)
    cluster.hosts.join(EU, US)
    healed = time.time()
    cluster.ask("equal", str(CONVERGENCE_TIMEOUT_SECONDS))
    equal = time.time()
    # No waiting: the nodes have reported that they are equal, so the data must be equal now.
    cluster.wait_until_alike(joined(wanted, eu_client.left, us_client.left), 0.0)
    requests = eu_client.requests + us_client.requests
    return {
        "figure": CUT,
        "cut_seconds": plan.cut_seconds,
        "writes": sum(request.kind != "get" and not request.error for request in requests),
        "failed": sum(bool(request.error) for request in requests),
        "equal_after_s": round(equal - healed, 1),
    }


class SimulatedRegions:
    """Two simulated regions, with a count of the bytes that their nodes send between them."""

    def __init__(self, plan: Plan) -> None:
        self.bytes = 0
        self.plan = simulator.Plan(
            seed=1,
            members=2 * NODES,
            n=NODES,
            partitions=64,
            regions=REGIONS,
            tables=(TablePlan(TABLE, 2, 2, Durability.ONE),),
            delay=100,
            jitter=200,
            distances=(Distance(*REGIONS, plan.round_trip_ms * 500),),
            disk_delay=500,
        )
        self.world = World(self.plan, Trace(), is_judged=False)
        self.world.start()
        self.spend(CONNECT_TIME)
        self.clients = [self._connect(region_index) for region_index in range(len(REGIONS))]
        self.spend(SECOND)

    def _connect(self, region_index: int) -> SimulatedIoAdapter:
        addresses = [
            Address(member.host, member.port)
            for member in self.world.ring.topology.members
            if member.region == REGIONS[region_index]
        ]
        host = FIRST_CLIENT + region_index
        client = SimulatedIoAdapter(
            self.world, host, addresses, host.to_bytes(8, "little"), CLIENT_TIMEOUT
        )
        client.call_session(lambda session: session.start())
        return client

    def spend(self, microseconds: int) -> int:
        """Advance virtual time, and return the bytes sent between the regions meanwhile."""
        before, original_send = self.bytes, End.send

        def send(end: End, data: bytes) -> None:
            hosts = (end.host, end.other.host)
            if max(hosts) < FIRST_CLIENT and len({*map(self.plan.region_of, hosts)}) > 1:
                self.bytes += len(data)
            original_send(end, data)

        End.send = send
        try:
            self.world.schedule.run_until(self.world.schedule.now + microseconds)
        finally:
            End.send = original_send
        return self.bytes - before


def measure_traffic(plan: Plan, seconds: int = 10) -> dict[str, Any]:
    """Measure the bytes sent between regions per put, excluding the traffic of an idle cluster."""
    simulation, random = SimulatedRegions(plan), Random(1)
    schedule = simulation.world.schedule
    idle = simulation.spend(seconds * SECOND)
    count = int(plan.writes) * seconds

    def put(client: SimulatedIoAdapter, key: int) -> None:
        request = make_put(TABLE, f"key {key}", bytes(plan.value_bytes))
        client.call_session(lambda session: session.submit(request))

    for number in range(count):
        for client in simulation.clients:
            at = schedule.now + number * seconds * SECOND // count
            schedule.at(at, put, client, random.randrange(plan.keys))
    crossed = simulation.spend(seconds * SECOND + SETTLING) - idle
    return {
        "figure": TRAFFIC,
        "value_bytes": plan.value_bytes,
        "writes_a_second": plan.writes,
        "bytes_a_put": round(crossed / (count * len(REGIONS))),
        "idle_bytes_a_second": round(idle / seconds),
    }


@contextmanager
def two_regions(plan: Plan) -> Iterator[tuple[NetworkCluster, Wanted]]:
    """Run two regions with a delay between them. Yield the cluster and its expected data."""
    with network_cluster(2 * NODES, regions=REGIONS) as cluster:
        cluster.hosts.set_apart(plan.round_trip_ms / 2000, EU, US)
        wanted = cluster.fill(plan.keys)
        cluster.wait_until_alike(wanted, CONVERGENCE_TIMEOUT_SECONDS)
        yield cluster, wanted


def measure_cut(plan: Plan) -> dict[str, Any]:
    """Measure how long two regions take to converge after both wrote during a network partition."""
    with two_regions(plan) as (cluster, wanted):
        return write_during_network_partition(cluster, plan, wanted)


def measure_latency(plan: Plan) -> list[dict[str, Any]]:
    """Alternate the same load between one region and two regions, and return median latencies."""
    with network_cluster(NODES) as one, two_regions(plan) as (two, _):
        one.fill(plan.keys)
        # Discard the first round, because the engines are still flushing the initial data.
        rounds = [(load(one, plan), load(two, plan)) for _ in range(plan.rounds + 1)][1:]
    rows = []
    for (operation, kinds), percent in product(KINDS.items(), (50, 99)):
        pairs = [[latency(requests, kinds, percent) for requests in both] for both in rounds]
        ratios = [after / before for before, after in pairs]
        rows.append(
            {
                "figure": LATENCY,
                "latency": f"{operation}, p{percent}",
                "one_region_ms": median(pair[0] for pair in pairs),
                "two_regions_ms": median(pair[1] for pair in pairs),
                "ratio": median(ratios),
                "from": min(ratios),
                "to": max(ratios),
                "failed": sum(
                    bool(request.error)
                    for _, two in rounds
                    for request in two
                    if request.kind in kinds
                ),
            }
        )
    return rows


def measure_coordinator(plan: Plan) -> list[dict[str, Any]]:
    """Measure the CPU time per put of the coordinating node, with and without a second region."""
    cores = sorted(os.sched_getaffinity(0))
    costs: dict[str, list[float]] = {"one region": [], "two regions": []}
    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="kvorum-bench-")))
        loads: list[tuple[str, Cluster, Load]] = []
        for name, regions in (("one region", ("",)), ("two regions", REGIONS)):
            (folder / name).mkdir()
            cluster = stack.enter_context(
                kvorum_cluster(
                    plan.engine, cores[0], folder / name, NODES * len(regions), regions=regions
                )
            )
            first = Cluster(cluster.ports[:1], cluster.pids[:1])
            durability = DURABILITIES[plan.engine]
            generator = Load(first, cores[-1], plan.keys, VALUE_BYTES, durability)
            loads.append((name, cluster, stack.enter_context(generator)))
            loads[-1][-1].fill()
        for _ in range(plan.rounds):
            for name, cluster, generator in loads:
                settle(cluster.pids)
                step = Step(64, 1, 100, 0.5, 2.0)
                costs[name].append(generator.run(step)["server_cpu_us_per_op"])
    ratios = sorted(two / one for one, two in zip(*costs.values(), strict=True))
    return [
        {
            "figure": COORDINATOR,
            "nodes": name,
            "cpu_us": round(sorted(samples)[len(samples) // 2], 1),
            "ratio": round(ratios[len(ratios) // 2], 2) if name == "two regions" else 1.0,
        }
        for name, samples in costs.items()
    ]


def run(plan: Plan, console: Console, results: Path) -> list[dict[str, Any]]:
    """Run the benchmark, print and save the results, and return them."""
    build = {"PYTHONPATH": str(compiled.folder())} if plan.is_compiled else {}
    with patch.dict(os.environ, build):  # for all nodes and clients
        rows = [measure_traffic(plan), *measure_coordinator(plan), *measure_latency(plan)]
        rows.append(measure_cut(plan))
    for figure in dict.fromkeys(row["figure"] for row in rows):
        show(figure, [row for row in rows if row["figure"] == figure], console)
    append("regions", rows, results)
    return rows


def command(
    seconds: Seconds = 15.0,
    cut_seconds: Annotated[float, typer.Option(help="Duration of the network partition.")] = 600.0,
    milliseconds: Annotated[
        int, typer.Option(min=0, help="Round-trip time between the regions.")
    ] = 80,
    writes: Annotated[
        float, typer.Option(help="Writes per second in each region while partitioned.")
    ] = 200.0,
    keys: Keys = 100_000,
    is_compiled: IsCompiled = False,
    results: Results = RESULTS,
) -> None:
    """Compare two regions with one, and measure recovery from a network partition. Needs root."""
    plan = Plan(
        keys=keys,
        writes=writes,
        seconds=seconds,
        cut_seconds=cut_seconds,
        round_trip_ms=milliseconds,
        is_compiled=is_compiled,
    )
    run(plan, Console(), results)
