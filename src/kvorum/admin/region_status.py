"""The state of each region: its completeness, replication lag and connectivity."""

from typing import Final

import msgspec

from kvorum.admin.json_views import counted, duration_text
from kvorum.admin.rebalance_progress import about_text, lacking, seconds_to_move
from kvorum.admin.replication_lag import lag_into, last_lag_into
from kvorum.client.inspection_results import Statuses, answers_in
from kvorum.model.cluster.lost_regions import GIVEN_UP
from kvorum.model.cluster.regions import entries_of, home_of, region_name
from kvorum.model.cluster.topology import Topology
from kvorum.wire.messages import LAG_UNKNOWN, StatusAnswer

# A node is given this many microseconds after its start to connect to its peers.
CONNECTS_WITHIN: Final = 5_000_000
LONG: Final = 2_000_000  # A lag below this is shown in tenths of a second.
HOUR: Final = 3_600_000_000
DAY: Final = 24 * HOUR


class Region(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One region of the cluster."""

    name: str
    is_home: bool  # True for the primary region, which hosts the atomic tables.
    nodes: int
    answering: int  # The number of nodes that responded.
    partitions_whole: int  # Partitions for which the region has at least one complete replica.
    unheard: tuple[str, ...]  # Other regions that none of this region's nodes can reach.
    # The replication lag: the region has all writes of other regions that are older than this.
    behind_us: int  # -1 if the lag is unknown.
    kept_bytes: int  # The approximate size of the tombstones that other regions keep for this one.
    text: str  # The lag or the region's state, formatted for operators.
    # The lag at the last contact with the other regions. It stops changing when they become
    # unreachable.
    last_lag_us: int = LAG_UNKNOWN


def regions_of(topology: Topology, statuses: Statuses) -> list[Region]:
    """Return the state of each region, or an empty list if the cluster has only one."""
    if len(topology.regions) == 1:
        return []
    found = [_region(topology, statuses, name) for name in topology.regions]
    given_up = {region.name: _given_up(topology, statuses, region.name) for region in found}
    if not any(given_up.values()):
        return found
    return [
        msgspec.structs.replace(
            one, unheard=(), text=given_up[one.name] or "continues without the lost region"
        )
        for one in found
    ]


def _given_up(topology: Topology, statuses: Statuses, name: str) -> str:
    """Return when and by whom a responding region was declared lost, or "" if it was not.

    The nodes of such a region are fenced. They report the last topology that included both sides.
    """
    answers = answers_in(statuses)
    reasons = [
        answers[member.name].unwritable_reason
        for member in topology.members
        if region_name(member.region) == name and member.name in answers
    ]
    is_given_up = reasons and all(reason.startswith(GIVEN_UP) for reason in reasons)
    return reasons[0].partition(". ")[0] if is_given_up else ""


def _region(topology: Topology, statuses: Statuses, name: str) -> Region:
    answers = answers_in(statuses)
    members = [member for member in topology.members if member.region == name]
    there = {member.id: answers[member.name] for member in members if member.name in answers}
    whole = sum(
        any(owner in there and _has_all(there[owner], number) for owner in entry.owners)
        for number, entry in enumerate(entries_of(topology, name))
    )
    unheard = tuple(_unheard_at(topology, name, there))
    told = [
        one
        for answer in answers.values()
        for one in answer.regions
        if one.name == region_name(name)
    ]
    behind = lag_into(topology, answers, name)
    return Region(
        name=region_name(name),
        is_home=name == home_of(topology.members, topology.voters),
        nodes=len(members),
        answering=len(there),
        partitions_whole=whole,
        unheard=unheard,
        behind_us=behind,
        kept_bytes=sum(one.kept_bytes for one in told),
        text=_text(topology, statuses, there, whole) or _behind_text(behind),
        last_lag_us=last_lag_into(topology, answers, name),
    )


def _has_all(answer: StatusAnswer, partition: int) -> bool:
    whole, place = answer.whole, partition >> 3
    return place < len(whole) and bool(whole[place] >> (partition & 7) & 1)


def _text(
    topology: Topology, statuses: Statuses, there: dict[int, StatusAnswer], whole: int
) -> str:
    if not there:
        return "unreachable"
    if whole == topology.ring_size:
        return ""
    to_come = {member: lacking(answer) for member, answer in there.items()}
    remaining = about_text(seconds_to_move(to_come, statuses))
    return f"catching up, {remaining} left; other regions serve some reads"


def _behind_text(behind: int) -> str:
    if behind < LONG:
        return f"{behind / 1_000_000:.1f} s" if behind >= 0 else "unknown"
    return duration_text(behind)


def _unheard_at(topology: Topology, name: str, there: dict[int, StatusAnswer]) -> list[str]:
    """Return the regions that no node of this region can reach.

    The result is empty while a node has only just started and may not have connected yet.
    """
    if not there or any(answer.uptime < CONNECTS_WITHIN for answer in there.values()):
        return []
    reached = {
        peer.member
        for answer in there.values()
        for peer in answer.peers
        if peer.connected and not peer.silent
    }
    heard = {member.region for member in topology.members if member.id in reached}
    return [region_name(each) for each in topology.regions if each not in heard and each != name]


def cut_text(regions: list[Region]) -> str:
    """Describe unreachable regions and network partitions. Return "" if there are none."""
    silent = [region.name for region in regions if not region.answering]
    pairs = dict.fromkeys(
        tuple(sorted((region.name, other)))
        for region in regions
        for other in region.unheard
        if other not in silent
    )
    messages = [
        f"regions {first} and {second} cannot reach each other, so replication between them is "
        "paused"
        for first, second in pairs
    ]
    if len(silent) < len(regions):  # If no node responds at all, the fault may be the client's.
        messages += [f"region {region} is unreachable" for region in silent]
    return "; ".join(messages)


def kept_text(statuses: Statuses) -> str:
    """Estimate when tombstones for a lagging region will fill a disk.

    Return "" while the lag is less than an hour.
    """
    lasting = [
        (answer.disk_free_bytes / one.kept_bytes * one.behind / DAY, answer.name, one)
        for answer in answers_in(statuses).values()
        for one in answer.regions
        if one.behind >= HOUR and one.kept_bytes and answer.disk_free_bytes
    ]
    if not lasting:
        return ""
    days, node, region = min(lasting, key=lambda each: each[0])
    return (
        f"node {node} keeps {region.kept_bytes / 1e9:.1f} GB of tombstones until region "
        f"{region.name} has caught up; at this rate, its disk will be full in "
        f"{counted(round(days), 'day')}"
    )


def beyond_cuts(topology: Topology, statuses: Statuses) -> dict[str, list[str]]:
    """Return, for each node, the nodes that are separated from it by a split between regions."""
    unheard = {region.name: region.unheard for region in regions_of(topology, statuses)}
    return {
        member.name: [each.name for each in topology.members if region_name(each.region) in others]
        for member in topology.members
        if (others := unheard.get(region_name(member.region)))
    }
