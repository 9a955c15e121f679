"""Five real nodes in network partitions of every shape, with clients on each node's host.

A client is *entitled* to service while it can reach a node that can reach another node. Two nodes
are enough to write any key, if only as hints. From the start of the network partition until after
it has healed, an entitled client must never go long without a successful request. The untimed
test instead keeps each network partition until every entitled client has been served.

``KVORUM_DRILL_CUTS=30 python -m scripts.stages timed-drill`` runs more network partitions, and
``pytest -s`` prints the results.
"""

import os
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from itertools import pairwise, permutations

import pytest

from tests.support.network.cluster import NetworkCluster, Probes, network_cluster
from tests.support.requirements import requires
from tests.support.seeds import seeded_random

pytestmark = requires("root", "namespaces", "packet-filter")

CUTS = int(os.environ.get("KVORUM_DRILL_CUTS", "3"))
CUT_SECONDS = 1.0
HEALED_SECONDS = 1.0
LONGEST_GAP = 1.0
CLIENTS = 4  # Clients per host.

Path = tuple[str, str]  # A directed network path: (source host, destination host).


def apart(*sides: list[str]) -> set[Path]:
    """Return the paths to block so that no side can reach another side."""
    side_of = {name: index for index, side in enumerate(sides) for name in side}
    return {(a, b) for a, b in permutations(side_of, 2) if side_of[a] != side_of[b]}


def ring(names: list[str]) -> set[Path]:
    """Return the paths to block so that each host reaches only its two neighbors."""
    last = len(names) - 1
    return {
        (names[a], names[b])
        for a, b in permutations(range(len(names)), 2)
        if abs(a - b) not in (1, last)
    }


SHAPES: dict[str, Callable[[list[str]], set[Path]]] = {
    "2 + 3": lambda names: apart(names[:2], names[2:]),
    "1 + 4": lambda names: apart(names[:1], names[1:]),
    "1 + 2 + 2": lambda names: apart(names[:1], names[1:3], names[3:]),
    "a bridge": lambda names: apart(names[:2], names[2:4]),  # The last host reaches both sides.
    "a ring": ring,
    "a pair": lambda names: apart(names[:1], names[1:2]),
    "one deaf": lambda names: {(other, names[0]) for other in names[1:]},
    "one mute": lambda names: {(names[0], other) for other in names[1:]},
}


def entitled(names: list[str], cut: set[Path]) -> list[str]:
    """Return the hosts whose clients can reach a node that can reach another node."""
    reached = {
        name: [peer for peer in names if not {(name, peer), (peer, name)} & cut] for name in names
    }
    return [name for name in names if any(len(reached[peer]) > 1 for peer in reached[name])]


def hold(seconds: float, served: list[Probes], is_timed: bool) -> None:
    """Leave the network as it is. If untimed, also wait until these clients have written a key."""
    start = time.time()
    time.sleep(seconds)
    if not is_timed:
        for probes in served:
            probes.wait_until_served(start, {"put"})


def longest_gap(
    cluster: NetworkCluster, cut: set[Path], probes: dict[str, Probes], is_timed: bool
) -> tuple[float, float]:
    """Partition and heal the network. Return an entitled host's longest time without a success.

    The first result excludes waits for a busy CPU. The second is wall-clock time.
    """
    served = entitled(list(probes), cut)
    start = time.time()
    cluster.hosts.cut_paths(cut)
    hold(CUT_SECONDS, [probes[name] for name in served], is_timed)
    cluster.hosts.heal()
    hold(HEALED_SECONDS, list(probes.values()), is_timed)
    end = time.time()
    gaps = []
    for name in served:
        probes[name].look()
        gaps.append(probes[name].longest_gap(start, end))
    ended = [
        sorted(request.ended for request in probes[name].requests if not request.error)
        for name in served
    ]
    return max(gaps), max(
        later - earlier
        for times in ended
        for earlier, later in pairwise([time for time in times if start < time < end])
    )


@pytest.mark.timeout(600)
def test_clients_that_reach_two_nodes_are_served_in_every_network_partition(is_timed: bool) -> None:
    random = seeded_random()
    shapes = random.sample(list(SHAPES), len(SHAPES))
    gaps: list[float] = []
    with network_cluster(5) as cluster, ExitStack() as stack:
        names = list(cluster.processes)
        probes = {name: stack.enter_context(cluster.probing(name, CLIENTS)) for name in names}
        time.sleep(HEALED_SECONDS)
        for number in range(CUTS):
            shape = shapes[number % len(shapes)]
            order = random.sample(names, len(names))
            gap, wall = longest_gap(cluster, SHAPES[shape](order), probes, is_timed)
            gaps.append(gap)
            sys.stdout.write(
                f"{shape} of {' '.join(order)}: {gap:.2f} s without a success, {wall:.2f} s by the "
                "wall clock\n"
            )
    sys.stdout.write(f"the longest in {CUTS} cuts: {max(gaps):.2f} s\n")
    if is_timed:
        assert max(gaps) < LONGEST_GAP
