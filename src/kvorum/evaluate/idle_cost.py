"""Measure the cost of an idle node, and how long membership changes take to reach all nodes.

For the second measurement, one node loses power, and a new node joins and leaves. The tables are
nearly empty, so moving data takes almost no time.
"""

import time
from collections.abc import Callable
from typing import Final, NamedTuple

from kvorum.evaluate.workload import Crowd
from kvorum.model.cluster.member_status import State
from kvorum.simulator.faults.membership_changes import let_go, let_in
from kvorum.simulator.plans.plan import SECOND
from kvorum.simulator.simulation import World

SETTLING: Final = 12.0  # seconds for a new cluster to agree on its first topology
IDLE_SECONDS: Final = 3.0
STEP: Final = SECOND // 50  # polling interval
PATIENCE: Final = 60 * SECOND


class Idle(NamedTuple):
    """The cost of a node without client requests."""

    cpu: float  # CPU seconds per second
    sent_bytes: float  # per second
    connections: float  # outgoing and incoming


class News(NamedTuple):
    """The time in seconds until the last member learns of a failure, a join and a leave."""

    death: float
    join: float
    leave: float


def measure_idle(crowd: Crowd) -> Idle:
    """Measure a cluster that has just started and has not served any clients."""
    network = crowd.world.network
    crowd.run(SETTLING)
    cpu, sent = time.process_time(), network.sent_bytes
    crowd.run(IDLE_SECONDS)
    cpu, sent = time.process_time() - cpu, network.sent_bytes - sent
    nodes = len(crowd.world.machines)
    each = nodes * IDLE_SECONDS
    return Idle(cpu / each, sent / each, 2 * len(network.connections) / nodes)


def measure_news(crowd: Crowd) -> News:
    """Crash and restart one member, then add and remove another, and time each change."""
    world = crowd.world
    dead = world.machines[len(world.machines) // 2 + 1]
    dead.lose_power()
    death = _until(crowd, lambda: _all_believe(crowd, dead.member))
    dead.start()
    crowd.run(1)
    newcomer = let_in(world)
    join = _until_named(crowd, newcomer, True)
    _until(crowd, lambda: _has_share(world, newcomer))
    (machine,) = [each for each in world.machines.values() if each.name == newcomer]
    return News(death, join, _until_named(crowd, let_go(world, machine), False))


def _has_share(world: World, name: str) -> bool:
    """Return whether the member owns partitions and all partition moves have finished."""
    topology = world.ring.topology
    member = topology.named(name)
    assert member is not None
    is_still = all(ring.is_still for ring in (world.ring, *world.far_rings))
    return is_still and any(member.id in entry.owners for entry in topology.partitions)


def _all_believe(crowd: Crowd, dead: int) -> bool:
    for process in crowd.world.running:
        belief = process.node.members.of(dead)
        if belief is None or belief.state < State.DEAD:
            return False
    return True


def _until_named(crowd: Crowd, name: str, is_named: bool) -> float:
    """Return the seconds until every node's topology contains the member, or until none does."""

    def all_know() -> bool:
        topologies = [each.node.ring.topology for each in crowd.world.running]
        return all((each.named(name) is not None) == is_named for each in topologies)

    return _until(crowd, all_know)


def _until(crowd: Crowd, is_done: Callable[[], bool]) -> float:
    schedule = crowd.world.schedule
    began = schedule.now
    while not is_done():
        assert schedule.now < began + PATIENCE, "a membership change did not reach all nodes"
        schedule.run_until(schedule.now + STEP)
    return (schedule.now - began) / SECOND
