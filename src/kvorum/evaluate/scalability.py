"""Measure latency and per-node cost in simulated clusters of increasing size.

The Dynamo paper reports on only one cluster size. This experiment runs clusters of 3 to 100 nodes,
or larger ones on request, with the same load per node. There are three workloads: robots that share
a cart in small groups, users whose clients send each request to an owner of the key, and users
whose clients send all requests to one node.

Each size runs in its own process. The largest starts first, and two run at a time.
"""

import gc
import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing
from functools import partial
from typing import Final, NamedTuple

from kvorum.base.operating_system import resident_memory_bytes, usable_cores
from kvorum.evaluate.divergent_versions import ROBOT_PAUSES, ROBOTS
from kvorum.evaluate.idle_cost import Idle, PropagationTimes, measure_idle, measure_propagation
from kvorum.evaluate.partitioning_strategies import efficiency
from kvorum.evaluate.plot import Axis, Panel, draw, low_axis
from kvorum.evaluate.report import MACHINE, SEED, Section, milliseconds, percent
from kvorum.evaluate.workload import (
    REGION_DELAY_US,
    ExperimentCluster,
    SimulatedUser,
    WorkloadStats,
)
from kvorum.simulator.runtime.client_io import SimulatedIoAdapter
from kvorum.simulator.worker_pool import run_in_workers

COUNTS: Final = (3, 10, 30, 100, 300, 1000)
DEFAULT_NODES_MAX: Final = 100
MESSAGE_COST: Final = 50  # microseconds that a node needs to handle one message
USERS_PER_NODE: Final = 2
PAUSE: Final = 1.0  # The mean pause between the requests of a simulated user, in seconds.
KEYS_PER_USER: Final = 2
WARM_SECONDS: Final = 10.0  # time for clients and nodes to connect
SECONDS: Final = 20.0  # The minimum duration of each workload of simulated users.
# Each workload of simulated users runs for at least this many seconds divided by the number of
# nodes, so that small clusters run long enough.
NODE_SECONDS: Final = 1000.0
ROBOT_SECONDS: Final = 0.5
PARALLEL_SIZES: Final = 2  # cluster sizes that run in parallel
# The approximate cost of simulating one node of a large cluster, for ``cost_warning``.
CPU_SECONDS_PER_NODE: Final = 0.7
MEGABYTES_PER_NODE: Final = 11


class Size(NamedTuple):
    """The results for one cluster size."""

    nodes: int
    by_owners: WorkloadStats
    by_one_node: WorkloadStats
    robots: WorkloadStats
    efficiency: float  # placement efficiency: mean load divided by the highest load
    idle: Idle
    propagation: PropagationTimes
    # The CPU seconds per request, including background work, when clients send directly to owners.
    request_cpu: float
    memory: float  # bytes per node


def sizes_up_to(nodes_max: int) -> list[int]:
    """Return the cluster sizes to measure, ending with ``nodes_max``."""
    return [*(count for count in COUNTS if count < nodes_max), nodes_max]


def cost_warning(nodes_max: int) -> str:
    """Describe the time and memory that ``nodes_max`` nodes need; return "" for few nodes."""
    if nodes_max <= DEFAULT_NODES_MAX:
        return ""
    minutes = CPU_SECONDS_PER_NODE * nodes_max / 60
    gigabytes = MEGABYTES_PER_NODE * nodes_max / 1000
    return (
        f"{nodes_max} nodes take about {minutes:.0f} minutes of CPU time and "
        f"{gigabytes:.0f} GB of RAM"
    )


def measure_size(nodes: int, seed: int, effort: float, regions: int = 1) -> Size:
    """Measure one cluster: while idle, under each workload, and during membership changes."""
    # Disable garbage collection, because each collection would traverse the objects of all
    # simulated nodes.
    gc.disable()
    memory_bytes = resident_memory_bytes()
    cluster = ExperimentCluster(nodes, seed, MESSAGE_COST, regions)
    memory_bytes = resident_memory_bytes() - memory_bytes
    ring = cluster.world.ring
    loads = Counter(
        owner for partition in range(ring.partitions) for owner in ring.owners(partition)
    )
    idle = measure_idle(cluster)
    clients = [cluster.client() for _ in range(nodes)]
    robots, by_owners, by_one_node = WorkloadStats(), WorkloadStats(), WorkloadStats()
    for number in range(nodes // ROBOTS * ROBOTS):
        SimulatedUser(cluster, clients[number], robots, [f"{number // ROBOTS}"], ROBOT_PAUSES[0])
    _measure_workload(cluster, robots, 0, max(ROBOT_SECONDS, NODE_SECONDS / nodes / 40) * effort)
    seconds = max(SECONDS, NODE_SECONDS / nodes) * effort
    _add_users(cluster, by_owners, clients)
    cpu = _measure_workload(cluster, by_owners, WARM_SECONDS * effort, seconds)
    _add_users(cluster, by_one_node, [cluster.client(node) for node in range(1, nodes + 1)])
    _measure_workload(cluster, by_one_node, WARM_SECONDS * effort, seconds)
    cluster.close_clients()
    return Size(
        nodes,
        by_owners,
        by_one_node,
        robots,
        efficiency(list(loads.values())),
        idle,
        measure_propagation(cluster),
        cpu,
        memory_bytes / nodes,
    )


def _add_users(
    cluster: ExperimentCluster, stats: WorkloadStats, clients: Sequence[SimulatedIoAdapter]
) -> None:
    """Start simulated users on the given clients, each with its own keys."""
    for client_index, client in enumerate(clients):
        for number in range(USERS_PER_NODE):
            keys = [f"{client_index} {number} {key}" for key in range(KEYS_PER_USER)]
            SimulatedUser(cluster, client, stats, keys, PAUSE)


def _measure_workload(
    cluster: ExperimentCluster, stats: WorkloadStats, warm: float, seconds: float
) -> float:
    """Warm up a workload, then measure it, and return its CPU time per request."""
    cluster.run(warm)
    stats.gets.clear()
    stats.puts.clear()
    began = time.process_time()
    cluster.run(seconds)
    stats.is_closed = True
    return (time.process_time() - began) / max(1, stats.gets.total() + stats.puts.total())


def measure_sizes(
    nodes_max: int, regions: int, seed: int, effort: float, on_progress: Callable[[str], None]
) -> Iterable[Size]:
    """Measure each cluster size, starting with the largest, and yield the results."""
    counts = [nodes * regions for nodes in reversed(sizes_up_to(nodes_max))]
    measure = partial(measure_size, seed=seed, effort=effort, regions=regions)
    processes = min(PARALLEL_SIZES, usable_cores())
    with closing(run_in_workers(measure, counts, processes, "{} nodes", fresh=True)) as sizes:
        for size in sizes:
            on_progress(f"finished the cluster of {size.nodes} nodes")
            yield size


def evaluate_growth(
    seed: int,
    effort: float,
    nodes_max: int = DEFAULT_NODES_MAX,
    regions: int = 1,
    on_progress: Callable[[str], None] = lambda _: None,
) -> list[Section]:
    """Run the scalability experiment, and return its report sections on latency and cost.

    ``nodes_max`` is the number of nodes in each region of the largest cluster. After Ctrl-C, the
    sections cover the cluster sizes that had finished.
    """
    sizes: list[Size] = []
    try:
        for size in measure_sizes(nodes_max, regions, seed, effort, on_progress):
            # Append one by one, so that an interrupt keeps the finished sizes.
            sizes.append(size)
    except KeyboardInterrupt:
        on_progress("interrupted")
    sizes.sort(key=lambda size: size.nodes)
    if not sizes:
        return []
    title = f"{sizes[0].nodes} to {sizes[-1].nodes} nodes"
    if regions > 1:
        title += f" in {regions} regions"
    return [_latencies_of(sizes, title), _costs_of(sizes, title)]


def _latencies_of(sizes: Sequence[Size], title: str) -> Section:
    return Section(
        "",
        f"From {title}",
        SEED,
        "The paper reports on one cluster size. These clusters are simulated, with the same load "
        f"per node. A node needs {MESSAGE_COST} µs to handle a message, the network adds 0.1 to "
        "0.3 ms, a disk sync takes 0.25 to 0.75 ms, and another region is "
        f"{REGION_DELAY_US // 1000} ms away. Each latency cell shows reads, then writes.",
        [_row(size) for size in sizes],
        _picture(sizes),
        (
            "Nodes",
            "By owners, mean",
            "99th percentile",
            "Any node, mean",
            "99th percentile",
            "Robots see several versions",
            "Efficiency",
        ),
    )


def _row(size: Size) -> Sequence[str]:
    several = sum(size.robots.versions.values()) - size.robots.versions[1]
    return (
        str(size.nodes),
        *_latencies(size.by_owners),
        *_latencies(size.by_one_node),
        percent(several, sum(size.robots.versions.values())),
        f"{size.efficiency:.2f}",
    )


def _latencies(stats: WorkloadStats) -> tuple[str, str]:
    histograms = (stats.gets, stats.puts)
    return (
        ", ".join(f"{histogram.mean / 1000:.1f}" for histogram in histograms) + " ms",
        ", ".join(f"{histogram.percentile(99) / 1000:.1f}" for histogram in histograms) + " ms",
    )


def _picture(sizes: Sequence[Size]) -> str:
    def line(workload: str, kind: str) -> list[tuple[float, float]]:
        histograms = [(size.nodes, getattr(getattr(size, workload), kind)) for size in sizes]
        return [(nodes, histogram.percentile(99) / 1000) for nodes, histogram in histograms]

    lines = {
        "reads, by owners": line("by_owners", "gets"),
        "reads, any node": line("by_one_node", "gets"),
        "writes, by owners": line("by_owners", "puts"),
        "writes, any node": line("by_one_node", "puts"),
    }
    return _chart(lines, "99th percentile, in ms")


def _chart(lines: dict[str, list[tuple[float, float]]], label: str) -> str:
    """Return an SVG chart of the given lines over the cluster size."""
    nodes = [nodes for nodes, _ in next(iter(lines.values()))]
    if len(nodes) == 1:
        # An axis needs two distinct ends.
        nodes.append(10 * nodes[0])
    values = [value for points in lines.values() for _, value in points]
    return draw([Panel("", lines)], Axis("Nodes", nodes, is_log=True), low_axis(label, values))


def _costs_of(sizes: Sequence[Size], title: str) -> Section:
    return Section(
        "",
        f"What each node costs in a cluster of {title}",
        MACHINE,
        "These are the same clusters, measured while idle except for the CPU time per request. "
        "CPU time and memory depend on this machine and include the simulator's overhead. A "
        "larger simulation fits less well into the processor's caches, so the same work takes "
        "longer. The other columns are the same on every machine. The last three show how long it "
        "takes until all nodes know of a power loss, a join and a leave. The chart is relative to "
        "the smallest cluster with at least 10 nodes.",
        [
            (
                str(size.nodes),
                milliseconds(size.idle.cpu * 1e6),
                f"{size.idle.sent_bytes:.0f} bytes",
                milliseconds(size.request_cpu * 1e6),
                f"{size.memory / 1e6:.1f} MB",
                f"{size.idle.connections:.0f}",
                f"{size.propagation.death:.1f} s",
                f"{size.propagation.join:.2f} s",
                f"{size.propagation.leave:.1f} s",
            )
            for size in sizes
        ],
        _cost_picture(sizes),
        (
            "Nodes",
            "Idle, CPU in a second",
            "Sent in a second",
            "CPU for a request",
            "Memory",
            "Connections",
            "A death is known to all after",
            "A join",
            "A leave",
        ),
    )


def _cost_picture(sizes: Sequence[Size]) -> str:
    shown = [size for size in sizes if size.nodes >= 10] or sizes
    first = shown[0]

    def line(value: Callable[[Size], float]) -> list[tuple[float, float]]:
        return [(size.nodes, value(size) / (value(first) or 1)) for size in shown]

    lines = {
        "write, 99th percentile": line(lambda size: size.by_owners.puts.percentile(99)),
        "traffic of an idle node": line(lambda size: size.idle.sent_bytes),
        "time to detect a failure": line(lambda size: size.propagation.death),
    }
    return _chart(lines, f"Relative to {first.nodes} nodes")
