"""Derives the fallback nodes for a topology of format 1, which does not list them."""

from collections.abc import Mapping, Sequence

import msgspec

from kvorum.model.cluster.topology import FOUNDING_FORMAT, Member, PartitionEntry, Topology
from kvorum.model.placement.rebalance import LISTED_FALLBACKS


def entries_with_fallbacks(topology: Topology) -> tuple[PartitionEntry, ...]:
    """Return the partition assignments with their fallback nodes filled in.

    Topology format 1 does not list fallback nodes, so they are derived from the ring.
    """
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

    This walks along the ring and collects the owners of the following partitions. It prefers owners
    in the zones that are least represented in the preference list so far. (Dynamo paper, section
    4.3.)
    """
    chosen = dict.fromkeys(owners[partition])
    in_zone: dict[str, int] = dict.fromkeys(zone_of.values(), 0)
    free = dict(in_zone)  # For each zone, the number of members that are not in the list yet.
    for member, zone in zone_of.items():
        if member in chosen:
            in_zone[zone] += 1
        else:
            free[zone] += 1
    fallbacks: list[int] = []
    count = len(owners)
    while len(fallbacks) < limit and len(chosen) < len(zone_of):
        least = min(in_zone[zone] for zone in in_zone if free[zone])
        next_fallback = 0
        for step in range(1, count):
            for member in owners[(partition + step) % count]:
                zone = zone_of[member]
                if member not in chosen and in_zone[zone] == least:
                    next_fallback = member
                    break
            if next_fallback:
                break
        # Walking the ring found no candidate, because no remaining member of these zones owns a
        # partition. Take the member with the lowest id.
        if not next_fallback:
            next_fallback = min(
                member
                for member, zone in zone_of.items()
                if member not in chosen and in_zone[zone] == least
            )
        chosen[next_fallback] = None
        fallbacks.append(next_fallback)
        in_zone[zone_of[next_fallback]] += 1
        free[zone_of[next_fallback]] -= 1
    return fallbacks
