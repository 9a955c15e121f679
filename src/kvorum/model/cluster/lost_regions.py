"""Regions that a person has given up as lost, and which topology succeeds which after that.

In a cut nobody can tell whether a region is lost, or only out of reach. So whoever is given up may
live, and may even have given up the other side. Higher epochs cannot settle this: a topology lists
the regions that were given up on the way to it, and succeeds another one only if its list begins
with the other's. Who was given up has no say, and topologies whose lists fork belong to clusters
that never mix.
"""

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import Final

from kvorum.model.cluster.regions import region_name
from kvorum.model.cluster.topology import CLUSTER_ID_BYTES, Member, Topology, regions_of
from kvorum.model.cluster.topology_history import removal_note

GIVEN_UP: Final = "given up as lost"  # so begins what nodes say that stand still
ADDRESSES_MAX: Final = 3  # that a text names
UNIX_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


def removals_after(before: Topology, members: Sequence[Member]) -> tuple[str, ...]:
    """Return the list of the next epoch, which has these members.

    A region is given up when all of its members are lost. One that leaves is none of these.
    """
    staying = regions_of(members)
    gone = [
        region
        for region in before.regions
        if region not in staying
        and all(member.state == "lost" for member in members if member.region == region)
    ]
    return (*before.removals, *gone)


def begins_with(removals: Sequence[str], others: Sequence[str]) -> bool:
    """Return whether a topology with ``removals`` may succeed one with the ``others``."""
    return tuple(removals[: len(others)]) == tuple(others)


def is_newer(topology: Topology, other: Topology) -> bool:
    """Return whether a topology succeeds another one, directly or not."""
    if topology.removals == other.removals:
        return topology.epoch > other.epoch
    return begins_with(topology.removals, other.removals)


def line_of(topology: Topology) -> bytes:
    """Return the cluster's id and the list, as both sides of a connection compare them."""
    return topology.cluster_id + b"".join([b"%s/" % name.encode() for name in topology.removals])


def removals_text(line: bytes) -> str:
    """Return the regions that ``line_of`` has put behind the cluster's id, for people."""
    return regions_text(line[CLUSTER_ID_BYTES:].decode(errors="replace").split("/")[:-1])


def is_active(topology: Topology, member: int) -> bool:
    """Return whether a member is one of the cluster, and not lost. Its id alone counts."""
    return any(each.id == member and each.state != "lost" for each in topology.members)


def is_given_up(topology: Topology, before: Topology, member: int) -> bool:
    """Return whether ``topology`` was made by giving up the region that a member has ``before``.

    Or by somebody who had not heard of the member, as where the region given up has let it in.
    """
    own = next((each for each in before.members if each.id == member), None)
    if own is None:
        return False  # It has left, and is about to stop.
    removed = topology.removals[len(before.removals) :]
    if own.region in removed:
        return not is_active(topology, member)
    return bool(removed) and is_unheard_of(topology, before, member)


def is_unheard_of(topology: Topology, before: Topology, member: int) -> bool:
    """Return whether a member has never been one there; another node may have the same id."""
    name = next((each.name for each in before.members if each.id == member), "")
    there = next((each.name for each in topology.members if each.id == member), None)
    return member >= topology.next_member if there is None else there != name


def removal_text(topology: Topology, region: str) -> str:
    """Return when, and by whom, a region was given up as lost."""
    text = f"{GIVEN_UP} by {regions_text(topology.regions)}"
    for note in reversed(topology.history):
        if removal_note(region) in note.why.split("; "):
            return f"{text} at {_moment_text(note.at)}"
    return text  # That was long ago.


def _moment_text(wall: int) -> str:
    """Return a moment as people read it, such as ``2026-12-23 10:40 UTC``."""
    return f"{UNIX_EPOCH + timedelta(microseconds=wall):%Y-%m-%d %H:%M} UTC"


def standing_text(by: Topology, before: Topology, member: int) -> str:
    """Return why a member stands still that ``by`` has given up, and what to do about it."""
    own = next(each.region for each in before.members if each.id == member)
    regions, goes = regions_text(by.regions), "go" if len(by.regions) > 1 else "goes"
    addresses = ", ".join(each.address for each in by.staying[:ADDRESSES_MAX])
    removed = by.removals[len(before.removals) :]
    if own not in removed:
        return (
            f"{removal_text(by, removed[0])}: {regions_text(removed)}. Nobody there had heard that "
            "this node was let in, so it is no member. It serves nobody, and keeps all its data. "
            f"{regions} {goes} on at {addresses}: let it join anew, with an empty data directory"
        )
    return (
        f"{removal_text(by, own)}. This node serves nobody, and keeps all its data. {regions} "
        f"{goes} on at {addresses}. If that was wrong, kvorum topology recover --without-region "
        f"{','.join(map(region_name, by.regions))} lets {region_name(own)} go on here, too"
    )


def fenced_text(by: Topology, before: Topology, member: int) -> str:
    """Return why a fenced member refuses requests, for applications.

    Unlike ``standing_text``, this suggests no command that changes the cluster.
    """
    own = next(each.region for each in before.members if each.id == member)
    removed = by.removals[len(before.removals) :]
    addresses = ", ".join(each.address for each in by.staying[:ADDRESSES_MAX])
    return (
        f"{removal_text(by, own if own in removed else removed[0])}. This node is fenced and "
        f"serves no requests. Connect to {regions_text(by.regions)} at {addresses} "
        "(kvorum status shows details)"
    )


def regions_text(regions: Sequence[str]) -> str:
    """Return the names of regions as a sentence has them."""
    return " and ".join(map(region_name, regions))


def forked_text(topology: Topology, given: Topology) -> str:
    """Return what is wrong with data that has ``topology`` where a node is ``given`` another."""
    shared = 0
    while topology.removals[shared] == given.removals[shared]:
        shared += 1
    region = given.removals[shared]
    return (
        f"this is data of the region {region_name(region)}, {removal_text(given, region)}. Move it "
        "away, and let the node join anew"
    )
