"""Selects the members to which a node keeps permanent connections.

A small cluster is a full mesh. With a thousand members, however, each node would have six thousand
connections, most of which would never carry a request. Above a size limit, a node therefore stays
connected only to its **neighbors**:

- all members that are assigned to one of the node's partitions, in any region, because these
  nodes exchange records all the time;
- the two adjacent members on each of several circles, each of which orders all members
  pseudo-randomly. This gives neighbors even to a node without partitions, and lets gossip reach
  all members in a number of rounds that is logarithmic in the size of the cluster.

Both relations are symmetric: if A is a neighbor of B, then B is a neighbor of A. Connections to all
other members are opened **on demand**.
"""

from functools import lru_cache
from typing import Final

from xxhash import xxh3_64_intdigest

from kvorum.model.cluster.regions import holders
from kvorum.model.cluster.topology import Topology
from kvorum.model.placement.derived_fallbacks import entries_with_fallbacks

CIRCLES: Final = 3


def on_demand_members(topology: Topology, me: int, mesh_members_max: int) -> dict[int, None]:
    """Return the members to which ``me`` keeps no permanent connection.

    The result is empty in a cluster of at most ``mesh_members_max`` members.
    """
    if len(topology.members) <= mesh_members_max:
        return {}
    neighbors = {me: None}
    entries, size = entries_with_fallbacks(topology), topology.ring_size
    for number, entry in enumerate(entries):
        if (
            me in entry.owners
            or me in (entry.fallbacks or ())
            or me in entry.keepers
            or me in entry.next_owners
            or me in entry.last_owners
        ):
            for regional_entry in entries[number % size :: size]:
                neighbors.update(holders(regional_entry))
    members = tuple(member.id for member in topology.members)
    for circle in range(CIRCLES):
        order, positions = _circle(members, circle)
        position = positions.get(me)
        # A node has no position if it has left the cluster and is about to stop.
        if position is not None:
            neighbors[order[position - 1]] = neighbors[order[(position + 1) % len(order)]] = None
    return {member: None for member in members if member not in neighbors}


@lru_cache(maxsize=2 * CIRCLES)
def _circle(members: tuple[int, ...], circle: int) -> tuple[list[int], dict[int, int]]:
    """Return the members in a pseudo-random order, and each member's index in that order.

    Each value of ``circle`` gives a different order.
    """
    order = sorted(members, key=lambda member: xxh3_64_intdigest(member.to_bytes(2, "big"), circle))
    return order, {member: position for position, member in enumerate(order)}
