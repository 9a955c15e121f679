"""The paper's figures with more and more whole nodes, on virtual time, and what they cost.

The paper shows one size. Here clusters of 3 to 100 nodes, or up to 1,000 if that is asked for, get
the same load for each node: visitors with keys of their own, first through the owners of a key,
then through one node each, and robots of which a few share a cart.

Each size has a process of its own, the largest first, and two of them run at a time.
"""

import gc
import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from contextlib import closing
from functools import partial
from typing import Final, NamedTuple

from kvorum.evaluate.divergent_versions import ROBOT_PAUSES, ROBOTS
from kvorum.evaluate.idle_cost import Idle, News, measure_idle, measure_news
from kvorum.evaluate.partitioning_strategies import efficiency
from kvorum.evaluate.plot import Axis, Panel, draw, low_axis
from kvorum.evaluate.report import MACHINE, SEED, Section, milliseconds, percent
from kvorum.evaluate.workload import SEA, Crowd, Tally, Visitor
from kvorum.operating_system import resident_memory_bytes, usable_cores
from kvorum.simulator.runtime.client_io import SimulatedShell
from kvorum.simulator.worker_pool import share_out

COUNTS: Final = (3, 10, 30, 100, 300, 1000)
USUAL_MOST: Final = 100
MOST: Final = 2000
MESSAGE_COST: Final = 50  # microseconds that a node needs for one message
VISITORS_EACH: Final = 2  # for each node
PAUSE: Final = 1.0  # seconds between two visits, on average
KEYS_EACH: Final = 2  # for each visitor
WARM_SECONDS: Final = 10.0  # in which clients and nodes connect
SECONDS: Final = 20.0  # of visits that count, through the owners and again through one node each
NODE_SECONDS: Final = 1000.0  # the same times nodes, at least: few nodes take longer
ROBOT_SECONDS: Final = 0.5
AT_ONCE: Final = 2  # sizes
# What a node takes in a large cluster, to say beforehand what is asked for.
SECONDS_EACH: Final = 0.7
MEGABYTES_EACH: Final = 11


class Size(NamedTuple):
    """The figures of a cluster of one size."""

    nodes: int
    by_owners: Tally
    by_one_node: Tally
    robots: Tally
    efficiency: float  # of the placement, as in ``partitioning_strategies.py``
    idle: Idle
    news: News
    request_cpu: float  # seconds for each request through the owners, with all that goes on then
    memory: float  # bytes for each node


def sizes_up_to(most: int) -> list[int]:
    """Return the sizes of the curve that ends with ``most`` nodes."""
    return [*(count for count in COUNTS if count < most), most]


def expense(most: int) -> str:
    """Return what it takes to go up to so many nodes, for people; empty if that is not much."""
    if most <= USUAL_MOST:
        return ""
    minutes, gigabytes = SECONDS_EACH * most / 60, MEGABYTES_EACH * most / 1000
    return f"{most} nodes take about {minutes:.0f} minutes of one core and {gigabytes:.0f} GB"


def measure_size(nodes: int, seed: int, effort: float, regions: int = 1) -> Size:
    """Run a cluster, first idle, then with visitors, and then while its members change."""
    gc.disable()  # It would walk through all nodes again and again.
    used = resident_memory_bytes()
    crowd = Crowd(nodes, seed, MESSAGE_COST, regions)
    used = resident_memory_bytes() - used
    ring = crowd.world.ring
    loads = Counter(owner for each in range(ring.partitions) for owner in ring.owners(each))
    idle = measure_idle(crowd)
    clients = [crowd.client() for _ in range(nodes)]
    robots, by_owners, by_one_node = Tally(), Tally(), Tally()
    for number in range(nodes // ROBOTS * ROBOTS):
        Visitor(crowd, clients[number], robots, [f"{number // ROBOTS}"], ROBOT_PAUSES[0])
    _count_visits(crowd, robots, 0, max(ROBOT_SECONDS, NODE_SECONDS / nodes / 40) * effort)
    seconds = max(SECONDS, NODE_SECONDS / nodes) * effort
    _add_visitors(crowd, by_owners, clients)
    cpu = _count_visits(crowd, by_owners, WARM_SECONDS * effort, seconds)
    _add_visitors(crowd, by_one_node, [crowd.client(node) for node in range(1, nodes + 1)])
    _count_visits(crowd, by_one_node, WARM_SECONDS * effort, seconds)
    crowd.go()
    return Size(
        nodes,
        by_owners,
        by_one_node,
        robots,
        efficiency(list(loads.values())),
        idle,
        measure_news(crowd),
        cpu,
        used / nodes,
    )


def _add_visitors(crowd: Crowd, tally: Tally, clients: Sequence[SimulatedShell]) -> None:
    """Let visitors come with the clients, each with keys of its own."""
    for place, client in enumerate(clients):
        for number in range(VISITORS_EACH):
            keys = [f"{place} {number} {key}" for key in range(KEYS_EACH)]
            Visitor(crowd, client, tally, keys, PAUSE)


def _count_visits(crowd: Crowd, tally: Tally, warm: float, seconds: float) -> float:
    """Count the visits of some time after a while; return the CPU time for each request."""
    crowd.run(warm)
    tally.gets.clear()
    tally.puts.clear()
    began = time.process_time()
    crowd.run(seconds)
    tally.is_closed = True
    return (time.process_time() - began) / max(1, tally.gets.total() + tally.puts.total())


def measure_sizes(
    most: int, regions: int, seed: int, effort: float, tell: Callable[[str], None]
) -> Iterable[Size]:
    """Yield the figures of all sizes as they come, the largest first."""
    counts = [nodes * regions for nodes in reversed(sizes_up_to(most))]
    measure = partial(measure_size, seed=seed, effort=effort, regions=regions)
    processes = min(AT_ONCE, usable_cores())
    with closing(share_out(measure, counts, processes, "{} nodes", fresh=True)) as sizes:
        for size in sizes:
            tell(f"{size.nodes} nodes are done")
            yield size


def evaluate_growth(
    seed: int,
    effort: float,
    most: int = USUAL_MOST,
    regions: int = 1,
    tell: Callable[[str], None] = lambda _: None,
) -> list[Section]:
    """Return two sections; if that is interrupted, with the sizes that are done.

    ``most`` is the number of nodes in each region of the largest cluster.
    """
    sizes: list[Size] = []
    try:
        for size in measure_sizes(most, regions, seed, effort, tell):
            sizes.append(size)  # What is there stays if the next one never comes.
    except KeyboardInterrupt:
        tell("interrupted")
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
        "The paper shows one size. Here are whole nodes on virtual time, each with the same load. "
        f"A message takes a node {MESSAGE_COST} µs, the network 0.1 to 0.3 ms, a sync 0.25 to 0.75 "
        f"ms, and the way to another region {SEA // 1000} ms. Latencies are those of reads and of "
        "writes.",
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


def _latencies(tally: Tally) -> tuple[str, str]:
    both = (tally.gets, tally.puts)
    return (
        ", ".join(f"{each.mean / 1000:.1f}" for each in both) + " ms",
        ", ".join(f"{each.percentile(99) / 1000:.1f}" for each in both) + " ms",
    )


def _picture(sizes: Sequence[Size]) -> str:
    def line(way: str, kind: str) -> list[tuple[float, float]]:
        tallies = [(size.nodes, getattr(getattr(size, way), kind)) for size in sizes]
        return [(nodes, histogram.percentile(99) / 1000) for nodes, histogram in tallies]

    lines = {
        "reads, by owners": line("by_owners", "gets"),
        "reads, any node": line("by_one_node", "gets"),
        "writes, by owners": line("by_owners", "puts"),
        "writes, any node": line("by_one_node", "puts"),
    }
    return _drawn(lines, "99th percentile, in ms")


def _drawn(lines: dict[str, list[tuple[float, float]]], label: str) -> str:
    """Return the curves of all sizes."""
    nodes = [nodes for nodes, _ in next(iter(lines.values()))]
    if len(nodes) == 1:
        nodes.append(10 * nodes[0])  # An axis has two ends.
    values = [value for points in lines.values() for _, value in points]
    return draw([Panel("", lines)], Axis("Nodes", nodes, is_log=True), low_axis(label, values))


def _costs_of(sizes: Sequence[Size], title: str) -> Section:
    return Section(
        "",
        f"What each node costs in a cluster of {title}",
        MACHINE,
        "The same clusters, idle but for the column of requests. CPU time and memory are those of "
        "this machine, with what the simulation needs for itself: the more nodes it has, the less "
        "of them is in the processor's caches, so each takes longer for the same work. All else is "
        "equal everywhere. A death is one by power loss; join and leave are known when every node "
        "has the topology that says so. The picture compares with the smallest cluster that has 10 "
        "nodes or more.",
        [
            (
                str(size.nodes),
                milliseconds(size.idle.cpu * 1e6),
                f"{size.idle.sent_bytes:.0f} bytes",
                milliseconds(size.request_cpu * 1e6),
                f"{size.memory / 1e6:.1f} MB",
                f"{size.idle.connections:.0f}",
                f"{size.news.death:.1f} s",
                f"{size.news.join:.2f} s",
                f"{size.news.leave:.1f} s",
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
        "sent by an idle node": line(lambda size: size.idle.sent_bytes),
        "until a death is known": line(lambda size: size.news.death),
    }
    return _drawn(lines, f"times as much as with {first.nodes} nodes")
