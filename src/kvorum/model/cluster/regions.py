"""The regions of a cluster. Each region has its own owners for every partition.

To clients, and to nearly all of a node's code, a region looks like a complete cluster. The *view*
of a region is the topology as it would be if the other regions did not exist. Replica placement is
planned separately for each view.

One region is the *primary region* (``home`` in stored fields and some names). The voters, which
decide on topology changes, are in that region. With three or more regions, three regions have one
voter each, and the first voter is in the primary region.
"""

from collections.abc import Sequence
from typing import Final

import msgspec

from kvorum.model.cluster.topology import (
    TOPOLOGY_FORMAT,
    Member,
    PartitionEntry,
    Topology,
    needed_format,
    regions_of,
    with_remaining_skips,
)

Entries = tuple[PartitionEntry, ...]
HOME: Final = "home"  # The display name of the default region, whose stored name is empty.


def region_from_text(text: str) -> str:
    """Convert the name of a region, as a user writes it, to its stored name."""
    return "" if text == HOME else text


def region_name(region: str) -> str:
    """Return the display name of a region."""
    return region or HOME


def primary_region_of(members: Sequence[Member], voters: Sequence[int]) -> str:
    """Return the primary region, which is the region of the first voter.

    Voters are the members that decide on topology changes. If there are none, the first member is
    used. If the first voter is leaving, its region remains the primary region as long as any member
    stays in it.
    """
    staying = [member for member in members if not member.state] or members
    remaining_regions = {member.region: None for member in staying}
    region_of = {
        member.id: member.region for member in members if member.region in remaining_regions
    }
    return next((region_of[voter] for voter in voters if voter in region_of), staying[0].region)


def working_region(topology: Topology, member: int) -> str:
    """Return the region whose partition assignments apply to a member.

    Normally this is the member's own region. If the member's region is being removed, the result is
    the region that takes over the member's data. This holds even if a new region has since been
    added under the name of the removed one.
    """
    regions = topology.regions
    if len(regions) == 1:
        return regions[0]
    own_member = next((candidate for candidate in topology.members if candidate.id == member), None)
    if own_member is not None and own_member.region in regions and not own_member.state:
        return own_member.region
    for region in regions:
        if (own_member is None or region != own_member.region) and any(
            member in entry.keepers for entry in entries_of(topology, region)
        ):
            return region
    return (
        own_member.region if own_member is not None and own_member.region in regions else regions[0]
    )


def entries_of(topology: Topology, region: str) -> Entries:
    """Return the partition assignments of one region, in ring order."""
    regions = topology.regions
    if len(regions) == 1:
        return topology.partitions
    size = topology.ring_size
    start = regions.index(region) * size
    return topology.partitions[start : start + size]


def view_of(topology: Topology, region: str) -> Topology:
    """Return the topology as it would be if ``region`` were the only region.

    The view omits members of a removed region that are still draining their data into this one.
    """
    if needed_format(topology.members, topology.removals) == TOPOLOGY_FORMAT:
        return topology
    members = tuple([node for node in topology.members if node.region == region])
    member_ids = {member.id: None for member in members}

    def among(entry: PartitionEntry) -> PartitionEntry:
        if all(node in member_ids for node in entry.keepers):
            return entry
        keepers = tuple([node for node in entry.keepers if node in member_ids])
        return with_remaining_skips(entry, msgspec.structs.replace(entry, keepers=keepers))

    return msgspec.structs.replace(
        topology,
        members=tuple([msgspec.structs.replace(member, region="") for member in members]),
        partitions=tuple([among(entry) for entry in entries_of(topology, region)]),
        voters=tuple([node for node in topology.voters if node in member_ids]),
        format=TOPOLOGY_FORMAT,
        removals=(),
        home_change=None,
    )


def views_of(topology: Topology) -> list[Topology]:
    """Return one single-region topology for each region, in the order of ``topology.regions``."""
    return [view_of(topology, region) for region in topology.regions]


def rearrange_regions(
    entries: Entries, before: Sequence[Member], after: Sequence[Member]
) -> Entries:
    """Reorder the partition assignments to match the regions of the members in ``after``.

    A new region gets empty assignments.
    """
    regions, new_regions = regions_of(before), regions_of(after)
    if regions == new_regions:
        return entries
    size = len(entries) // len(regions)
    by_region = {
        region: entries[index * size : (index + 1) * size] for index, region in enumerate(regions)
    }
    unassigned = (PartitionEntry((), fallbacks=()),) * size
    return tuple([entry for region in new_regions for entry in by_region.get(region, unassigned)])


def apply_region_changes(
    entries: Entries,
    before: Sequence[Member],
    after: Sequence[Member],
    primary_region: str,
    epoch: int,
) -> Entries:
    """Return the partition assignments of all regions after regions were added or removed.

    The first member of a new region owns all partitions in that region. The members of a removed
    region are listed in the primary region as former replicas that must hand over their data, until
    the owners in the primary region have all of it.
    """
    regions, new_regions = regions_of(before), regions_of(after)
    if regions == new_regions:
        return entries
    updated = rearrange_regions(entries, before, after)
    size = len(entries) // len(regions)
    for region in new_regions:
        if region not in regions:
            first = next(
                member.id for member in after if member.region == region and not member.state
            )
            region_entries = (PartitionEntry((first,), epoch=epoch, fallbacks=()),) * size
            start = new_regions.index(region) * size
            updated = updated[:start] + region_entries + updated[start + size :]
    lost = {member.id: None for member in after if member.state == "lost"}
    start = new_regions.index(primary_region) * size
    for index, region in enumerate(regions):
        if region not in new_regions:
            removed_entries = entries[index * size : (index + 1) * size]
            # Stamp every partition assignment with the new epoch, even if its nodes are unchanged.
            # The change of epoch aborts any tombstone removal in progress. Such a removal must not
            # complete without the members of the removed region.
            region_entries = tuple(
                [
                    msgspec.structs.replace(
                        entry,
                        epoch=epoch,
                        keepers=(
                            *entry.keepers,
                            *[m for m in holders(old) if m not in lost and m not in holders(entry)],
                        ),
                    )
                    for entry, old in zip(
                        updated[start : start + size], removed_entries, strict=True
                    )
                ]
            )
            updated = updated[:start] + region_entries + updated[start + size :]
    return updated


def holders(entry: PartitionEntry) -> dict[int, None]:
    """Return all members that may store records of the partition in this region."""
    lists = (entry.owners, entry.others, entry.fallbacks or (), entry.keepers)
    return {member: None for members in lists for member in members}
