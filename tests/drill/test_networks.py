"""Real nodes on separate hosts are killed, paused, partitioned, delayed and lose packets.

Clients keep sending requests throughout, and every request is expected to succeed. With three
nodes, only one fails at a time. When five nodes are split in two, fallback nodes take the writes on
both sides. After each fault is removed, the stored records of all owners must converge within a
time limit. The untimed tests require only that clients are served during each fault, and that the
owners converge with every acknowledged write.
"""

import os
import sys
import time
from collections.abc import Callable
from typing import NamedTuple

import pytest

from tests.support.network.cluster import (
    CLIENT,
    OTHER_CLIENT,
    NetworkCluster,
    Probes,
    network_cluster,
    share_within,
)
from tests.support.replica_comparison import Wanted
from tests.support.requirements import requires
from tests.support.waiting import wait_until

pytestmark = requires("root", "namespaces", "packet-filter")

KEYS = int(os.environ.get("KVORUM_DRILL_KEYS", "3000"))
FAULT_SECONDS = 4.0
# A split lasts longer, because nodes and clients must each detect up to three unreachable nodes.
CUT_SECONDS = 6.0
CLIENTS = 8  # Clients on each side of the network partition.
CALM_SECONDS = 1.0
HEAL_SECONDS = 10.0
# Keep waiting beyond the limit, so that a failure reports how long convergence took.
CONVERGENCE_TIMEOUT_SECONDS = 60.0

SIDES = (["a", "b", CLIENT], ["c", "d", "e", OTHER_CLIENT])
HALVES = (["a", "b", "c", CLIENT], ["d", "e", "f", OTHER_CLIENT])

Fault = Callable[[NetworkCluster, str], None]


def others(cluster: NetworkCluster, name: str) -> list[str]:
    return [node for node in cluster.processes if node != name]


def kill(cluster: NetworkCluster, name: str) -> None:
    cluster.processes[name].kill()


def pause(cluster: NetworkCluster, name: str) -> None:
    cluster.processes[name].pause()


def isolate(cluster: NetworkCluster, name: str) -> None:
    cluster.hosts.isolate(name, *others(cluster, name))


def drop_incoming(cluster: NetworkCluster, name: str) -> None:
    """Drop the packets that other nodes send to this node. Its own packets still arrive."""
    for other in others(cluster, name):
        cluster.hosts.cut_one_way(other, name)


def drop_outgoing(cluster: NetworkCluster, name: str) -> None:
    """Drop the packets that this node sends to other nodes. Their packets still arrive."""
    for other in others(cluster, name):
        cluster.hosts.cut_one_way(name, other)


def lose_packets(cluster: NetworkCluster, name: str) -> None:
    cluster.hosts.lose(name, 0.05)


def slow_down(cluster: NetworkCluster, name: str) -> None:
    cluster.hosts.delay(name, 0.03)


def split_in_two(cluster: NetworkCluster, _: str) -> None:
    """Split the cluster so that each side has clients but lacks an owner quorum for many keys."""
    cluster.hosts.cut_apart(*SIDES)


FAULTS: list[tuple[Fault, str]] = [
    (kill, "c"), (pause, "a"), (isolate, "b"), (drop_incoming, "c"), (drop_outgoing, "a"),
    (lose_packets, "b"), (slow_down, "c"),
]  # fmt: skip


def remove_faults(cluster: NetworkCluster) -> None:
    cluster.hosts.heal()
    for node in cluster.processes.values():
        node.resume()
        if not node.running:
            node.start()


class Phase(NamedTuple):
    """One fault and the recovery from it, as wall-clock times."""

    name: str
    start: float
    healed: float  # When removal of the fault began.
    alike: float  # When all owners had converged. Equals ``healed`` if no owner missed a write.

    @property
    def end(self) -> float:
        """The end of the period in which requests are checked, at least a while after the fault."""
        return max(self.alike, self.healed + CALM_SECONDS)

    def summary(self, probes: Probes) -> str:
        """Return a human-readable summary of how the fault affected the clients."""
        parts = []
        for part, start, end in (
            ("fault", self.start, self.healed),
            ("healing", self.healed, self.end),
        ):
            requests = probes.during(start, end)
            gap = probes.longest_gap(start, end)
            errors = [request.error for request in requests if request.error]
            why = f" ({errors[0]})" if errors else ""
            parts.append(
                f"{part} {len(requests)} operations, {share_within(requests, 1.0):.2%} within 1 s, "
                f"{len(errors)} failed{why}, {gap:.2f} s without a success"
            )
        took = self.alike - self.healed
        return f"{self.name}: {'; '.join(parts)}; alike {took:.2f} s after it was taken away"


def run_fault(
    cluster: NetworkCluster,
    fault: Fault,
    victim: str,
    wanted: Wanted,
    *probes: Probes,
    is_timed: bool,
) -> Phase:
    """Inject a fault for a while, remove it, and wait until all owners have converged.

    Only keys that were written since the last call are timed, because otherwise the measurement
    would mostly be the time to read all keys. The keys in ``wanted`` have converged before. They
    are checked afterwards with a timeout, because a retried write may still arrive a second time.
    """
    start = time.time()
    fault(cluster, victim)
    injected = time.time()
    time.sleep(CUT_SECONDS if fault is split_in_two else FAULT_SECONDS)
    for side in probes:
        side.wait_until_served(injected)
    if fault is split_in_two:
        assert cluster.hints(), "no fallback node has stored a hint"
    fresh: Wanted = {}
    for side in probes:
        fresh |= {key: held for key, held in side.wanted().items() if key not in wanted}
    healed = time.time()
    remove_faults(cluster)
    alike = max(cluster.wait_until_alike(fresh, CONVERGENCE_TIMEOUT_SECONDS), healed)
    wanted |= fresh
    cluster.wait_until_alike(wanted, HEAL_SECONDS if is_timed else CONVERGENCE_TIMEOUT_SECONDS)
    cluster.wait_until_caught_up()
    phase = Phase(f"{fault.__name__} {victim}".strip(), start, healed, alike)
    time.sleep(max(phase.end - time.time(), 0.0))
    return phase


def check_phases(phases: list[Phase], probes: Probes) -> None:
    """Fail if too many requests failed or were slow, or if the owners converged too late."""
    lines = [phase.summary(probes) for phase in phases]
    sys.stdout.write("\n".join([*lines, ""]))  # Shown by ``pytest -s``, and when the test fails.
    for phase, line in zip(phases, lines, strict=True):
        assert probes.clock.at(phase.alike) - probes.clock.at(phase.healed) <= HEAL_SECONDS, line
        for start, end in ((phase.start, phase.healed), (phase.healed, phase.end)):
            assert share_within(probes.during(start, end), 1.0) >= 0.99, line
    assert probes.longest_gap(phases[0].start, phases[-1].end) < 1.0, lines


@pytest.mark.timeout(600)
def test_cluster_stays_available_and_converges_after_any_single_node_fault(is_timed: bool) -> None:
    with network_cluster(3) as cluster:
        wanted = cluster.fill(KEYS)
        cluster.wait_until_alike(wanted, CONVERGENCE_TIMEOUT_SECONDS)
        with cluster.probing() as probes:
            time.sleep(CALM_SECONDS)
            phases = []
            for fault, victim in FAULTS:
                phases.append(run_fault(cluster, fault, victim, wanted, probes, is_timed=is_timed))
        if is_timed:
            check_phases(phases, probes)


@pytest.mark.timeout(600)
def test_both_sides_of_a_network_partition_stay_available_and_converge(is_timed: bool) -> None:
    """Each side can write every key, if only as a hint for an owner on the other side."""
    with network_cluster(5) as cluster:
        wanted = cluster.fill(KEYS)
        cluster.wait_until_alike(wanted, CONVERGENCE_TIMEOUT_SECONDS)
        with (
            cluster.probing(CLIENT, CLIENTS, sloppy=True) as near,
            cluster.probing(OTHER_CLIENT, CLIENTS, sloppy=True) as far,
        ):
            time.sleep(CALM_SECONDS)
            phase = run_fault(cluster, split_in_two, "", wanted, near, far, is_timed=is_timed)
        if is_timed:
            check_phases([phase], near)
            check_phases([phase], far)


@pytest.mark.timeout(900)
@pytest.mark.parametrize("sides", [SIDES, HALVES], ids=["2+3", "3+3"])
def test_replacing_unreachable_nodes_during_a_network_partition_loses_no_write(
    sides: tuple[list[str], list[str]], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The side with most voters takes over the other side's partitions. Both write and delete."""
    monkeypatch.setenv("KVORUM_REPLACE_AFTER_S", "1")
    with network_cluster(sum(map(len, sides)) - 2) as cluster:
        # Until the voters have agreed on their first topology, a change needs all of them.
        wait_until(
            lambda: int(cluster.ask("epoch")) > 1, "the voters have not agreed on a topology"
        )
        wanted = cluster.fill(200)
        seen = sorted(cluster.contexts(list(wanted)[:100]).items())
        with cluster.probing(CLIENT, 1) as near, cluster.probing(OTHER_CLIENT, 1) as far:
            before = int(cluster.ask("epoch"))
            cluster.hosts.cut_apart(*sides)
            start = time.time()
            time.sleep(CUT_SECONDS)
            cluster.delete(dict(seen[::2]), CLIENT)
            cluster.delete(dict(seen[1::2]), OTHER_CLIENT)
            wait_until(
                lambda: int(cluster.ask("epoch")) > before, "no unreachable node was replaced"
            )
            for probes in (near, far):
                probes.wait_until_served(start, {"put"})
            cluster.hosts.heal()
            wanted |= near.wanted() | far.wanted() | {key: [] for key, _ in seen}
        cluster.wait_until_alike(wanted, CONVERGENCE_TIMEOUT_SECONDS)
