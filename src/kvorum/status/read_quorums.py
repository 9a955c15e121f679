"""Counts the nodes that a read can use, by the rules of ``protocol/requests/quorum_read.py``.

A default read needs ``r`` owners that have kept their data. An owner that has lost its data counts
only if all owners respond, or if none has data and another region has the partition. In a region of
two machines, a fallback node counts beside all owners on one machine. With ``sloppy_reads``, any
fallback node counts.
"""

from collections import Counter
from collections.abc import Container, Mapping, Sequence
from typing import Final, NamedTuple

from kvorum.client.inspection_results import Statuses, TableDescription, answers_in
from kvorum.model.cluster.machines import failure_domains
from kvorum.model.cluster.regions import views_of
from kvorum.model.cluster.topology import Topology
from kvorum.model.tables import TableSettings, option_of
from kvorum.protocol.replicas.actions import EXACT_READ
from kvorum.status.node_states import forbids, readable_members, restrictions_of

# The maximum number of fallback nodes, which stand in for a partition's unreachable owners.
FALLBACKS_MAX: Final = 3


class Readers(NamedTuple):
    """The members that serve reads, even if they refuse writes."""

    members: Container[int]
    # By partition, the members that have lost its data, unless another region stands in for them.
    without_data: Mapping[int, frozenset[int]] = {}


class ReadCounts(NamedTuple):
    """How many nodes can count toward a read quorum, in the worst partition of a region."""

    owners: int  # For a default read.
    with_fallbacks: int  # For a default get in a table whose writes may use fallback nodes.
    sloppy: int  # For a sloppy read.


def readers_of(topology: Topology, statuses: Statuses) -> Readers:
    """Return the members that serve reads according to their statuses, and are not cut off."""
    members = set(readable_members(statuses, topology))
    losses = {
        answer.member: restrictions
        for answer in answers_in(statuses).values()
        if (restrictions := restrictions_of(answer, EXACT_READ))
    }
    without_data = {}
    views = views_of(topology) if losses else ()
    for number, entries in enumerate(zip(*(view.partitions for view in views), strict=True)):
        lost = {member for member in losses if forbids(losses[member], EXACT_READ, number)}
        sources = [members.intersection(entry.owners) - lost for entry in entries]
        without_data[number] = frozenset(
            owner
            for region, entry in enumerate(entries)
            if sources[region] or not any(sources)
            for owner in lost.intersection(entry.owners)
        )
    return Readers(members, without_data)


def read_counts(region: Topology, readers: Readers, after_a_failure: bool = False) -> ReadCounts:
    """Count the nodes of a region, now or after the worst failure of one more machine."""
    machine_of = failure_domains(region.members)
    nodes = [member for member in machine_of if member in readers.members]
    if after_a_failure:
        nodes = _without_largest_machine(nodes, machine_of)
    placements = dict.fromkeys(
        (entry.owners, readers.without_data.get(number, frozenset()))
        for number, entry in enumerate(region.partitions)
    )
    cases = set()
    for owners, lost in placements:
        kept = [owner for owner in owners if owner in readers.members]
        if after_a_failure or len(kept) < len(owners):
            kept = [owner for owner in kept if owner not in lost]
        if after_a_failure:
            kept = _without_largest_machine(kept, machine_of)
        absent_machines = {machine_of[owner] for owner in owners if owner not in kept}
        span = len({machine_of[owner] for owner in owners})
        cases.add((len(kept), span, len(absent_machines) < span))
    counts = [expected_read_counts(machine_of, nodes, *case) for case in sorted(cases)]
    return ReadCounts(*map(min, zip(*counts, strict=True)))


def _without_largest_machine(nodes: list[int], machine_of: Mapping[int, int]) -> list[int]:
    largest = [machine for machine, _ in Counter(map(machine_of.get, nodes)).most_common(1)]
    return [node for node in nodes if machine_of[node] not in largest]


def expected_read_counts(
    machine_of: Mapping[int, int],
    nodes: Sequence[int],
    owners: int,
    span: int,
    has_whole_machine: bool = True,
) -> ReadCounts:
    """Return the counts of a partition that has so many usable ``owners`` among the ``nodes``.

    ``span`` is the number of machines on which the partition has owners, including those that are
    down. With fallback nodes, a read needs as many machines, unless the region has only two.
    ``has_whole_machine`` says that all owners on one machine are usable.
    """
    machines = len({machine_of[node] for node in nodes})
    usable = min(len(nodes), owners + FALLBACKS_MAX)
    if owners and span == len(set(machine_of.values())) == 2:
        return ReadCounts(owners, usable if has_whole_machine else owners, usable)
    sloppy = usable if machines >= span else min(usable, machines)
    return ReadCounts(owners, owners, max(owners, sloppy))


def has_sloppy_reads(table: TableDescription | TableSettings) -> bool:
    if isinstance(table, TableDescription):
        return bool(table.extra_options.get("sloppy_reads"))
    return bool(option_of(table, "sloppy_reads"))


def can_be_read(table: TableDescription | TableSettings, counts: ReadCounts, copies: int) -> bool:
    """Return whether every get of a table that is not atomic reaches its quorum."""
    available = counts.owners
    if has_sloppy_reads(table):
        available = counts.sloppy
    # With ``w=1``, either of two machines can have the only replica of a write.
    elif table.sloppy and not (table.w == 1 and table.r >= copies):
        available = counts.with_fallbacks
    return available >= min(table.r, copies)
