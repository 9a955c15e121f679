"""Who replaces the owners of a partition in a topology of format 1, which lists no fallbacks."""

from collections.abc import Mapping, Sequence

import msgspec

from kvorum.model.cluster.topology import FOUNDING_FORMAT, Member, PartitionEntry, Topology
from kvorum.model.placement.rebalance import LISTED_FALLBACKS


def written_down(topology: Topology) -> tuple[PartitionEntry, ...]:
    """Return the entries with their fallbacks, also where these follow from the neighbours."""
    entries = topology.partitions
    if topology.format > FOUNDING_FORMAT:
        return entries
    owners = [entry.owners for entry in entries]
    zone_of = {member.id: member.zone for member in sorted(topology.members, key=_by_id)}
    return tuple(
        msgspec.structs.replace(
            entry, fallbacks=tuple(walk_fallbacks(owners, zone_of, number, LISTED_FALLBACKS))
        )
        for number, entry in enumerate(entries)
    )


def _by_id(member: Member) -> int:
    return member.id


def walk_fallbacks(
    owners: Sequence[Sequence[int]], zone_of: Mapping[int, str], partition: int, limit: int
) -> list[int]:
    """Return up to ``limit`` fallbacks of a partition, in the order in which they replace owners.

    The walk goes along the ring and takes the owners of the next partitions as it meets them,
    first those in zones with the fewest nodes of the list so far. (Dynamo paper, section 4.3.)
    """
    taken = dict.fromkeys(owners[partition])
    in_zone: dict[str, int] = dict.fromkeys(zone_of.values(), 0)
    free = dict(in_zone)  # members of each zone that are not in the list yet
    for member, zone in zone_of.items():
        if member in taken:
            in_zone[zone] += 1
        else:
            free[zone] += 1
    fallbacks: list[int] = []
    count = len(owners)
    while len(fallbacks) < limit and len(taken) < len(zone_of):
        least = min(in_zone[zone] for zone in in_zone if free[zone])
        found = 0
        for step in range(1, count):
            for member in owners[(partition + step) % count]:
                zone = zone_of[member]
                if member not in taken and in_zone[zone] == least:
                    found = member
                    break
            if found:
                break
        if not found:  # Nobody of these zones owns anything: the lowest id goes first.
            found = min(
                member
                for member, zone in zone_of.items()
                if member not in taken and in_zone[zone] == least
            )
        taken[found] = None
        fallbacks.append(found)
        in_zone[zone_of[found]] += 1
        free[zone_of[found]] -= 1
    return fallbacks
