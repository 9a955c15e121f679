"""Describes which tables are unavailable now, or would be after one more failure.

A table is available while enough owners of each partition respond. An atomic table needs a
majority. Other tables need the larger of ``r`` and ``w``, and with a sloppy quorum, fallback nodes
count toward that number.
"""

from collections import Counter
from collections.abc import Container, Iterable
from typing import Final

import msgspec

from kvorum.admin.json_views import counted
from kvorum.client.inspection_results import TableDescription
from kvorum.model.cluster.regions import primary_region_of, region_name, views_of
from kvorum.model.cluster.topology import Topology
from kvorum.model.dynamodb_names import public_names
from kvorum.model.quorum import Resolution
from kvorum.model.tables import TableSettings

# The maximum number of fallback nodes, which stand in for a partition's unreachable owners.
FALLBACKS_MAX: Final = 3
NAMES_MAX: Final = 3

Tables = Iterable[TableDescription | TableSettings]


class Margin(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The cluster's fault tolerance."""

    # A warning for operators. Empty if all tables are available and would remain available after
    # one more node failure.
    text: str
    lacking: int  # The number of nodes that must be added to reach the replication factor.


def is_atomic(table: TableDescription | TableSettings) -> bool:
    return table.resolution in (Resolution.ATOMIC, "atomic")


def margin_of(
    topology: Topology,
    tables: Tables,
    up: Container[int],
    has_outage: bool = False,
    readable: Container[int] = (),
) -> Margin:
    """Return the fault tolerance, given that the members in ``up`` respond and accept writes.

    Each region is evaluated separately. A region without any such member is left out, because it
    may still be working behind a network partition. ``has_outage`` says that atomic tables are
    known to be unavailable (``availability.py``), which can happen although enough nodes are up.
    ``readable`` has the members that serve reads, such as those with a full disk.
    """
    tables = list(tables)
    # Atomic tables depend on the nodes of the primary region only.
    primary = primary_region_of(topology.members, topology.voters)
    others = [table for table in tables if not is_atomic(table)]
    margins = {
        region_name(region): _margin_within(
            view, tables if region == primary else others, up, has_outage, readable
        )
        for region, view in zip(topology.regions, views_of(topology), strict=True)
        if any(member.id in up or member.id in readable for member in view.members)
    }
    if len(margins) < 2:
        return next(iter(margins.values()), None) or _margin_within(
            topology, tables, up, has_outage, readable
        )
    warnings = [
        f"Region {region}: {margin.text}" for region, margin in margins.items() if margin.text
    ]
    return Margin(" ".join(warnings), sum(margin.lacking for margin in margins.values()))


def _margin_within(
    topology: Topology,
    tables: list[TableDescription | TableSettings],
    up: Container[int],
    has_outage: bool,
    readable: Container[int],
) -> Margin:
    """Return the fault tolerance of a topology with a single region."""
    members = topology.members
    copies, owners, nodes = _available_counts(topology, up)
    # Whether the cluster is so small that every node has a replica of every partition.
    everywhere = len(members) <= copies
    lacking = max(topology.n - len(topology.staying), 0)
    if current_impact := _impact_text(tables, copies, owners, nodes, everywhere):
        if not tables_without_quorum(topology, tables, readable):
            reads = "other than of atomic tables " if has_outage else ""
            writes = "some writes" if nodes else "writes"
            current_impact = f"{writes} are refused, but reads {reads}continue"
        return Margin(f"{current_impact[0].upper()}{current_impact[1:]}.", lacking)
    next_impact = _impact_text(tables, copies, owners - 1, nodes - 1, everywhere)
    is_degraded = nodes < len(members)
    parts = ["All tables remain available."] if is_degraded and not has_outage else []
    next_node = "one more node" if lacking or is_degraded else "one node"
    if len(members) == 1:
        next_node = "the node"
    if lacking:
        # The number of replicas per partition that will remain after the leaving and lost nodes
        # have been removed.
        replicas = min(copies, len(topology.staying))
        replicas_left = counted(replicas, "replica")
        risk = f" If {next_node} fails, {next_impact}." if next_impact else ""
        missing_nodes = "a node" if lacking == 1 else f"{lacking} nodes"
        shortage = f"Each record has only {replicas_left} instead of {topology.n}."
        parts.append(f"{shortage}{risk} Add {missing_nodes}.")
    elif next_impact:
        parts.append(f"If {next_node} fails, {next_impact}.")
    elif nodes == len(members):
        parts.append(_zones_text(topology, tables, copies))
    return Margin(" ".join(filter(None, parts)), lacking)


def tables_without_quorum(region: Topology, tables: Tables, up: Container[int]) -> list[str]:
    """Return the tables that lack a read or write quorum for some keys in one region."""
    return _lacking_quorum(tables, *_available_counts(region, up))


def _available_counts(region: Topology, up: Container[int]) -> tuple[int, int, int]:
    """Return the three numbers that decide which quorums a region can reach.

    They are the number of replicas per partition, the number of available owners of the worst
    partition, and the number of available nodes.

    While a partition moves, a write needs a quorum of its old owners and one of its new owners. If
    these sets differ in size, the counts are adjusted by the difference between their majorities.
    """
    placements = dict.fromkeys(entry.owners for entry in region.partitions)
    copies = min(map(len, placements))
    others = dict.fromkeys(entry.others for entry in region.partitions if entry.others)
    owners = min(
        [sum(owner in up for owner in placement) for placement in placements]
        + [sum(node in up for node in nodes) - len(nodes) // 2 + copies // 2 for nodes in others]
    )
    return copies, owners, sum(member.id in up for member in region.members)


def _lacking_quorum(tables: Tables, copies: int, owners: int, nodes: int) -> list[str]:
    """Return the tables that cannot reach a quorum with so few available nodes.

    ``owners`` is the number of available owners of a partition, and ``nodes`` is the total number
    of available nodes.
    """
    names = []
    for table in tables:
        available, needed = owners, min(max(table.r, table.w), copies)
        if is_atomic(table):
            needed = copies // 2 + 1
        elif table.sloppy:
            available = min(nodes, owners + FALLBACKS_MAX)
        if available < needed:
            names.append(table.name)
    return names


def impact_of_one_failure(topology: Topology, tables: Tables) -> dict[str, str]:
    """Return, by region, which requests fail while one node is down and all others are up.

    The text is empty for a region that tolerates the failure.
    """
    tables = list(tables)
    primary = primary_region_of(topology.members, topology.voters)
    impacts = {}
    for region, view in zip(topology.regions, views_of(topology), strict=True):
        served = [table for table in tables if region == primary or not is_atomic(table)]
        copies, nodes = min(len(entry.owners) for entry in view.partitions), len(view.members)
        impacts[region] = _impact_text(served, copies, copies - 1, nodes - 1, nodes <= copies)
    return impacts


def margin_without(topology: Topology, tables: Tables, name: str) -> Margin:
    """Return the fault tolerance that a member's region would have without that member."""
    for view in views_of(topology):
        if view.named(name) is not None:
            topology = view
    staying = tuple(member for member in topology.staying if member.name != name)
    owners = tuple(member.id for member in staying)[: topology.n]
    if not owners:
        return Margin("", 0)
    entry = msgspec.structs.replace(topology.partitions[0], owners=owners)
    after = msgspec.structs.replace(topology, members=staying, partitions=(entry,))
    return margin_of(after, tables, [member.id for member in staying])


def _impact_text(
    tables: list[TableDescription | TableSettings],
    copies: int,
    owners: int,
    nodes: int,
    everywhere: bool,
) -> str:
    """Describe the requests that fail if only ``owners`` owners and ``nodes`` nodes are up.

    ``owners`` is the count for the worst partition. The result is empty if no request fails.
    """
    names = _lacking_quorum(tables, copies, owners, nodes)
    if not names:
        return ""
    if len(names) == len(tables):
        return (
            "nothing can be read or written"
            if everywhere
            else "some keys cannot be read or written"
        )
    names = public_names(names)
    shown = ", ".join(names[:NAMES_MAX])
    if len(names) > NAMES_MAX:
        shown += f" and {len(names) - NAMES_MAX} more"
    noun = "table" if len(names) == 1 else "tables"
    return f"{'' if everywhere else 'some '}requests for {noun} {shown} are refused"


def _zones_text(
    topology: Topology, tables: list[TableDescription | TableSettings], copies: int
) -> str:
    """Describe the effect of losing a zone, if a zone holds several replicas of a record."""
    zones = Counter(member.zone for member in topology.staying)
    if not 1 < len(zones) < copies:
        return ""
    zone, nodes = zones.most_common(1)[0]
    # The number of owners that remain if the zone with the most replicas fails, given that replicas
    # are spread evenly over the zones.
    owners = copies - -(-copies // len(zones))
    impact = _impact_text(tables, copies, owners, len(topology.staying) - nodes, everywhere=False)
    if not impact:
        return ""
    failed = f"zone {zone}" if zone else "one zone"
    spread = f"The {copies} replicas are spread over only {len(zones)} zones."
    return f"{spread} If {failed} fails, {impact}."
