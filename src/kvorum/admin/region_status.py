"""How the regions of a cluster stand: what each has, and whether they hear each other."""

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

CONNECTS_WITHIN: Final = 5_000_000  # microseconds after the start of a node, as all here
LONG: Final = 2_000_000  # from then on a region has missed writes, and not only yet to get them
HOUR: Final = 3_600_000_000
DAY: Final = 24 * HOUR


class Region(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One region of the cluster."""

    name: str
    is_home: bool  # atomic tables live there
    nodes: int
    answering: int  # of the nodes
    partitions_whole: int  # of which some node there has everything
    unheard: tuple[str, ...]  # other regions that none of its nodes reaches
    # The replication lag: the region has all writes that other regions acknowledged longer ago.
    behind_us: int  # -1: unknown
    kept_bytes: int  # of deletes that others keep until it has them, about
    text: str  # how far it is behind, for people
    # The lag at the last contact with the other regions, which stays when they stop answering.
    last_lag_us: int = LAG_UNKNOWN


def regions_of(topology: Topology, statuses: Statuses) -> list[Region]:
    """Return how each region stands; nothing if there is only one."""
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
    """Return when and by whom a region that answers was given up as lost; empty if it was not.

    They stand still, and the topology that they tell is the last one with both sides in it.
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
    """Return the regions that no answering node of this one reaches, and all have had the time."""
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
    """Return who does not hear whom, in a sentence; empty if all regions hear each other."""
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
    """Return how long the disks last if a region stays away; empty in its first hour."""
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
    """Return for nodes whose region is cut off from others the nodes there."""
    unheard = {region.name: region.unheard for region in regions_of(topology, statuses)}
    return {
        member.name: [each.name for each in topology.members if region_name(each.region) in others]
        for member in topology.members
        if (others := unheard.get(region_name(member.region)))
    }
