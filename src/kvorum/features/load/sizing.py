"""Decides how many nodes a region needs, for ``kvorum_load_ratio`` and ``kvorum status``.

The metric is a ratio of node counts and not of utilizations, because not every size is useful. With
as many zones as replicas, each zone stores all data and receives all writes, so a fourth and a
fifth node leave one zone as busy as before. An autoscaler that followed the mean utilization would
stop at such a size, and one that followed the busiest zone would oscillate. The same holds for
as many machines as replicas.

Utilizations are in thousandths.
"""

from collections.abc import Collection, Mapping
from enum import StrEnum
from typing import Final, NamedTuple

from kvorum.model.cluster.machines import failure_domains
from kvorum.model.cluster.topology import Topology
from kvorum.wire.messages import NodeLoad

FULL: Final = 1_000
DISK_TARGET: Final = 600
# The limit once a dead node has been replaced. It is below the use at which transfers pause.
DISK_AFTER_FAILURE: Final = 800
# A region shrinks only if the remaining nodes stay below this share of their targets, so that a
# small rise of the load does not undo the step.
SHRINK_LIMIT: Final = 850
# Hot keys with a smaller share of the requests are not named as the cause of a busy node.
HOT_SHARE_MIN: Final = 100


class Reason(StrEnum):
    """The reason for the advised size of a region. The values appear in JSON."""

    CPU = "cpu"
    DISK = "disk"
    # For the following reasons, the size is held, whatever the load is.
    MEMBER_DOWN = "member_down"
    RELEASES_DIFFER = "releases_differ"
    REBALANCING = "rebalancing"
    MEASURING = "measuring"
    HOT_KEY = "hot_key"
    OVERLOADED = "overloaded"


class Sizing(NamedTuple):
    """The number of running nodes in a region, and the number that it should have."""

    nodes: int
    needed: int
    reason: Reason

    @property
    def is_held(self) -> bool:
        return self.reason not in (Reason.CPU, Reason.DISK)

    @property
    def ratio(self) -> float:
        """The metric. It is rounded down, because autoscalers round the resulting size up."""
        return 1.0 if self.needed == self.nodes else FULL * self.needed // self.nodes / FULL


def size_region(
    view: Topology, down: Collection[int], loads: Mapping[int, NodeLoad | None]
) -> Sizing:
    """Return the sizing of the region in ``view``.

    ``loads`` may cover only a sample of the running members. It has None for a member that
    does not measure its load.
    """
    nodes = sum(member.id not in down for member in view.members)
    known = [load for load in loads.values() if load is not None]
    running = [member for member in view.members if member.id not in down]
    zones = {member.zone for member in running}
    machines = set(failure_domains(running).values())
    step = view.n if len(zones) == view.n or len(machines) == view.n < nodes else 1
    if any(load.lacks_space for load in known):
        # Holding the size until the moves have finished would hold it forever.
        needed = _size_for(_disk_demand(nodes, known, view.n, step), FULL, step)
        if needed > nodes:
            return Sizing(nodes, needed, Reason.DISK)
    # A dead member that has been replaced owns nothing, although it stays in the topology.
    if down and any(owner in down for entry in view.partitions for owner in entry.owners):
        return Sizing(nodes, nodes, Reason.MEMBER_DOWN)
    if len(known) < len(loads) or len({load.release for load in known}) > 1:
        return Sizing(nodes, nodes, Reason.RELEASES_DIFFER)
    if is_rebalancing(view, down):
        return Sizing(nodes, nodes, Reason.REBALANCING)
    if not known or not all(load.is_steady for load in known):
        return Sizing(nodes, nodes, Reason.MEASURING)
    return _size_by_load(nodes, known, view.n, step)


def is_rebalancing(view: Topology, down: Collection[int]) -> bool:
    """Return whether partitions move, or a running member is about to receive or give up some."""
    owners: set[int] = set()
    for entry in view.partitions:
        if entry.others or (entry.keepers and any(node not in down for node in entry.keepers)):
            return True
        owners.update(entry.owners)
    running = [member for member in view.members if member.id not in down]
    return any(member.state or member.id not in owners for member in running)


def _size_for(demand: int, limit: int, step: int) -> int:
    return -(-demand // (limit * step)) * step


def _disk_demand(nodes: int, loads: list[NodeLoad], replicas: int, step: int) -> int:
    """Return the thousandths of nodes that the data needs, both now and after one failure."""
    demand = sum(FULL * load.disk // DISK_TARGET for load in loads) * nodes // len(loads)
    if demand <= FULL * replicas:
        return demand  # Any node can hold all data.
    # If each zone stores all data, a dead node's share stays in its zone, so each needs a spare.
    return max(demand, demand * DISK_TARGET // DISK_AFTER_FAILURE + FULL * step)


def _size_by_load(nodes: int, loads: list[NodeLoad], fewest: int, step: int) -> Sizing:
    # A demand is the number of nodes that would be exactly at their target, in thousandths.
    cpu = sum(FULL * load.busy // load.busy_target for load in loads) * nodes // len(loads)
    disk = _disk_demand(nodes, loads, fewest, step)
    # The requests for a hot key stay on its owners, so further nodes can take only the others.
    requests = max(sum(load.requests for load in loads), 1)
    hot_share = FULL * sum(load.hot_requests for load in loads) // requests
    divisible = cpu * (FULL - hot_share) // FULL
    if (larger := _size_for(max(divisible, disk), FULL, step)) > nodes:
        return Sizing(nodes, larger, Reason.DISK if disk > divisible else Reason.CPU)
    is_any_busy = any(load.busy > load.busy_target for load in loads)
    if is_any_busy and hot_share >= HOT_SHARE_MIN:
        return Sizing(nodes, nodes, Reason.HOT_KEY)
    # A node that waits for its disk or for a core uses little CPU time, but has none to spare.
    if any(load.is_overloaded for load in loads):
        return Sizing(nodes, nodes, Reason.OVERLOADED)
    reason = Reason.DISK if disk > cpu else Reason.CPU
    if is_any_busy or any(load.disk > DISK_TARGET for load in loads):
        return Sizing(nodes, nodes, reason)
    smaller = max(_size_for(max(cpu, disk), SHRINK_LIMIT, step), fewest)
    return Sizing(nodes, min(smaller, nodes), reason)
