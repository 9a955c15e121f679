"""Links between five real nodes are restored in various orders, with clients on each host.

A client is *entitled* to service as soon as it can reach a node that can reach another node. Two
nodes are enough to write any key, if only as hints, and to read it sloppily. The untimed test
does not judge how soon, but waits in each step until every entitled client has been served.

``KVORUM_DRILL_HEALINGS=20 python -m scripts.stages timed-drill`` runs more rounds, and
``pytest -s`` prints the results.
"""

import os
import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack
from itertools import combinations, permutations
from random import Random

import pytest

from tests.drill.test_cuts import Path, entitled, hold
from tests.support.network.cluster import NetworkCluster, Probes, network_cluster
from tests.support.processes.traffic import Request
from tests.support.requirements import requires
from tests.support.seeds import seeded_random

pytestmark = requires("root", "namespaces", "packet-filter")

ROUNDS = int(os.environ.get("KVORUM_DRILL_HEALINGS", "1"))
CUT_SECONDS = 3.0  # Long enough for connections to time out and for the reconnect backoff to grow.
HEALED_SECONDS = 2.0
STEP_SECONDS = 0.5
LONGEST_GAP = 0.5
# An operation may fail if it began fewer than this many seconds before the next link failure.
TIME_TO_SUCCEED = 0.5

# The duration of a step in seconds, and the paths that are blocked during it.
Step = tuple[float, set[Path]]


def between(pairs: list[Path]) -> set[Path]:
    return {path for one, other in pairs for path in ((one, other), (other, one))}


def all_at_once(names: list[str], random: Random) -> Iterator[Step]:
    yield CUT_SECONDS, set(permutations(names, 2))
    yield HEALED_SECONDS, set()


def partitioned_twice(names: list[str], random: Random) -> Iterator[Step]:
    """Partition the network again two seconds after it healed, while backoffs may still be long."""
    yield from all_at_once(names, random)
    yield from all_at_once(names, random)


def one_by_one(names: list[str], random: Random) -> Iterator[Step]:
    pairs = random.sample(list(combinations(names, 2)), len(names) * (len(names) - 1) // 2)
    yield CUT_SECONDS, between(pairs)
    while pairs:
        pairs.pop()
        yield STEP_SECONDS, between(pairs)


def flapping_links(names: list[str], random: Random) -> Iterator[Step]:
    """Block or restore one link in each step, while most links stay blocked."""
    away = list(combinations(names, 2))
    yield CUT_SECONDS, between(away)
    back: list[Path] = []
    for _ in range(12):
        if len(back) < 2 or (len(back) < 5 and random.random() < 0.5):
            back.append(away.pop(random.randrange(len(away))))
        else:
            away.append(back.pop(random.randrange(len(back))))
        yield 2 * STEP_SECONDS, between(away)


SHAPES = {
    "all at once": all_at_once,
    "a second cut": partitioned_twice,
    "one by one": one_by_one,
    "going and coming": flapping_links,
}


def run(
    cluster: NetworkCluster, steps: Iterator[Step], probes: dict[str, Probes], is_timed: bool
) -> dict[str, list[tuple[float, float]]]:
    """Run the steps. Return, for each host, the periods in which its clients were entitled."""
    names = list(cluster.processes)
    periods: dict[str, list[tuple[float, float]]] = {name: [] for name in names}
    since: dict[str, float] = {}
    cut: set[Path] = set()
    for seconds, wanted in steps:
        served = entitled(names, wanted)
        for name in [host for host in since if host not in served]:
            periods[name].append((since.pop(name), time.time()))
        cluster.hosts.mend_paths(cut - wanted)
        cluster.hosts.cut_paths(wanted - cut)
        cut = wanted
        for name in served:
            since.setdefault(name, time.time())
        hold(seconds, [probes[name] for name in served], is_timed)
    for name, start in since.items():
        periods[name].append((start, time.time()))
    return periods


def evaluate(probes: Probes, periods: list[tuple[float, float]]) -> tuple[list[Request], float]:
    """Return the operations that should have succeeded, and the longest time without a success."""
    probes.look()
    able: list[Request] = []
    gap = 0.0
    for start, end in periods:
        able += probes.during(start, end - TIME_TO_SUCCEED)
        gap = max(gap, probes.longest_gap(start, end))
    return able, gap


@pytest.mark.timeout(900)
def test_clients_are_served_again_as_soon_as_links_are_restored(is_timed: bool) -> None:
    random = seeded_random()
    able: list[Request] = []
    gaps: list[float] = []
    with network_cluster(5) as cluster, ExitStack() as stack:
        names = list(cluster.processes)
        probes = {
            name: stack.enter_context(cluster.probing(name, 1, sloppy=True)) for name in names
        }
        for _ in range(ROUNDS):
            for shape, steps in SHAPES.items():
                periods = run(cluster, steps(names, random), probes, is_timed)
                results = [evaluate(probes[name], periods[name]) for name in names]
                requests = [request for operations, _ in results for request in operations]
                errors = [request.error for request in requests if request.error]
                able += requests
                gaps.append(max(gap for _, gap in results))
                why = f" ({errors[0]})" if errors else ""
                sys.stdout.write(
                    f"{shape}: {len(errors)} of {len(requests)} operations failed{why}; "
                    f"{gaps[-1]:.2f} s without a success\n"
                )
                time.sleep(HEALED_SECONDS)
    if is_timed:
        good = sum(not request.error for request in able)
        assert good >= 0.99 * len(able)
        assert max(gaps) < LONGEST_GAP
