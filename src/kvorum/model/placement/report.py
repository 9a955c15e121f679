"""Judges a placement by the numbers that a person wants to see before using it.

Efficiency is the paper's measure (Dynamo, section 6.2): the fair load over the highest load,
each member's load taken relative to its fair share; 1.0 is perfect balance.
"""

from collections.abc import Sequence
from typing import Final

import msgspec

from kvorum.model.cluster.topology import Member
from kvorum.model.placement.fallbacks import FINE
from kvorum.model.placement.rebalance import Placed
from kvorum.model.placement.target_shares import ZoneRule, fair_shares

NAMES_MAX: Final = 4  # that a warning lists


class MemberShare(msgspec.Struct, frozen=True):
    """The load of one member under a placement, and its fair share."""

    id: int
    name: str
    zone: str
    weight: int
    replicas: int
    fair: float  # replicas it should hold, by weight and as zones allow
    firsts: int  # partitions it is the first owner of
    peers: int  # members it has a partition in common with


class PlacementReport(msgspec.Struct, frozen=True):
    """The figures by which a placement is judged."""

    shares: tuple[MemberShare, ...]
    efficiency: float  # of replicas held
    first_efficiency: float  # of first places
    after_loss: float  # of replicas while one member is away, the worst case
    worst_lost: int  # the member whose loss that is; 0 if no loss makes a difference
    zone_violations: int  # partitions whose owners stand in fewer zones than they could
    replica_sets: int  # different sets of owners


def uneven_zones(members: Sequence[Member]) -> str:
    """Return a warning if only some members have a zone; empty if all or none have."""
    without = [member.name for member in members if not member.zone]
    if len(without) in (0, len(members)):
        return ""
    named = ", ".join(without) if len(without) <= NAMES_MAX else f"{len(without)} nodes"
    return (
        f"no zone: {named}. Together they count as one zone, and copies are spread evenly over "
        "zones, so some nodes get more than their share. Give all nodes a zone, or none"
    )


def judge_placement(
    members: Sequence[Member], placement: Sequence[Placed], n: int
) -> PlacementReport:
    """Measure a placement: balance now, after any one loss, zones, and how far it scatters."""
    ordered = sorted(members, key=lambda member: member.id)
    fair = dict(zip((member.id for member in ordered), _fair(ordered, n, placement), strict=True))
    replicas = dict.fromkeys(fair, 0)
    firsts = dict.fromkeys(fair, 0)
    peers: dict[int, dict[int, None]] = {member.id: {} for member in ordered}
    for owners, _ in placement:
        firsts[owners[0]] += 1
        for owner in owners:
            replicas[owner] += 1
            peers[owner].update(dict.fromkeys(owners))
    rule = ZoneRule(ordered, n)
    index = {member.id: at for at, member in enumerate(ordered)}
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


def joined_report(reports: Sequence[PlacementReport]) -> PlacementReport:
    """Return one report for the placements of several regions, each as bad as the worst of them."""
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


def _fair(members: Sequence[Member], n: int, placement: Sequence[Placed]) -> list[float]:
    """Return fair shares with fractions: those of a ring cut much finer, scaled down."""
    shares = fair_shares(members, n, len(placement) * FINE)
    return [max(share, 1) / FINE for share in shares]


def _efficiency(load: dict[int, int], fair: dict[int, float]) -> float:
    """Return the fair load over the highest, loads counted relative to fair shares."""
    factor = sum(load.values()) / sum(fair.values())
    highest = max(held / (fair[member] * factor) for member, held in load.items())
    return 1 / highest


def _worst_loss(
    members: Sequence[Member], placement: Sequence[Placed], replicas: dict[int, int], n: int
) -> tuple[float, int]:
    """Return the efficiency after the worst loss, the first fallbacks standing in."""
    if len(members) <= n:
        return 1.0, 0  # Nobody can stand in, so nobody's load changes.
    gained: dict[int, dict[int, int]] = {member.id: {} for member in members}
    for owners, fallbacks in placement:
        for owner in owners:
            gained[owner][fallbacks[0]] = gained[owner].get(fallbacks[0], 0) + 1
    worst = 1.0
    worst_lost = 0
    for lost in members:
        left = [member for member in members if member.id != lost.id]
        fair = dict(zip((member.id for member in left), _fair(left, n, placement), strict=True))
        load = {member: replicas[member] + gained[lost.id].get(member, 0) for member in fair}
        efficiency = _efficiency(load, fair)
        if efficiency < worst:
            worst = efficiency
            worst_lost = lost.id
    return worst, worst_lost
