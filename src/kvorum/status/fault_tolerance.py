"""Describes which tables are unavailable now, or would be after one more failure.

An atomic table needs a majority of each partition's owners. In other tables, a write needs ``w``
nodes, among which fallback nodes count if the table is sloppy, and ``read_quorums.py`` says what a
read needs. The responses to a write must come from different machines, and if a machine has several
nodes, the next failure is assumed to take all of them.
"""

from collections import Counter
from collections.abc import Container, Iterable, Sequence
from typing import Final, NamedTuple

import msgspec

from kvorum.base.quantities import counted, plural
from kvorum.client.inspection_results import TableDescription
from kvorum.model.cluster.machines import failure_domains
from kvorum.model.cluster.regions import primary_region_of, region_name, views_of
from kvorum.model.cluster.topology import Member, Topology
from kvorum.model.dynamodb_names import public_names
from kvorum.model.quorum import Resolution
from kvorum.model.tables import TableSettings
from kvorum.status.read_quorums import (
    FALLBACKS_MAX,
    ReadCounts,
    Readers,
    can_be_read,
    expected_read_counts,
    read_counts,
)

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
    """The numbers that decide which write quorums a region can reach, in its worst partition."""

    copies: int  # The replicas of a partition.
    owners: int  # The available owners.
    nodes: int  # The available nodes, including fallback nodes, that can count toward one quorum.
    # The available owners that can count toward one quorum, which is fewer if they share a machine.
    strict: int


class Refusals(NamedTuple):
    """The names of the tables that refuse the reads, and the writes, of at least some keys."""

    reads: list[str]
    writes: list[str]


def is_atomic(table: TableDescription | TableSettings) -> bool:
    return table.resolution in (Resolution.ATOMIC, "atomic")


def margin_of(
    topology: Topology,
    tables: Tables,
    up: Container[int],
    has_outage: bool = False,
    readers: Readers | None = None,
) -> Margin:
    """Return the fault tolerance, given that the members in ``up`` respond and accept writes.

    Each region is evaluated separately. A region without any such member is left out, because it
    may still be working behind a network partition. ``has_outage`` says that atomic tables are
    known to be unavailable (``availability.py``), which can happen although enough nodes are up.
    ``readers`` serve reads, even with a full disk. They default to the members in ``up``.
    """
    tables, readers = list(tables), readers or Readers(up)
    # Atomic tables depend on the nodes of the primary region only.
    primary = primary_region_of(topology.members, topology.voters)
    others = [table for table in tables if not is_atomic(table)]
    margins = {
        region_name(region): _margin_within(
            view, tables if region == primary else others, up, has_outage, readers
        )
        for region, view in zip(topology.regions, views_of(topology), strict=True)
        if any(member.id in up or member.id in readers.members for member in view.members)
    }
    if len(margins) < 2:
        return next(iter(margins.values()), None) or _margin_within(
            topology, tables, up, has_outage, readers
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
    readers: Readers,
) -> Margin:
    """Return the fault tolerance of a topology with a single region."""
    members = topology.members
    counts = _available_counts(topology, up)
    copies = counts.copies
    # Whether the cluster is so small that every node has a replica of every partition.
    everywhere = len(members) <= copies
    lacking = max(topology.n - len(topology.staying), 0)
    refusals = refusals_in(topology, tables, up, readers)
    if current_impact := _impact_text(tables, refusals, everywhere):
        if not refusals.reads and (has_outage or len(refusals.writes) == len(tables)):
            # Listings cannot use the fallback nodes that gets may rely on.
            needed = min(max(table.r for table in tables), copies)
            kind = "reads" if read_counts(topology, readers).owners >= needed else "gets"
            reads = "other than of atomic tables " if has_outage else ""
            writes = "some writes" if counts.nodes else "writes"
            current_impact = f"{writes} are refused, but {kind} {reads}continue"
        return Margin(f"{current_impact[0].upper()}{current_impact[1:]}.", lacking)
    next_refusals = _refusals(
        tables,
        _counts_without_a_machine(topology, up),
        read_counts(topology, readers, after_a_failure=True),
    )
    next_impact = _impact_text(tables, next_refusals, everywhere)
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


def refusals_in(
    region: Topology, tables: Tables, up: Container[int], readers: Readers | None = None
) -> Refusals:
    """Return the tables that lack a read or write quorum for some keys in one region."""
    readers = readers or Readers(up)
    voters = _available_counts(region, readers.members).owners
    return _refusals(tables, _available_counts(region, up), read_counts(region, readers), voters)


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


def _refusals(
    tables: Tables, counts: _Counts, reads: ReadCounts, voters: int | None = None
) -> Refusals:
    """Return the tables that cannot reach a quorum with so few available nodes.

    ``voters`` is the number of owners that serve reads, if that is more than accept writes.
    """
    refusals = Refusals([], [])
    for table in tables:
        if is_atomic(table):
            available, needed = counts.owners, counts.copies // 2 + 1
            is_readable = (available if voters is None else voters) >= needed
        else:
            available, needed = counts.strict, min(table.w, counts.copies)
            if table.sloppy:
                available = min(counts.nodes, counts.owners + FALLBACKS_MAX)
            is_readable = can_be_read(table, reads, counts.copies)
        if not is_readable:
            refusals.reads.append(table.name)
        if available < needed:
            refusals.writes.append(table.name)
    return refusals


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
        reads = expected_read_counts(machine_of, up, copies - 1, min(map(len, spans)))
        refusals = _refusals(served, _Counts(copies, copies - 1, nodes, strict), reads)
        impacts[region] = _impact_text(served, refusals, len(machine_of) <= copies)
    return impacts


def impact_of_stopping(topology: Topology, tables: Tables, members: Sequence[Member]) -> str:
    """Return which requests fail while these members are down and all others are up, or ""."""
    tables = list(tables)
    primary = primary_region_of(topology.members, topology.voters)
    up = {member.id for member in topology.members} - {member.id for member in members}
    for region, view in zip(topology.regions, views_of(topology), strict=True):
        if any(member.region == region for member in members):
            served = [table for table in tables if region == primary or not is_atomic(table)]
            if impact := _impact_text(served, refusals_in(view, served, up), everywhere=False):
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
    tables: list[TableDescription | TableSettings], refusals: Refusals, everywhere: bool
) -> str:
    """Describe the requests that fail, or return "" if none do."""
    reads, writes = set(refusals.reads), set(refusals.writes)
    some = "" if everywhere else "some "
    clauses = []
    for names, of_all_tables, of_some_tables in (
        (
            [name for name in refusals.reads if name in writes],
            f"{'nothing can' if everywhere else 'some keys cannot'} be read or written",
            "requests for {} are refused",
        ),
        (
            [name for name in refusals.reads if name not in writes],
            f"{some}reads are refused, but writes continue",
            "reads of {} are refused, but not writes",
        ),
        (
            [name for name in refusals.writes if name not in reads],
            f"{some}writes are refused, but gets continue",
            "writes to {} are refused, but not gets",
        ),
    ):
        if names and len(names) == len(tables):
            return of_all_tables
        if names:
            clauses.append(some + of_some_tables.format(tables_text(names)))
    return "; ".join(clauses)


def tables_text(names: list[str]) -> str:
    """Name some tables, as in "tables a, b, c and 2 more"."""
    names = public_names(names)
    shown = ", ".join(names[:NAMES_MAX])
    if len(names) > NAMES_MAX:
        shown += f" and {len(names) - NAMES_MAX} more"
    return f"{plural('table', len(names))} {shown}"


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
    machine_of = failure_domains(topology.members)
    counts = _Counts(copies, owners, _quorum_nodes(machine_of, others, copies), owners)
    span = min(copies, len(set(machine_of.values())))
    reads = expected_read_counts(machine_of, others, owners, span)
    impact = _impact_text(tables, _refusals(tables, counts, reads), everywhere=False)
    if not impact:
        return ""
    failed = f"zone {zone}" if zone else "one zone"
    spread = f"The {copies} replicas are spread over only {len(zones)} zones."
    return f"{spread} If {failed} fails, {impact}."
