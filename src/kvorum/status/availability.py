"""Finds the regions in which tables are unavailable.

Atomic and DynamoDB tables need a majority of each partition's owners in the primary region. Other
tables stay available without it, so a cluster can look healthy in every other respect during such
an outage.
"""

import dataclasses
from collections.abc import Container, Iterable, Sequence

import msgspec

from kvorum.client.inspection_results import Statuses, TableDescription, answers_in
from kvorum.model.cluster.regions import entries_of, primary_region_of, region_name, views_of
from kvorum.model.cluster.topology import Topology
from kvorum.model.dynamodb_names import public_names
from kvorum.model.tables import TableSettings
from kvorum.protocol.replicas.actions import FIRST_VOTE, LEAD, MAJORITY, REPORTED, SYNC, VOTE, WRITE
from kvorum.status.fault_tolerance import Refusals, Tables, is_atomic, refusals_in
from kvorum.status.network_partitions import NetworkPartitions
from kvorum.status.node_states import forbids, restrictions_of
from kvorum.status.read_quorums import readers_of
from kvorum.status.regions import is_fenced
from kvorum.wire.messages import StatusAnswer


def unavailable_tables(
    topology: Topology, statuses: Statuses, tables: Tables, up: Container[int]
) -> dict[str, list[str]]:
    """Return, by region, the tables that refuse reads or writes for at least some keys."""
    return {
        region: sorted({*refusals.reads, *refusals.writes})
        for region, refusals in _refusals_by_region(topology, statuses, tables, up).items()
    }


def unreadable_tables(
    topology: Topology, statuses: Statuses, tables: Tables, up: Container[int]
) -> dict[str, list[str]]:
    """Return, by region, the unavailable tables that still accept writes."""
    return {
        region: names
        for region, refusals in _refusals_by_region(topology, statuses, tables, up).items()
        if (names := sorted(set(refusals.reads) - set(refusals.writes)))
    }


def unwritable_tables(
    topology: Topology, statuses: Statuses, tables: Tables, up: Container[int]
) -> dict[str, list[str]]:
    """Return, by region, the unavailable tables that still serve reads."""
    return {
        region: names
        for region, refusals in _refusals_by_region(topology, statuses, tables, up).items()
        if (names := sorted(set(refusals.writes) - set(refusals.reads)))
    }


def _refusals_by_region(
    topology: Topology, statuses: Statuses, tables: Tables, up: Container[int]
) -> dict[str, Refusals]:
    """Return the refusals of each region that has any.

    ``up`` has the ids of the members that respond and accept writes. A region in which no node
    responds is left out, because it may still be serving clients behind a network partition.
    """
    tables = list(tables)
    atomic = [table.name for table in tables if is_atomic(table)]
    others = [table for table in tables if not is_atomic(table)]
    answers = answers_in(statuses)
    atomic_outage_in = _atomic_outages_by_region(topology, statuses, WRITE) if atomic else {}
    hung = {answer.member for answer in answers.values() if restrictions_of(answer, SYNC)}
    readers = readers_of(topology, statuses)
    unavailable = {}
    for region, view in zip(topology.regions, views_of(topology), strict=True):
        if not any(member.name in answers for member in view.members):
            continue
        reads, writes = refusals_in(view, others, up, readers)
        # A node whose disk hangs still responds, so no fallback node takes its place.
        syncing = [member.id for member in view.members if member.id not in hung]
        strict = [_without_fallbacks(table) for table in others if hung]
        writes += refusals_in(view, strict, syncing).writes if strict else []
        if region in atomic_outage_in:
            reads += public_names(atomic)
            writes += public_names(atomic)
        if reads or writes:
            unavailable[region_name(region)] = Refusals(reads, writes)
    return unavailable


def _without_fallbacks(table: TableDescription | TableSettings) -> TableDescription | TableSettings:
    if isinstance(table, TableDescription):
        return dataclasses.replace(table, sloppy=False)
    return msgspec.structs.replace(table, sloppy=False)


def atomic_outages(topology: Topology, statuses: Statuses, tables: Tables) -> list[str]:
    """Describe each outage of atomic and DynamoDB tables that the node statuses confirm."""
    if not any(is_atomic(table) for table in tables):
        return []
    return list(_atomic_outages_by_region(topology, statuses).values())


def _atomic_outages_by_region(
    topology: Topology, statuses: Statuses, needed: int = 0
) -> dict[str, str]:
    """``needed`` has further actions that an owner must be able to do, in order to count."""
    primary = primary_region_of(topology.members, topology.voters)
    answers = answers_in(statuses)
    by_region: dict[str, list[StatusAnswer]] = {region: [] for region in topology.regions}
    for member in topology.members:
        if member.name in answers:
            by_region[member.region].append(answers[member.name])

    outages = {}
    for region, reports in by_region.items():
        outage = _outage_seen_by(topology, primary, reports, answers, needed) if reports else ""
        if not outage:
            continue
        where = f" in region {region_name(region)}" if len(by_region) > 1 else ""
        outages[region] = f"Outage: atomic and DynamoDB tables are unavailable{where}{outage}."
    return outages


def _outage_seen_by(
    topology: Topology,
    primary: str,
    reports: list[StatusAnswer],
    answers: dict[str, StatusAnswer],
    needed: int,
) -> str:
    """Describe the outage of atomic tables in one region, or return "" if there is none.

    ``reports`` are the statuses of the region's nodes that responded. An owner counts as available
    if it responded, or if a responding node can reach it. If the primary region is split by a
    network partition, the majority must be on one side.
    """
    if all(map(is_fenced, reports)):
        return ", because it was declared lost and is fenced. Use the nodes of a surviving region"
    reached = {report.member for report in reports}
    for report in reports:
        reached.update(peer.member for peer in report.peers if peer.connected and not peer.silent)
    voters = _Voters(reached, answers.values(), needed)
    sides = NetworkPartitions(topology, dict(answers)).sides(primary)
    electorates = [
        _Voters(reached - (set().union(*sides) - side), answers.values(), needed) for side in sides
    ] or [voters]
    entries = entries_of(topology, primary)
    without_majority = 0
    awaited: set[int] = set()  # The nodes without which a move cannot commit any write.
    for number, entry in enumerate(entries):
        available = voters.able(VOTE | SYNC, number, entry.others)
        if not any(side.can_elect(number, entry.owners) for side in electorates):
            without_majority += 1
        elif entry.others and 2 * len(available) <= len(entry.others):
            without_majority += 1
            awaited.update(set(entry.others) - set(available))
    if not without_majority:
        return ""
    if not any(member.region == primary and member.id in reached for member in topology.members):
        if any(report.topology_epoch > topology.epoch for report in reports):
            # ``topology`` is outdated. If it comes from a region that was declared lost, these
            # nodes have another primary region by now.
            return ""
        return (
            f", because it cannot reach the primary region, {region_name(primary)}. If the "
            "primary region is permanently lost, see kvorum region failover --help"
        )
    extent = ""
    if without_majority < len(entries):
        extent = f" for the keys of {without_majority} of {len(entries)} partitions"
    owners = "their owners in the primary region" if len(topology.regions) > 1 else "their owners"
    outage = f"{extent}, because a majority of {owners} is not available"
    if awaited:
        names = " or ".join(member.name for member in topology.members if member.id in awaited)
        outage += f". A moving partition needs its old and new owners, so start node {names}"
    return outage


class _Voters:
    """Counts what the reachable members can do. A member without a status counts as able."""

    def __init__(self, reached: set[int], answers: Iterable[StatusAnswer], needed: int) -> None:
        self._reached = reached
        self._needed = needed
        self._restrictions = {one.member: restrictions_of(one, REPORTED) for one in answers}

    def able(self, actions: int, partition: int, members: Sequence[int]) -> list[int]:
        return [
            member
            for member in members
            if member in self._reached
            and not forbids(self._restrictions.get(member, ()), actions | self._needed, partition)
        ]

    def can_elect(self, partition: int, owners: Sequence[int]) -> bool:
        """Return whether some owner can get the votes of a majority, or those of all owners."""
        return bool(self.able(LEAD, partition, owners)) and (
            2 * len(self.able(MAJORITY, partition, owners)) > len(owners)
            or len(self.able(VOTE | FIRST_VOTE | SYNC, partition, owners)) == len(owners)
        )
