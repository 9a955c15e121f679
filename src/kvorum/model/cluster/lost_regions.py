"""Tracks the regions that an operator declared lost, and orders topologies accordingly.

During a network partition, a lost region cannot be told from an unreachable one. A region that was
declared lost may therefore still be running, and may even have declared the other side lost.
Comparing epochs cannot resolve this conflict, because both sides keep raising theirs.

Instead, each topology lists all regions that were declared lost in its history (``removals``). A
topology supersedes another only if its list starts with the other's list. The topologies of a lost
region thus never override those of the survivors. If two lists diverge, the topologies belong to
different *lineages*, which are separate clusters that never exchange data.
"""

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from typing import Final

from kvorum.model.cluster.regions import region_name
from kvorum.model.cluster.topology import CLUSTER_ID_BYTES, Member, Topology, regions_of
from kvorum.model.cluster.topology_history import removal_note

# The errors of a fenced node (one that refuses requests because its region was declared lost) start
# with this text. Clients look for it, so it must not change.
GIVEN_UP: Final = "given up as lost"
ADDRESSES_MAX: Final = 3  # The maximum number of addresses that an error message lists.
UNIX_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)


def removals_after(before: Topology, members: Sequence[Member]) -> tuple[str, ...]:
    """Return the list of lost regions for the next topology, which has ``members``.

    A region counts as lost when all of its members are lost. A region that leaves in an orderly way
    is not added to the list.
    """
    staying = regions_of(members)
    lost_regions = [
        region
        for region in before.regions
        if region not in staying
        and all(member.state == "lost" for member in members if member.region == region)
    ]
    return (*before.removals, *lost_regions)


def extends_removals(removals: Sequence[str], prefix: Sequence[str]) -> bool:
    """Return whether the list of lost regions ``removals`` starts with the list ``prefix``."""
    return tuple(removals[: len(prefix)]) == tuple(prefix)


def is_newer(topology: Topology, other: Topology) -> bool:
    """Return whether ``topology`` supersedes ``other``, directly or indirectly."""
    if topology.removals == other.removals:
        return topology.epoch > other.epoch
    return extends_removals(topology.removals, other.removals)


def lineage_id(topology: Topology) -> bytes:
    """Return the cluster id followed by the names of the regions that were declared lost.

    Peers compare this value in the handshake, to check that they agree on which regions are lost.
    """
    return topology.cluster_id + b"".join([b"%s/" % name.encode() for name in topology.removals])


def lineage_text(lineage: bytes) -> str:
    """Format the lost regions in a value returned by ``lineage_id``, for use in a message."""
    return regions_text(lineage[CLUSTER_ID_BYTES:].decode(errors="replace").split("/")[:-1])


def is_active(topology: Topology, member: int) -> bool:
    """Return whether the topology has a member with this id that is not lost."""
    return any(
        candidate.id == member and candidate.state != "lost" for candidate in topology.members
    )


def is_fenced_by(topology: Topology, before: Topology, member: int) -> bool:
    """Return whether ``member`` must stop serving because its region was declared lost.

    ``before`` is the topology that the member has, and ``topology`` is the newer one. The result is
    also true if ``topology`` declares another region lost and does not list the member. This
    happens if the member joined recently and the lost region was the only one that knew about it.
    """
    own_member = next((candidate for candidate in before.members if candidate.id == member), None)
    if own_member is None:
        return False  # The member has left the cluster and is about to stop.
    removed = topology.removals[len(before.removals) :]
    if own_member.region in removed:
        return not is_active(topology, member)
    return bool(removed) and was_never_member(topology, before, member)


def was_never_member(topology: Topology, before: Topology, member: int) -> bool:
    """Return whether a member of ``before`` has never been a member of ``topology``.

    Both the id and the name are compared, because ``topology`` may have given the same id to
    another node.
    """
    name = next((candidate.name for candidate in before.members if candidate.id == member), "")
    current_name = next(
        (candidate.name for candidate in topology.members if candidate.id == member), None
    )
    return member >= topology.next_member if current_name is None else current_name != name


# Text as a code: the prefix ``GIVEN_UP`` is part of the protocol, and must not be reworded.
def is_fencing_refusal(text: str) -> bool:
    """Return whether a node's reason for refusing requests is that its region was declared lost."""
    return text.startswith(GIVEN_UP)


def removal_text(topology: Topology, region: str) -> str:
    """Return a phrase that says which regions declared ``region`` lost, and when."""
    text = f"{GIVEN_UP} by {regions_text(topology.regions)}"
    wall = removal_time(topology, region)
    return f"{text} at {_time_text(wall)}" if wall else text


def removal_time(topology: Topology, region: str) -> int:
    """Return when a region was declared lost, or 0 if the history does not reach back so far."""
    for note in reversed(topology.history):
        if removal_note(region) in note.why.split("; "):
            return note.at
    return 0


def _time_text(wall: int) -> str:
    """Format a wall clock time in microseconds, for example as ``2026-12-23 10:40 UTC``."""
    return f"{UNIX_EPOCH + timedelta(microseconds=wall):%Y-%m-%d %H:%M} UTC"


def are_declared_lost(topology: Topology, regions: Sequence[str]) -> bool:
    """Return whether the regions have been declared lost, and no node has run in them since.

    This detects a retry of a request that has already succeeded. A region still counts as lost if a
    new node was added to it between the two attempts but has never started.
    """
    in_use = {
        member.region for member in topology.members if member.disk and member.state != "lost"
    }
    return bool(regions) and all(
        region in topology.removals and region not in in_use for region in regions
    )


def fenced_operator_text(by: Topology, before: Topology, member: int) -> str:
    """Return a message for operators about a member whose region was declared lost.

    It says why the topology ``by`` stops the member from serving, and how to recover.
    """
    own_region = next(candidate.region for candidate in before.members if candidate.id == member)
    regions = regions_text(by.regions)
    addresses = ", ".join(candidate.address for candidate in by.staying[:ADDRESSES_MAX])
    removed = by.removals[len(before.removals) :]
    if own_region not in removed:
        return (
            f"{removal_text(by, removed[0])}: {regions_text(removed)}. The surviving nodes never "
            "learned that this node had joined, so it is not a member. It is fenced: it keeps its "
            f"data but serves no requests. The cluster continues in {regions} at {addresses}. Join "
            "this node again with an empty data directory"
        )
    return (
        f"{removal_text(by, own_region)}. This node is fenced: it keeps its data but serves no "
        f"requests. The cluster continues in {regions} at {addresses}. To run "
        f"{region_name(own_region)} as a separate cluster instead, use "
        f"kvorum region split {region_name(own_region)}"
    )


def fenced_text(by: Topology, before: Topology, member: int) -> str:
    """Return the error that applications get from a member whose region was declared lost.

    Unlike ``fenced_operator_text``, this suggests no command that changes the cluster.
    """
    own_region = next(candidate.region for candidate in before.members if candidate.id == member)
    removed = by.removals[len(before.removals) :]
    addresses = ", ".join(candidate.address for candidate in by.staying[:ADDRESSES_MAX])
    lost_region = own_region if own_region in removed else removed[0]
    return (
        f"{removal_text(by, lost_region)}. This node is fenced and serves no requests. Connect "
        f"to {regions_text(by.regions)} at {addresses} (`kvorum status` shows details)"
    )


def regions_text(regions: Sequence[str]) -> str:
    """Return the names of regions joined by "and", for use in a message."""
    return " and ".join(map(region_name, regions))


def diverged_lineage_text(topology: Topology, configured: Topology) -> str:
    """Return the error for a node whose topology file and data disagree about lost regions.

    ``topology`` is the stored topology, and ``configured`` is the one that the node was started
    with.
    """
    shared = 0
    while topology.removals[shared] == configured.removals[shared]:
        shared += 1
    region = configured.removals[shared]
    return (
        f"this data belongs to the region {region_name(region)}, which was "
        f"{removal_text(configured, region)}. Move the data directory away, and join the node again"
    )
