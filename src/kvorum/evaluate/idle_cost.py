"""Measure the cost of an idle node, and how long membership changes take to reach all nodes.

For the second measurement, one node loses power, and a new node joins and leaves. The tables are
nearly empty, so moving data takes almost no time.
"""

import time
from collections.abc import Callable
from typing import Final, NamedTuple

from kvorum.evaluate.workload import ExperimentCluster
from kvorum.model.cluster.member_status import MemberState
from kvorum.simulator.faults.membership_changes import add_member, decommission
from kvorum.simulator.plans.plan import SECOND
from kvorum.simulator.simulation import World

SETTLING: Final = 12.0  # The seconds that a new cluster is given to agree on its first topology.
IDLE_SECONDS: Final = 3.0
# The interval at which the experiment checks whether a change has reached all nodes.
STEP: Final = SECOND // 50
TIMEOUT: Final = 60 * SECOND


class Idle(NamedTuple):
    """The cost of a node without client requests."""

    cpu: float  # The CPU seconds that the node uses per second.
    sent_bytes: float  # The bytes that the node sends per second.
    connections: float  # The number of outgoing and incoming connections.


class PropagationTimes(NamedTuple):
    """The time in seconds until the last member learns of a failure, a join and a leave."""

    death: float
    join: float
    leave: float


def measure_idle(cluster: ExperimentCluster) -> Idle:
    """Measure a cluster that has just started and has not served any clients."""
    network = cluster.world.network
    cluster.run(SETTLING)
    cpu, sent = time.process_time(), network.sent_bytes
    cluster.run(IDLE_SECONDS)
    cpu, sent = time.process_time() - cpu, network.sent_bytes - sent
    nodes = len(cluster.world.machines)
    node_seconds = nodes * IDLE_SECONDS
    return Idle(cpu / node_seconds, sent / node_seconds, 2 * len(network.connections) / nodes)


def measure_propagation(cluster: ExperimentCluster) -> PropagationTimes:
    """Crash and restart one member, then add and remove another, and time each change."""
    world = cluster.world
    dead = world.machines[len(world.machines) // 2 + 1]
    dead.lose_power()
    death = _until(cluster, lambda: _all_believe(cluster, dead.member))
    dead.start()
    cluster.run(1)
    newcomer = add_member(world)
    join = _until_named(cluster, newcomer, True)
    _until(cluster, lambda: _has_share(world, newcomer))
    (machine,) = [candidate for candidate in world.machines.values() if candidate.name == newcomer]
    return PropagationTimes(death, join, _until_named(cluster, decommission(world, machine), False))


def _has_share(world: World, name: str) -> bool:
    """Return whether the member owns partitions and all partition moves have finished."""
    topology = world.ring.topology
    member = topology.named(name)
    assert member is not None
    is_still = all(ring.is_stable for ring in (world.ring, *world.remote_rings))
    return is_still and any(member.id in entry.owners for entry in topology.partitions)


def _all_believe(cluster: ExperimentCluster, dead: int) -> bool:
    for process in cluster.world.running:
        belief = process.node.members.of(dead)
        if belief is None or belief.state < MemberState.DEAD:
            return False
    return True


def _until_named(cluster: ExperimentCluster, name: str, is_named: bool) -> float:
    """Return the seconds until all nodes have learned that a member joined or left.

    ``is_named`` says whether to wait for the member to appear in their topologies or to disappear.
    """

    def all_know() -> bool:
        topologies = [process.node.ring.topology for process in cluster.world.running]
        return all((topology.named(name) is not None) == is_named for topology in topologies)

    return _until(cluster, all_know)


def _until(cluster: ExperimentCluster, is_done: Callable[[], bool]) -> float:
    schedule = cluster.world.schedule
    began = schedule.now
    while not is_done():
        assert schedule.now < began + TIMEOUT, "a membership change did not reach all nodes"
        schedule.run_until(schedule.now + STEP)
    return (schedule.now - began) / SECOND
