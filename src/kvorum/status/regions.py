"""The state of each region: its completeness, replication lag and connectivity."""

from collections.abc import Iterator, Mapping
from typing import Final

import msgspec

from kvorum.base.durations import DAY_US
from kvorum.base.quantities import counted, lag_text, rough_duration_text, size_text
from kvorum.client.inspection_results import Statuses, answers_in
from kvorum.model.cluster.lost_regions import is_fencing_refusal
from kvorum.model.cluster.regions import entries_of, primary_region_of, region_name
from kvorum.model.cluster.topology import Topology
from kvorum.status.rebalance_progress import seconds_to_finish
from kvorum.wire.messages import LAG_UNKNOWN, RegionStatus, StatusAnswer

# A node is given this many microseconds after its start to connect to its peers.
STARTUP_GRACE_US: Final = 5_000_000
HOUR_US: Final = 3_600_000_000
Answers = Mapping[str, StatusAnswer]  # The statuses of the nodes that responded, by name.


class Region(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One region of the cluster."""

    name: str
    is_home: bool  # True for the primary region, which hosts the atomic tables.
    nodes: int
    answering: int  # The number of nodes that responded.
    partitions_whole: int  # Partitions for which the region has at least one complete replica.
    unheard: tuple[str, ...]  # Other regions that none of this region's nodes can reach.
    # The replication lag in microseconds. This region has received every write that other regions
    # made longer ago than the lag.
    behind_us: int  # -1 if the lag is unknown.
    # The approximate size of the tombstones that other regions cannot remove until this region has
    # received them.
    kept_bytes: int
    text: str  # The lag or the region's state, formatted for operators.
    # The replication lag at the time of the last contact with the other regions. Unlike
    # ``behind_us``, it stops growing while those regions are unreachable.
    last_lag_us: int = LAG_UNKNOWN
    # The same two figures for atomic and DynamoDB tables alone, in a secondary region. They stay
    # low while one node of the primary region is down.
    atomic_lag_us: int = LAG_UNKNOWN
    last_atomic_lag_us: int = LAG_UNKNOWN


def regions_of(topology: Topology, statuses: Statuses) -> list[Region]:
    """Return the state of each region, or an empty list if the cluster has only one."""
    if len(topology.regions) == 1:
        return []
    regions = [_region(topology, statuses, name) for name in topology.regions]
    declared_lost = {
        region.name: _declared_lost_text(topology, statuses, region.name) for region in regions
    }
    if not any(declared_lost.values()):
        return regions
    return [
        msgspec.structs.replace(
            region,
            unheard=(),
            text=declared_lost[region.name] or "continues without the lost region",
        )
        for region in regions
    ]


def _declared_lost_text(topology: Topology, statuses: Statuses, name: str) -> str:
    """Return when and by whom a responding region was declared lost, or "" if it was not.

    The nodes of such a region are fenced, which means that they refuse all client requests. They
    report the last topology that still included their region.
    """
    answers = answers_in(statuses)
    reports = [
        answers[member.name]
        for member in topology.members
        if region_name(member.region) == name and member.name in answers
    ]
    if reports and all(map(is_fenced, reports)):
        return reports[0].unwritable_reason.partition(". ")[0]
    return ""


def is_fenced(answer: StatusAnswer) -> bool:
    """Return whether a node refuses all requests because its region was declared lost."""
    return is_fencing_refusal(answer.unwritable_reason)


def _region(topology: Topology, statuses: Statuses, name: str) -> Region:
    answers = answers_in(statuses)
    members = [member for member in topology.members if member.region == name]
    responding = {member.id: answers[member.name] for member in members if member.name in answers}
    complete = sum(
        any(
            owner in responding and has_complete_replica(responding[owner], number)
            for owner in entry.owners
        )
        for number, entry in enumerate(entries_of(topology, name))
    )
    unreachable = tuple(_unreachable_from(topology, name, responding))
    reports = [
        report
        for answer in answers.values()
        for report in answer.regions
        if report.name == region_name(name)
    ]
    lag_us = lag_into(topology, answers, name)
    atomic_lag_us, last_atomic_lag_us = atomic_lags_into(topology, answers, name)
    return Region(
        name=region_name(name),
        is_home=name == primary_region_of(topology.members, topology.voters),
        nodes=len(members),
        answering=len(responding),
        partitions_whole=complete,
        unheard=unreachable,
        behind_us=lag_us,
        kept_bytes=sum(report.kept_bytes for report in reports),
        text=_state_text(topology, statuses, responding, complete) or lag_text(lag_us),
        last_lag_us=last_lag_into(topology, answers, name),
        atomic_lag_us=atomic_lag_us,
        last_atomic_lag_us=last_atomic_lag_us,
    )


def has_complete_replica(answer: StatusAnswer, partition: int) -> bool:
    return has_partition(answer.whole, partition)


def has_partition(bitmap: bytes, partition: int) -> bool:
    """Return whether a partition's bit is set in one of the bitmaps of a status."""
    byte_index = partition >> 3
    return byte_index < len(bitmap) and bool(bitmap[byte_index] >> (partition & 7) & 1)


def _state_text(
    topology: Topology, statuses: Statuses, responding: dict[int, StatusAnswer], complete: int
) -> str:
    if not responding:
        return "unreachable"
    if complete == topology.ring_size:
        return ""
    remaining = rough_duration_text(seconds_to_finish(responding.values(), statuses))
    return f"catching up, {remaining} left; other regions serve some reads"


def _unreachable_from(
    topology: Topology, name: str, responding: dict[int, StatusAnswer]
) -> list[str]:
    """Return the regions that no node of this region can reach.

    The result is empty while a node has only just started and may not have connected yet.
    """
    if not responding or any(answer.uptime < STARTUP_GRACE_US for answer in responding.values()):
        return []
    reached = {
        peer.member
        for answer in responding.values()
        for peer in answer.peers
        if peer.connected and not peer.silent
    }
    reached_regions = {member.region for member in topology.members if member.id in reached}
    return [
        region_name(region)
        for region in topology.regions
        if region not in reached_regions and region != name
    ]


def connectivity_text(regions: list[Region]) -> str:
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
    # Report regions as unreachable only if some other region responds. If no region responds, the
    # fault may be in the client's own network.
    if len(silent) < len(regions):
        messages += [f"region {region} is unreachable" for region in silent]
    return "; ".join(messages)


def tombstone_growth_text(statuses: Statuses) -> str:
    """Estimate when a disk will fill up with tombstones that a lagging region has not received.

    Return "" while the replication lag is less than an hour.
    """
    estimates = [
        (
            (answer.disk_free_bytes / (len(answer.disk_shared_with) + 1) + answer.reusable_bytes)
            / report.kept_bytes
            * report.behind
            / DAY_US,
            answer.name,
            report,
        )
        for answer in answers_in(statuses).values()
        for report in answer.regions
        if report.behind >= HOUR_US and report.kept_bytes and answer.disk_free_bytes
    ]
    if not estimates:
        return ""
    days, node, region = min(estimates, key=lambda estimate: estimate[0])
    return (
        f"node {node} keeps {size_text(region.kept_bytes)} of tombstones until region "
        f"{region.name} has caught up; at this rate, its disk will be full in "
        f"{counted(round(days), 'day')}"
    )


def cut_off_peers(topology: Topology, statuses: Statuses) -> dict[str, list[str]]:
    """For each node, list the nodes in the regions that its own region cannot reach."""
    unreachable = {region.name: region.unheard for region in regions_of(topology, statuses)}
    return {
        member.name: [peer.name for peer in topology.members if region_name(peer.region) in others]
        for member in topology.members
        if (others := unreachable.get(region_name(member.region)))
    }


def lag_into(topology: Topology, answers: Answers, target: str) -> int:
    """Return the replication lag from all other regions to ``target``, in microseconds.

    The result is ``LAG_UNKNOWN`` if the lag is not known. Normally the nodes of each source region
    report the lag. If none of them responds, the reports of the target region's nodes are used.
    """
    lags: list[int] = []
    for source in _others(topology, target):
        outgoing = [status.behind for status in _reports(topology, answers, source, target)]
        if outgoing:
            # Include every node's report, so that the result is "unknown" if any one node does not
            # know the lag.
            lags += outgoing
        else:
            incoming = _reports(topology, answers, target, source)
            lags.append(max((status.incoming_lag for status in incoming), default=LAG_UNKNOWN))
    return _largest(lags)


def last_lag_into(topology: Topology, answers: Answers, target: str) -> int:
    """Return the replication lag that ``target`` had at its last contact with other regions.

    If another region stopped at that moment, the lag bounds what a failover loses. For example,
    with a lag of 5 s, at most the stopped region's last 5 s of writes are lost.
    """
    lags: list[int] = []
    for source in _others(topology, target):
        incoming = _reports(topology, answers, target, source)
        lags.append(max((status.last_incoming_lag for status in incoming), default=LAG_UNKNOWN))
    return _largest(lags)


def atomic_lags_into(topology: Topology, answers: Answers, target: str) -> tuple[int, int]:
    """Return the lag and the last known lag of atomic and DynamoDB tables in a secondary region.

    Each report is an upper bound, and a broken link can keep a node from hearing the latest one.
    The smallest therefore counts.
    """
    primary = primary_region_of(topology.members, topology.voters)
    incoming = list(_reports(topology, answers, target, primary))
    reports = [*_reports(topology, answers, primary, target), *incoming]
    lags = [status.atomic_lag for status in reports if status.atomic_lag >= 0]
    # The last contact of the region is that of the node with the most recent one.
    heard = [status for status in incoming if status.last_atomic_lag >= 0]
    contact = min((one.atomic_lag - one.last_atomic_lag for one in heard), default=0)
    last = min((one.atomic_lag - contact for one in heard), default=LAG_UNKNOWN)
    return min(lags, default=LAG_UNKNOWN), last


def _others(topology: Topology, region: str) -> list[str]:
    return [other for other in topology.regions if other != region]


def _reports(topology: Topology, answers: Answers, by: str, about: str) -> Iterator[RegionStatus]:
    """Yield what the responding nodes of the region ``by`` report about the region ``about``."""
    for member in topology.members:
        if member.region == by and member.name in answers:
            for status in answers[member.name].regions:
                if status.name == region_name(about):
                    yield status


def _largest(lags: list[int]) -> int:
    return LAG_UNKNOWN if not lags or min(lags) < 0 else max(lags)
