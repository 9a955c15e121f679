"""What the page is told, again and again: short, since a cluster may have a hundred nodes."""

from collections.abc import Sequence
from typing import Annotated, Any, Final

import msgspec

from kvorum.admin.availability import atomic_outages, unavailable_tables
from kvorum.admin.fault_tolerance import Margin, Tables, margin_of
from kvorum.admin.rebalance_progress import Moves, moves_of, moves_text
from kvorum.admin.region_status import Region, beyond_cuts, cut_text, regions_of
from kvorum.admin.status import (
    Belief,
    NodeState,
    able_members,
    absent_members,
    beliefs_document,
    commands_of,
    faults_of,
    problems_of,
    states_of,
)
from kvorum.client.inspection_results import Statuses, answers_in
from kvorum.errors import KvorumError
from kvorum.http.openapi_schemas import No, Yes, either
from kvorum.model.cluster.regions import region_name
from kvorum.model.cluster.topology import Topology
from kvorum.server.environment import Event
from kvorum.wire.messages import StatusAnswer

PROBLEMS_SHOWN = 5


class About(msgspec.Struct, forbid_unknown_fields=True):
    """The facts about a node that never change while it runs."""

    node: str
    software: str
    counters: dict[str, str]  # what each of them counts
    duration_bounds_us: Sequence[int]  # of the buckets in which durations are counted


class Place(msgspec.Struct, forbid_unknown_fields=True):
    """A member of the cluster."""

    id: int
    name: str
    address: str
    zone: str
    region: str
    state: str


class Ring(msgspec.Struct, forbid_unknown_fields=True):
    """Members, and who owns each partition, as ids in the order of preference."""

    cluster: str
    epoch: int
    n: int
    members: list[Place]
    partitions: list[tuple[int, ...]]


class ShownMoves(Moves, frozen=True):
    """The moves under way, and the same in a line."""

    text: str


class SilentOverview(msgspec.Struct, forbid_unknown_fields=True):
    """A node that does not answer."""

    answers: No
    state: NodeState
    problems: list[str]
    command: str  # that starts it again; empty: nobody knows it


class NodeOverview(msgspec.Struct, forbid_unknown_fields=True):
    """The state of a node, in short."""

    answers: Yes
    state: NodeState
    problems: list[str]
    faults: list[str]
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
    used_bytes: int
    disk_free_bytes: int
    memory_bytes: int
    queued_bytes: int
    clock_offset_us: int
    counters: dict[str, int]
    operations: list[tuple[str, str, int, int, list[int]]]  # as JSON has an ``OperationStatus``


# Fields that have the name of the status.
_SAME: Final = {*NodeOverview.__struct_fields__} & {*StatusAnswer.__struct_fields__}


class LastBackups(msgspec.Struct, forbid_unknown_fields=True):
    """The latest backups that any node knows of. Times are seconds since 1970, or 0 for never."""

    ended: int  # When the last complete backup ended.
    due: int  # When that backup becomes too old.
    incomplete_ended: int  # When a later, incomplete backup ended.
    missing_regions: list[str]  # The regions whose writes the incomplete backup may lack.


class Overview(msgspec.Struct, forbid_unknown_fields=True):
    """The state of each node, by name, and its counters."""

    at_us: int
    topology_epoch: int
    margin: Margin
    moves: ShownMoves
    regions: list[Region]  # none if there is only one
    regions_text: str  # which of them do not hear each other; empty: all do
    outages: list[str]  # A sentence for each region in which atomic tables are unavailable.
    # By region, the tables that refuse reads or writes for at least some keys.
    unavailable_tables: dict[str, list[str]]
    backup: LastBackups
    believes: dict[str, Belief]  # the node that tells this, of the others
    nodes: dict[str, Annotated[Any, either(SilentOverview, NodeOverview)]]


def topology_document(topology: Topology) -> Ring:
    """Return the members and owners as JSON has them."""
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
            )
            for member in topology.members
        ],
        [entry.owners for entry in topology.partitions],
    )


def overview_document(
    topology: Topology, statuses: Statuses, own: StatusAnswer, wall: int, tables: Tables
) -> Overview:
    """Return how each node is. ``wall``: when, in microseconds.

    ``own``: of the node that tells this, for what it believes of the others.
    """
    tables = list(tables)
    moves = moves_of(topology, statuses)
    absent = absent_members(topology, statuses)
    beyond = beyond_cuts(topology, statuses)
    regions = regions_of(topology, statuses)
    states, commands = states_of(topology, statuses), commands_of(statuses)
    up = able_members(topology, states)
    return Overview(
        at_us=wall,
        topology_epoch=topology.epoch,
        margin=margin_of(topology, tables, up),
        moves=ShownMoves(**msgspec.structs.asdict(moves), text=moves_text(moves)),
        regions=regions,
        regions_text=cut_text(regions),
        outages=atomic_outages(topology, statuses, tables),
        unavailable_tables=unavailable_tables(topology, statuses, tables, up),
        backup=last_backups(statuses),
        believes=beliefs_document(own),
        nodes={
            name: SilentOverview(
                False, states[name], _shortened(problems_of(answer)), commands.get(name, "")
            )
            if isinstance(answer, KvorumError)
            else _node(answer, states[name], absent, beyond.get(name, []))
            for name, answer in statuses.items()
        },
    )


def last_backups(statuses: Statuses) -> LastBackups:
    """Combine the reports of all nodes, because a node that was down may know only older ones."""
    answers = answers_in(statuses).values()
    ended, due = max(((node.backup_ended, node.backup_due) for node in answers), default=(0, 0))
    incomplete = [
        (node.backup_incomplete_ended, node.backup_missing_regions)
        for node in answers
        if node.backup_incomplete_ended > ended
    ]
    return LastBackups(ended, due, *max(incomplete, default=(0, [])))


def _node(
    answer: StatusAnswer, state: NodeState, absent: list[str], beyond: list[str]
) -> NodeOverview:
    return NodeOverview(
        answers=True,
        state=state,
        problems=_shortened(problems_of(answer, beyond)),
        faults=_shortened(faults_of(answer, [*absent, *beyond])),
        uptime_us=answer.uptime,
        queued_bytes=sum(peer.queued_bytes for peer in answer.peers),
        clock_offset_us=answer.clock_offset,
        **{name: getattr(answer, name) for name in _SAME},
    )


def _shortened(problems: list[str]) -> list[str]:
    rest = len(problems) - PROBLEMS_SHOWN
    return (
        problems
        if rest <= 0
        else [*problems[:PROBLEMS_SHOWN], f"and {rest} more; run `kvorum status` to see all"]
    )


class ShownEvent(msgspec.Struct, forbid_unknown_fields=True):
    """An event from a node's log."""

    number: int
    at_us: int
    warning: bool
    name: str
    detail: dict[str, str | int | bool]


def event_document(event: Event) -> ShownEvent:
    """Return an event as JSON has it."""
    detail = {key: _shown(value) for key, value in event.detail.items()}
    return ShownEvent(event.number, event.wall, event.warning, event.name, detail)


def _shown(value: object) -> str | int | bool:
    return value if isinstance(value, str | int | bool) else str(value)
