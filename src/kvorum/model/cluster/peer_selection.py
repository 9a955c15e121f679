"""Which members a node keeps connections to in a large cluster.

In a small cluster that is all of them. With a thousand members each node would have six thousand
connections, and most would never carry a request. So beyond a number of members a node stays
connected to its **neighbours** only:

- all who hold a partition together with it, in any region, since they exchange records all the
  time;
- the two members beside it on each of some circles, on which all members stand in an order that
  looks random. So everybody has neighbours, also who holds nothing, and news reaches all members in
  a number of steps that grows with the logarithm of their number.

Both are symmetric: who is a neighbour has this node for one. All others are **on call**:
connections to them are opened when they are needed.
"""

from functools import lru_cache
from typing import Final

from xxhash import xxh3_64_intdigest

from kvorum.model.cluster.regions import holders
from kvorum.model.cluster.topology import Topology
from kvorum.model.placement.legacy_fallbacks import written_down

CIRCLES: Final = 3


def members_on_call(topology: Topology, me: int, mesh_members_max: int) -> dict[int, None]:
    """Return everybody but the neighbours of ``me``; nobody in a cluster up to that size."""
    if len(topology.members) <= mesh_members_max:
        return {}
    near = {me: None}
    entries, size = written_down(topology), topology.ring_size
    for number, entry in enumerate(entries):
        if (
            me in entry.owners
            or me in (entry.fallbacks or ())
            or me in entry.keepers
            or me in entry.next_owners
            or me in entry.last_owners
        ):
            for each in entries[number % size :: size]:
                near.update(holders(each))
    members = tuple(member.id for member in topology.members)
    for circle in range(CIRCLES):
        order, places = _circle(members, circle)
        place = places.get(me)
        if place is not None:  # Else it has left, and is about to stop.
            near[order[place - 1]] = near[order[(place + 1) % len(order)]] = None
    return {member: None for member in members if member not in near}


@lru_cache(maxsize=2 * CIRCLES)
def _circle(members: tuple[int, ...], circle: int) -> tuple[list[int], dict[int, int]]:
    """Return the members in the order of a circle, and the place of each."""
    order = sorted(members, key=lambda member: xxh3_64_intdigest(member.to_bytes(2, "big"), circle))
    return order, {member: place for place, member in enumerate(order)}
