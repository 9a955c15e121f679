"""Computes the statistics by which an operator can evaluate a placement before using it.

*Efficiency* is the load balancing measure of the Dynamo paper (section 6.2): the fair load divided
by the highest load, where each member's load is taken relative to its fair share. 1.0 means perfect
balance.
"""

from collections.abc import Sequence
from typing import Final

import msgspec

from kvorum.model.cluster.machines import failure_domains
from kvorum.model.cluster.topology import Member
from kvorum.model.placement.fallbacks import FIXED_POINT_ONE
from kvorum.model.placement.rebalance import PartitionPlacement
from kvorum.model.placement.target_shares import ZoneRule, fair_shares

NAMES_MAX: Final = 4  # The maximum number of node names that a warning lists.


class MemberShare(msgspec.Struct, frozen=True):
    """The load of one member under a placement, and its fair share."""

    id: int
    name: str
    zone: str
    weight: int
    replicas: int
    fair: float  # The number of replicas that the member should have, given weights and zones.
    firsts: int  # The number of partitions of which the member is the first owner.
    peers: int  # The number of other members with which this member shares a partition.


class PlacementReport(msgspec.Struct, frozen=True):
    """Statistics on the balance and zone spread of a placement."""

    shares: tuple[MemberShare, ...]
    efficiency: float  # How evenly the replicas are distributed.
    first_efficiency: float  # How evenly the first owners are distributed.
    # The worst load balancing efficiency (fair load divided by highest load) when one member is
    # unavailable.
    after_loss: float
    # The member whose failure would unbalance the load most (see ``after_loss``), or 0 if no
    # failure affects the balance.
    worst_lost: int
    # The number of partitions whose owners span fewer zones or machines than they could.
    zone_violations: int
    replica_sets: int  # The number of distinct sets of owners.


def uneven_zones_warning(members: Sequence[Member]) -> str:
    """Return a warning if only some members have a zone, and an empty string otherwise."""
    zoneless = [member.name for member in members if not member.zone]
    if len(zoneless) in (0, len(members)):
        return ""
    names = ", ".join(zoneless) if len(zoneless) <= NAMES_MAX else f"{len(zoneless)} nodes"
    return (
        f"no zone: {names}. All nodes without a zone are treated as one zone. Because replicas "
        "are spread evenly over zones, some nodes then store more than their share. Either give "
        "every node a zone, or use no zones"
    )


def evaluate_placement(
    members: Sequence[Member], placement: Sequence[PartitionPlacement], n: int
) -> PlacementReport:
    """Measure a placement's balance, also after the loss of any one member, and its zone spread."""
    ordered = sorted(members, key=lambda member: member.id)
    fair = dict(
        zip(
            (member.id for member in ordered),
            _fractional_shares(ordered, n, placement),
            strict=True,
        )
    )
    replicas = dict.fromkeys(fair, 0)
    firsts = dict.fromkeys(fair, 0)
    peers: dict[int, dict[int, None]] = {member.id: {} for member in ordered}
    for owners, _ in placement:
        firsts[owners[0]] += 1
        for owner in owners:
            replicas[owner] += 1
            peers[owner].update(dict.fromkeys(owners))
    rule = ZoneRule(ordered, n)
    index = {member.id: position for position, member in enumerate(ordered)}
    after_loss, worst_lost = _worst_loss(ordered, placement, replicas, n)
    return PlacementReport(
        shares=tuple(
            MemberShare(
                id=member.id,
                name=member.name,
                zone=member.zone,
                weight=member.weight,
                replicas=replicas[member.id],
                fair=fair[member.id],
                firsts=firsts[member.id],
                peers=max(0, len(peers[member.id]) - 1),
            )
            for member in ordered
        ),
        efficiency=_efficiency(replicas, fair),
        first_efficiency=_efficiency(firsts, fair),
        after_loss=after_loss,
        worst_lost=worst_lost,
        zone_violations=sum(
            bool(rule.crowded([index[owner] for owner in owners])) for owners, _ in placement
        ),
        replica_sets=len({tuple(sorted(owners)) for owners, _ in placement}),
    )


def combine_reports(reports: Sequence[PlacementReport]) -> PlacementReport:
    """Combine the reports of several regions into one.

    The result has the worst of their efficiencies, and the sums of their counts.
    """
    if len(reports) == 1:
        return reports[0]
    worst = min(reports, key=lambda report: report.after_loss)
    return PlacementReport(
        shares=tuple([share for report in reports for share in report.shares]),
        efficiency=min(report.efficiency for report in reports),
        first_efficiency=min(report.first_efficiency for report in reports),
        after_loss=worst.after_loss,
        worst_lost=worst.worst_lost,
        zone_violations=sum(report.zone_violations for report in reports),
        replica_sets=sum(report.replica_sets for report in reports),
    )


def _fractional_shares(
    members: Sequence[Member], n: int, placement: Sequence[PartitionPlacement]
) -> list[float]:
    """Return each member's fair share of replicas, without rounding it to an integer.

    The shares are computed for a ring with many more partitions, and then scaled down.
    """
    shares = fair_shares(members, n, len(placement) * FIXED_POINT_ONE)
    return [max(share, 1) / FIXED_POINT_ONE for share in shares]


def _efficiency(load: dict[int, int], fair: dict[int, float]) -> float:
    """Return the fair load divided by the highest load, with loads relative to fair shares."""
    factor = sum(load.values()) / sum(fair.values())
    highest = max(count / (fair[member] * factor) for member, count in load.items())
    return 1 / highest


def _worst_loss(
    members: Sequence[Member],
    placement: Sequence[PartitionPlacement],
    replicas: dict[int, int],
    n: int,
) -> tuple[float, int]:
    """Return the lowest efficiency after the loss of one member, and the id of that member.

    The member's load goes to the fallback nodes that puts would use (``ReplicaSet.fallbacks_for``).
    """
    if len(members) <= n:
        return 1.0, 0  # There are no fallback nodes, so no member's load changes.
    gained: dict[int, dict[int, int]] = {member.id: {} for member in members}
    machine_of = failure_domains(members)
    for owners, fallbacks in placement:
        used = [machine_of[owner] for owner in owners]
        for owner in owners:
            usable = [node for node in fallbacks if machine_of[node] == machine_of[owner]]
            usable += [node for node in fallbacks if machine_of[node] not in used]
            for node in usable[:1]:
                gained[owner][node] = gained[owner].get(node, 0) + 1
    worst = 1.0
    worst_lost = 0
    for lost in members:
        survivors = [member for member in members if member.id != lost.id]
        fair = dict(
            zip(
                (member.id for member in survivors),
                _fractional_shares(survivors, n, placement),
                strict=True,
            )
        )
        load = {member: replicas[member] + gained[lost.id].get(member, 0) for member in fair}
        efficiency = _efficiency(load, fair)
        if efficiency < worst:
            worst = efficiency
            worst_lost = lost.id
    return worst, worst_lost
