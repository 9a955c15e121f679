"""The regions of a cluster: each has owners of its own for every partition.

To clients, and to nearly all code of a node, a region looks like a whole cluster. So a *view* of
the topology is what it would be if there was nothing but one region, and whoever plans where copies
go plans each view by itself. *Near* is what belongs to one's own region, *far* what belongs to
others.

One region is *home*: there the voters are. With three or more regions, one voter stands in each of
three, the first one at home.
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
)

Entries = tuple[PartitionEntry, ...]
HOME: Final = "home"  # what people call the region without a name


def region_from_text(text: str) -> str:
    """Return the region that a person has named."""
    return "" if text == HOME else text


def region_name(region: str) -> str:
    """Return the name of a region for people."""
    return region or HOME


def home_of(members: Sequence[Member], voters: Sequence[int]) -> str:
    """Return the region that is home: that of the first voter, or of the first member at first.

    It stays home when that voter leaves, as long as anybody stays there.
    """
    staying = [member for member in members if not member.state] or members
    there = {member.region: None for member in staying}
    region_of = {member.id: member.region for member in members if member.region in there}
    return next((region_of[each] for each in voters if each in region_of), staying[0].region)


def region_at(topology: Topology, member: int) -> str:
    """Return the region whose owners concern a member.

    That is its own or, if all of that one go, the region for which it keeps what it has, also when
    others have founded one of the same name meanwhile.
    """
    regions = topology.regions
    if len(regions) == 1:
        return regions[0]
    own = next((each for each in topology.members if each.id == member), None)
    if own is not None and own.region in regions and not own.state:
        return own.region
    for region in regions:
        if (own is None or region != own.region) and any(
            member in entry.keepers for entry in entries_of(topology, region)
        ):
            return region
    return own.region if own is not None and own.region in regions else regions[0]


def entries_of(topology: Topology, region: str) -> Entries:
    """Return the entries of one region, in the order of the ring."""
    regions = topology.regions
    if len(regions) == 1:
        return topology.partitions
    size = topology.ring_size
    at = regions.index(region) * size
    return topology.partitions[at : at + size]


def view_of(topology: Topology, region: str) -> Topology:
    """Return the topology as it would be if there was only this region.

    Members that go with all of their region, and keep something for this one, are not in it.
    """
    if needed_format(topology.members, topology.removals) == TOPOLOGY_FORMAT:
        return topology
    members = tuple([each for each in topology.members if each.region == region])
    there = {member.id: None for member in members}

    def among(entry: PartitionEntry) -> PartitionEntry:
        if all(each in there for each in entry.keepers):
            return entry
        keepers = tuple([each for each in entry.keepers if each in there])
        return msgspec.structs.replace(entry, keepers=keepers)

    return msgspec.structs.replace(
        topology,
        members=tuple([msgspec.structs.replace(member, region="") for member in members]),
        partitions=tuple([among(entry) for entry in entries_of(topology, region)]),
        voters=tuple([each for each in topology.voters if each in there]),
        format=TOPOLOGY_FORMAT,
        removals=(),
        home_change=None,
    )


def views_of(topology: Topology) -> list[Topology]:
    """Return the view of each region, in their order."""
    return [view_of(topology, region) for region in topology.regions]


def arranged(entries: Entries, before: Sequence[Member], after: Sequence[Member]) -> Entries:
    """Return the entries in the order of another set of regions; those of new ones are empty."""
    regions, wanted = regions_of(before), regions_of(after)
    if regions == wanted:
        return entries
    size = len(entries) // len(regions)
    runs = {region: entries[at * size : (at + 1) * size] for at, region in enumerate(regions)}
    none = (PartitionEntry((), fallbacks=()),) * size
    return tuple([entry for region in wanted for entry in runs.get(region, none)])


def succeeded(
    entries: Entries, before: Sequence[Member], after: Sequence[Member], home: str, epoch: int
) -> Entries:
    """Return the entries of all regions, after some have come or gone with their members.

    The first member of a new region owns everything there. Whoever held anything in a region that
    goes is a keeper at home, until the owners there have what it has.
    """
    regions, wanted = regions_of(before), regions_of(after)
    if regions == wanted:
        return entries
    made = arranged(entries, before, after)
    size = len(entries) // len(regions)
    for region in wanted:
        if region not in regions:
            first = next(each.id for each in after if each.region == region and not each.state)
            run = (PartitionEntry((first,), epoch=epoch, fallbacks=()),) * size
            at = wanted.index(region) * size
            made = made[:at] + run + made[at + size :]
    lost = {each.id: None for each in after if each.state == "lost"}
    at = wanted.index(home) * size
    for place, region in enumerate(regions):
        if region not in wanted:
            gone = entries[place * size : (place + 1) * size]
            # They are others than before in any case: no reap round may go on without the region.
            run = tuple(
                [
                    msgspec.structs.replace(
                        entry,
                        epoch=epoch,
                        keepers=(
                            *entry.keepers,
                            *[m for m in holders(old) if m not in lost and m not in holders(entry)],
                        ),
                    )
                    for entry, old in zip(made[at : at + size], gone, strict=True)
                ]
            )
            made = made[:at] + run + made[at + size :]
    return made


def holders(entry: PartitionEntry) -> dict[int, None]:
    """Return all members that may have a record of the partition in this region."""
    lists = (entry.owners, entry.others, entry.fallbacks or (), entry.keepers)
    return {member: None for members in lists for member in members}
