"""Describes which tables are unavailable now, or would be after one more failure.

A table is available while enough owners of each partition respond. An atomic table needs a
majority. Other tables need the larger of ``r`` and ``w``, and with a sloppy quorum, fallback nodes
count toward that number. The responses to a read or write must come from different machines, and if
a machine has several nodes, the next failure is assumed to take all of them.
"""

from collections import Counter
from collections.abc import Container, Iterable, Sequence
from typing import Final, NamedTuple

import msgspec

from kvorum.api.admin.json_views import counted
from kvorum.client.inspection_results import TableDescription
from kvorum.model.cluster.machines import failure_domains
from kvorum.model.cluster.regions import primary_region_of, region_name, views_of
from kvorum.model.cluster.topology import Member, Topology
from kvorum.model.dynamodb_names import public_names
from kvorum.model.quorum import Resolution
from kvorum.model.tables import TableSettings

# The maximum number of fallback nodes, which stand in for a partition's unreachable owners.
FALLBACKS_MAX: Final = 3
NAMES_MAX: Final = 3
ALL_AVAILABLE: Final = "All tables remain available."

Tables = Iterable[TableDescription | TableSettings]


class Margin(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The cluster's fault tolerance."""

    # A warning for operators. Empty if all tables are available and would remain available after
    # one more node failure.
    text: str
    lacking: int  # The number of nodes that must be added to reach the replication factor.


class _Counts(NamedTuple):
    """The numbers that decide which quorums a region can reach, in its worst partition."""

    copies: int  # The replicas of a partition.
    owners: int  # The available owners.
    nodes: int  # The available nodes, including fallback nodes, that can count toward one quorum.
    # The available owners that can count toward one quorum, which is fewer if they share a machine.
    strict: int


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
    counts = _available_counts(topology, up)
    copies = counts.copies
    # Whether the cluster is so small that every node has a replica of every partition.
    everywhere = len(members) <= copies
    lacking = max(topology.n - len(topology.staying), 0)
    if current_impact := _impact_text(tables, counts, everywhere):
        if not tables_without_quorum(topology, tables, readable):
            reads = "other than of atomic tables " if has_outage else ""
            writes = "some writes" if counts.nodes else "writes"
            current_impact = f"{writes} are refused, but reads {reads}continue"
        return Margin(f"{current_impact[0].upper()}{current_impact[1:]}.", lacking)
    next_impact = _impact_text(tables, _counts_without_a_machine(topology, up), everywhere)
    is_degraded = any(member.id not in up for member in members)
    parts = [ALL_AVAILABLE] if is_degraded and not has_outage else []
    unit = "machine" if len(set(failure_domains(members).values())) < len(members) else "node"
    next_node = f"one more {unit}" if lacking or is_degraded else f"one {unit}"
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
        w = max((table.w for table in tables), default=0)
        if replicas < w:
            shortage += f" Writes with w={w} are acknowledged by only {counted(replicas, 'node')}."
        parts.append(f"{shortage}{risk} Add {missing_nodes}.")
    elif next_impact:
        parts.append(f"If {next_node} fails, {next_impact}.")
    elif not is_degraded:
        parts.append(_zones_text(topology, tables, copies))
    return Margin(" ".join(filter(None, parts)), lacking)


def tables_without_quorum(region: Topology, tables: Tables, up: Container[int]) -> list[str]:
    """Return the tables that lack a read or write quorum for some keys in one region."""
    return _lacking_quorum(tables, _available_counts(region, up))


def _available_counts(region: Topology, up: Container[int]) -> _Counts:
    """Count the available nodes of a region.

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
    machine_of = failure_domains(region.members)
    nodes = _quorum_nodes(machine_of, [one for one in machine_of if one in up], copies)
    strict = owners
    for placement in placements:
        # A quorum needs no more machines than the owners span.
        machines = {machine_of[owner] for owner in placement if owner in up}
        if len(machines) < len({machine_of[owner] for owner in placement}):
            strict = min(strict, len(machines))
    return _Counts(copies, owners, nodes, strict)


def _quorum_nodes(machine_of: dict[int, int], up: Sequence[int], copies: int) -> int:
    """Return how many of the available nodes can count toward one quorum.

    Two nodes of one machine count separately only if there are fewer machines than replicas, and
    every machine takes part.
    """
    available, machines = len({machine_of[node] for node in up}), len(set(machine_of.values()))
    return len(up) if available == machines < copies else available


def _counts_without_a_machine(region: Topology, up: Container[int]) -> _Counts:
    """Return the ``_available_counts`` after the worst failure of one more machine."""
    copies, owners, nodes, strict = _available_counts(region, up)
    machine_of = failure_domains(region.members)
    if len(set(machine_of.values())) == len(machine_of):
        return _Counts(copies, owners - 1, nodes - 1, strict - 1)
    owners, strict = owners - 1, strict - 1
    for placement in dict.fromkeys(entry.owners for entry in region.partitions):
        machines = [machine_of[owner] for owner in placement if owner in up]
        owners = min(owners, len(machines) - max(map(machines.count, machines), default=0))
    nodes = len({machine_of[node] for node in machine_of if node in up}) - 1
    return _Counts(copies, owners, nodes, min(strict, owners))


def _lacking_quorum(tables: Tables, counts: _Counts) -> list[str]:
    """Return the tables that cannot reach a quorum with so few available nodes."""
    names = []
    for table in tables:
        available, needed = counts.strict, min(max(table.r, table.w), counts.copies)
        if is_atomic(table):
            available, needed = counts.owners, counts.copies // 2 + 1
        elif table.sloppy:
            available = min(counts.nodes, counts.owners + FALLBACKS_MAX)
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
        copies, machine_of = (
            min(len(e.owners) for e in view.partitions),
            failure_domains(view.members),
        )
        # The worst case is a node that has its machine to itself.
        sizes = Counter(machine_of.values())
        up = sorted(machine_of, key=lambda node: sizes[machine_of[node]])[1:]
        nodes = _quorum_nodes(machine_of, up, copies)
        # An owner that has no other owner on its machine takes that machine out of the quorum.
        placements = {entry.owners for entry in view.partitions}
        spans = [Counter(machine_of[owner] for owner in owners) for owners in placements]
        strict = min([copies, *(len(span) for span in spans if 1 in span.values())]) - 1
        counts = _Counts(copies, copies - 1, nodes, strict)
        impacts[region] = _impact_text(served, counts, len(machine_of) <= copies)
    return impacts


def impact_of_stopping(topology: Topology, tables: Tables, members: Sequence[Member]) -> str:
    """Return which requests fail while these members are down and all others are up, or ""."""
    tables = list(tables)
    primary = primary_region_of(topology.members, topology.voters)
    up = {member.id for member in topology.members} - {member.id for member in members}
    for region, view in zip(topology.regions, views_of(topology), strict=True):
        if any(member.region == region for member in members):
            served = [table for table in tables if region == primary or not is_atomic(table)]
            if impact := _impact_text(served, _available_counts(view, up), everywhere=False):
                return impact
    return ""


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
    tables: list[TableDescription | TableSettings], counts: _Counts, everywhere: bool
) -> str:
    """Describe the requests that fail with so few available nodes, or return "" if none do."""
    names = _lacking_quorum(tables, counts)
    if not names:
        return ""
    if len(names) == len(tables):
        return (
            "nothing can be read or written"
            if everywhere
            else "some keys cannot be read or written"
        )
    return f"{'' if everywhere else 'some '}requests for {tables_text(names)} are refused"


def tables_text(names: list[str]) -> str:
    """Name some tables, as in "tables a, b, c and 2 more"."""
    names = public_names(names)
    shown = ", ".join(names[:NAMES_MAX])
    if len(names) > NAMES_MAX:
        shown += f" and {len(names) - NAMES_MAX} more"
    return f"{'table' if len(names) == 1 else 'tables'} {shown}"


def _zones_text(
    topology: Topology, tables: list[TableDescription | TableSettings], copies: int
) -> str:
    """Describe the effect of losing a zone, if a zone holds several replicas of a record."""
    zones = Counter(member.zone for member in topology.staying)
    if not 1 < len(zones) < copies:
        return ""
    [(zone, _)] = zones.most_common(1)
    # The number of owners that remain if the zone with the most replicas fails, given that replicas
    # are spread evenly over the zones.
    owners = copies - -(-copies // len(zones))
    others = [member.id for member in topology.staying if member.zone != zone]
    nodes = _quorum_nodes(failure_domains(topology.members), others, copies)
    impact = _impact_text(tables, _Counts(copies, owners, nodes, owners), everywhere=False)
    if not impact:
        return ""
    failed = f"zone {zone}" if zone else "one zone"
    spread = f"The {copies} replicas are spread over only {len(zones)} zones."
    return f"{spread} If {failed} fails, {impact}."
