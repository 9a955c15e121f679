"""The summary that the admin page polls. It is compact, because a cluster can have 100 nodes."""

from collections.abc import Sequence
from typing import Annotated, Any, Final

import msgspec

from kvorum.api.openapi_schemas import No, Yes, either
from kvorum.client.inspection_results import Statuses, answers_in
from kvorum.client.net.addresses import Address, parse_address
from kvorum.errors import KvorumError
from kvorum.model.cluster.host_checks import is_loopback, is_wildcard
from kvorum.model.cluster.machines import count_sharing_a_machine, machines_by_member
from kvorum.model.cluster.regions import region_name
from kvorum.model.cluster.topology import Topology
from kvorum.model.placement.machine_spread import crowded_partitions, plans_by_machine
from kvorum.status.availability import (
    atomic_outages,
    unavailable_tables,
    unreadable_tables,
    unwritable_tables,
)
from kvorum.status.blocked_catch_up import current_margin
from kvorum.status.fault_tolerance import Margin, Tables
from kvorum.status.network_partitions import NetworkPartitions
from kvorum.status.node_states import (
    Belief,
    NodeState,
    Restorable,
    absent_members,
    available_members,
    beliefs_document,
    commands_of,
    faults_of,
    peers_behind_partitions,
    problems_of,
    restorable_of,
    states_of,
)
from kvorum.status.rebalance_progress import Moves, moves_of, moves_text
from kvorum.status.regions import Region, connectivity_text, regions_of
from kvorum.wire.messages import StatusAnswer

PROBLEMS_SHOWN = 5


class About(msgspec.Struct, forbid_unknown_fields=True):
    """The facts about a node that never change while it runs."""

    node: str
    software: str
    counters: dict[str, str]  # The description of each counter, by name.
    duration_bounds_us: Sequence[int]  # The upper bounds of the buckets of the latency histograms.


class Place(msgspec.Struct, forbid_unknown_fields=True):
    """A member of the cluster."""

    id: int
    name: str
    address: str
    zone: str
    region: str
    state: str
    machine: str  # The name of the machine, which is the node's own if it runs there alone.


class Ring(msgspec.Struct, forbid_unknown_fields=True):
    """The members, and the member ids of each partition's owners in order of preference."""

    cluster: str
    epoch: int
    n: int
    members: list[Place]
    partitions: list[tuple[int, ...]]


class ShownMoves(Moves, frozen=True):
    """The progress of rebalancing, with a one-line summary."""

    text: str


class SilentOverview(msgspec.Struct, forbid_unknown_fields=True):
    """A node that did not respond."""

    answers: No
    state: NodeState
    problems: list[str]
    command: str  # The command that restarts the node, or empty if no other node knows it.


class NodeOverview(msgspec.Struct, forbid_unknown_fields=True):
    """A summary of a node's status."""

    answers: Yes
    state: NodeState
    problems: list[str]
    faults: list[str]
    is_cut_off: bool  # The first fault says which machines the node's machine is cut off from.
    is_isolated: bool  # The node is not on the largest side of a network partition.
    # Whether the node's replicas count as available. A node that has just restarted can be
    # ``writable`` before it serves its partitions.
    is_available: bool
    # The address at which a browser can reach the node's admin port, or empty if there is none.
    admin_address: str
    writable: bool
    engine: str
    volatile: bool
    software: str
    uptime_us: int
    start_count: int
    partitions_owned: int
    partitions_behind: int
    partitions_led: int
    in_flight: int
    overlay_bytes: int
    records: int
    records_aside: int
    rollback_detected: int
    used_bytes: int
    disk_free_bytes: int
    memory_bytes: int
    queued_bytes: int
    clock_offset_us: int
    counters: dict[str, int]
    # Each tuple has the fields of an ``OperationStatus``.
    operations: list[tuple[str, str, int, int, list[int]]]


# The fields that are copied from the node's status without a change of name.
_COPIED_FIELDS: Final = {*NodeOverview.__struct_fields__} & {*StatusAnswer.__struct_fields__} - {
    "admin_address"
}


class LastBackups(msgspec.Struct, forbid_unknown_fields=True):
    """The latest backups that any node knows of. Times are seconds since 1970, or 0 for never."""

    ended: int  # When the last complete backup ended.
    due: int  # When the last complete backup will count as overdue.
    # When the last incomplete backup ended, if it is newer than the last complete backup.
    incomplete_ended: int
    missing_regions: list[str]  # The regions whose writes the incomplete backup may lack.


class Overview(msgspec.Struct, forbid_unknown_fields=True):
    """A summary of the cluster and of each node."""

    at_us: int
    topology_epoch: int
    margin: Margin
    # The number of partitions whose replicas share a machine until `kvorum spread` is run.
    crowded_partitions: int
    # The number of partitions whose replicas share a machine for any reason, in all regions.
    partitions_sharing_machine: int
    network_partitions: list[str]  # Sentences such as "m2 is cut off from m1 and m3".
    moves: ShownMoves
    regions: list[Region]  # Empty if the cluster has only one region.
    regions_text: str  # Describes network partitions between regions. Empty if there are none.
    outages: list[str]  # A sentence for each region in which atomic tables are unavailable.
    # By region, the tables that refuse reads or writes for at least some keys.
    unavailable_tables: dict[str, list[str]]
    unreadable_tables: dict[str, list[str]]  # Those of them that still accept writes.
    unwritable_tables: dict[str, list[str]]  # Those of them that still serve reads.
    backup: LastBackups
    restorable: Restorable | None  # None if there is no continuous backup.
    # The state of each other node, according to the failure detector of the node that serves this
    # request.
    believes: dict[str, Belief]
    nodes: dict[str, Annotated[Any, either(SilentOverview, NodeOverview)]]


def topology_document(topology: Topology) -> Ring:
    """Return the JSON view of the members and the partition owners."""
    machines = machines_by_member(topology.members)
    return Ring(
        topology.cluster_id.hex(),
        topology.epoch,
        topology.n,
        [
            Place(
                member.id,
                member.name,
                member.address,
                member.zone,
                region_name(member.region),
                member.state,
                machines[member.id].name,
            )
            for member in topology.members
        ],
        [entry.owners for entry in topology.partitions],
    )


def overview_document(
    topology: Topology, statuses: Statuses, own: StatusAnswer, wall: int, tables: Tables
) -> Overview:
    """Return the summary of the cluster.

    ``own`` is the status of the responding node, and ``wall`` is the current Unix time in
    microseconds.
    """
    tables = list(tables)
    moves = moves_of(topology, statuses)
    absent = absent_members(topology, statuses)
    splits = NetworkPartitions(topology, statuses)
    cut_off, blamed = peers_behind_partitions(topology, statuses, splits), splits.faults()
    isolated = splits.isolated_members()
    owners = (entry.owners for entry in topology.partitions)
    regions = regions_of(topology, statuses)
    states, commands = states_of(topology, statuses), commands_of(statuses)
    up = available_members(topology, statuses)
    outages = atomic_outages(topology, statuses, tables)
    return Overview(
        at_us=wall,
        topology_epoch=topology.epoch,
        margin=current_margin(topology, statuses, tables, bool(outages)),
        crowded_partitions=0 if plans_by_machine(topology) else crowded_partitions(topology),
        partitions_sharing_machine=count_sharing_a_machine(topology.members, owners),
        network_partitions=splits.sentences(),
        moves=ShownMoves(**msgspec.structs.asdict(moves), text=moves_text(moves)),
        regions=regions,
        regions_text=connectivity_text(regions),
        outages=outages,
        unavailable_tables=unavailable_tables(topology, statuses, tables, up),
        unreadable_tables=unreadable_tables(topology, statuses, tables, up),
        unwritable_tables=unwritable_tables(topology, statuses, tables, up),
        backup=last_backups(statuses),
        restorable=restorable_of(statuses),
        believes=beliefs_document(own),
        nodes={
            name: SilentOverview(
                False, states[name], _shortened(problems_of(answer)), commands.get(name, "")
            )
            if isinstance(answer, KvorumError)
            else _node(
                answer,
                states[name],
                absent,
                cut_off[name],
                blamed.get(name),
                answer.member in isolated,
                answer.member in up,
                _admin_address(topology, answer),
            )
            for name, answer in statuses.items()
        },
    )


def last_backups(statuses: Statuses) -> LastBackups:
    """Return the latest backups that any node knows of.

    All nodes are consulted, because a node that was down may know only of older backups.
    """
    answers = answers_in(statuses).values()
    ended, due = max(((node.backup_ended, node.backup_due) for node in answers), default=(0, 0))
    incomplete = [
        (node.backup_incomplete_ended, node.backup_missing_regions)
        for node in answers
        if node.backup_incomplete_ended > ended
    ]
    return LastBackups(ended, due, *max(incomplete, default=(0, [])))


def _node(
    answer: StatusAnswer,
    state: NodeState,
    absent: list[str],
    cut_off: list[str],
    split: str | None,
    is_isolated: bool,
    is_available: bool,
    admin_address: str,
) -> NodeOverview:
    """``split`` is the node's fault if its machine is cut off."""
    first = [split] if split else []
    return NodeOverview(
        answers=True,
        state=state,
        problems=_shortened(first + problems_of(answer, cut_off)),
        faults=_shortened(first + faults_of(answer, [*absent, *cut_off])),
        is_cut_off=bool(split),
        is_isolated=is_isolated,
        is_available=is_available,
        admin_address=admin_address,
        uptime_us=answer.uptime,
        queued_bytes=sum(peer.queued_bytes for peer in answer.peers),
        clock_offset_us=answer.clock_offset,
        **{name: getattr(answer, name) for name in _COPIED_FIELDS},
    )


def _admin_address(topology: Topology, answer: StatusAnswer) -> str:
    member = topology.named(answer.name)
    if member is None or not answer.admin_address:
        return ""
    stated = parse_address(answer.admin_address)
    if is_wildcard(stated.host):
        return str(Address(member.host, stated.port))
    # A browser would take another machine's loopback address for its own.
    return "" if is_loopback(stated.host) and not is_loopback(member.host) else str(stated)


def _shortened(problems: list[str]) -> list[str]:
    omitted = len(problems) - PROBLEMS_SHOWN
    return (
        problems
        if omitted <= 0
        else [*problems[:PROBLEMS_SHOWN], f"and {omitted} more; run `kvorum status` to see all"]
    )
