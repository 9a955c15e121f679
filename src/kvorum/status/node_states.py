"""Derives node states and problem messages from the nodes' statuses, and their JSON view.

A node's restrictions say what it cannot do. ``protocol/health/conditions.py`` names the actions.
"""

import re
from collections.abc import Container, Iterable
from datetime import UTC, datetime
from typing import Annotated, Any, Final, Literal

import msgspec

from kvorum.api.openapi_schemas import No, Yes, documented, either
from kvorum.base.quantities import counted, duration_text
from kvorum.client.inspection_results import Statuses, answers_in
from kvorum.errors import KvorumError, NotAllowed
from kvorum.model.cluster.member_status import MemberState
from kvorum.model.cluster.regions import entries_of
from kvorum.model.cluster.topology import Member, Topology
from kvorum.model.merkle import LEAVES
from kvorum.protocol.replicas.actions import READ, SYNC, WRITE
from kvorum.status.capacity import Capacity, capacities_of
from kvorum.status.network_partitions import NetworkPartitions
from kvorum.status.rebalance_progress import (
    Moves,
    joining_members,
    moves_of,
    partitions_catching_up,
    unresponsive_regions,
)
from kvorum.status.regions import STARTUP_GRACE_US, Region, cut_off_peers, has_partition, regions_of
from kvorum.wire.messages import (
    LAG_UNKNOWN,
    UNEQUAL,
    DamageStatus,
    OperationStatus,
    PeerStatus,
    RegionStatus,
    Restriction,
    StatusAnswer,
)

# A hint that is still undelivered after this many microseconds is reported as a fault.
HINTS_OVERDUE_US: Final = 600_000_000
# The fields of a status that its JSON view omits.
NOT_SHOWN: Final = (
    "restorable",
    "request",
    "member",
    "name",
    "samples",
    "whole",
    "load",
    "non_voting",
    "restrictions",
    "timed_terms",
)
# A latest restorable time of this age is shown as a warning. The alert has the same limit.
RESTORABLE_AGE_SECONDS_MAX: Final = 300


def restrictions_of(answer: StatusAnswer, actions: int) -> list[Restriction]:
    """Return the restrictions of a node that forbid one of the actions, in any partition."""
    return [one for one in answer.restrictions or () if one.forbids & actions]


def forbids(restrictions: Iterable[Restriction], actions: int, partition: int) -> bool:
    """Return whether a node's restrictions forbid one of the actions in a partition."""
    return any(
        one.forbids & actions and (not one.partitions or has_partition(one.partitions, partition))
        for one in restrictions
    )


class Restorable(msgspec.Struct, forbid_unknown_fields=True):
    """What a continuous backup can restore, apart from gaps. Times are seconds since 1970."""

    earliest: int
    latest: int  # Both times are 0 if nothing can be restored yet.
    due: int  # When ``latest`` will count as too old.


def restorable_of(statuses: Statuses) -> Restorable | None:
    """Return the latest period that any node knows of, or None without a continuous backup."""
    periods = [node.restorable for node in answers_in(statuses).values() if node.restorable]
    if not periods:
        return None
    period = max(periods, key=lambda each: each.latest)
    return Restorable(period.earliest, period.latest, period.latest + RESTORABLE_AGE_SECONDS_MAX)


def coverage_of(topology: Topology, statuses: Statuses) -> list[int]:
    """Return how many partitions have 0, 1, ... n owners that respond and accept writes.

    With several regions, each partition is counted once, for the region that has the fewest of its
    owners available. A region in which no node responds is ignored, because it may still be working
    behind a network partition. Within a region, the owners on a cut-off machine do not count.
    """
    isolated = NetworkPartitions(topology, statuses).isolated_members()
    up = set(_members_that_can(WRITE, statuses)) - isolated
    unreachable = unresponsive_regions(topology, statuses)
    entries_by_region = [
        entries_of(topology, region) for region in topology.regions if region not in unreachable
    ]
    counts = [0] * (topology.n + 1)
    for entries in zip(*entries_by_region, strict=True):
        replicas = max(len(entry.owners) for entry in entries)
        down = max(sum(owner not in up for owner in entry.owners) for entry in entries)
        counts[replicas - down] += 1
    return counts


def commands_of(statuses: Statuses) -> dict[str, str]:
    """Return the restart commands of unreachable nodes, as far as other nodes know them."""
    return {
        name: command
        for answer in answers_in(statuses).values()
        for name, command in answer.commands.items()
    }


def error_text(error: KvorumError) -> str:
    """Describe why a node's status request failed, as the end of the sentence "the node is ..."."""
    if isinstance(error, NotAllowed):
        return f"refusing this client ({error})"
    # The error message begins with a statement about the whole cluster. Extract its last part,
    # which has this node's address and the cause.
    address_and_cause = re.search(r"\S+:\d+: .*", str(error))
    return f"unreachable ({address_and_cause[0] if address_and_cause else error})"


def faults_of(answer: StatusAnswer | KvorumError, absent: Container[str] = ()) -> list[str]:
    """Return a message for each fault of a node, to be shown after the node's name.

    Problems with reaching the members in ``absent`` are left out, because those members are
    reported separately.
    """
    if isinstance(answer, KvorumError):
        return [error_text(answer)]
    peers = [peer for peer in answer.peers if peer.name not in absent]
    faults = []
    if not answer.writable:
        faults.append(f"refuses writes: {answer.unwritable_reason}")
    if answer.partitions_paused:
        faults.append(
            f"has paused the transfer of {counted(answer.partitions_paused, 'partition')}, because "
            "its disk is nearly full; start any dead node, add a node to this node's zone, enlarge "
            "its disk or delete data"
        )
    if answer.sync_hung:
        faults.append(
            f"has a disk that hangs: no sync has finished for {duration_text(answer.sync_hung)}, "
            "so its writes are not durable; check the disk"
        )
    if answer.certificate_problem:
        faults.append(certificate_text(answer))
    faults += [damage_text(answer, damage) for damage in answer.damage]
    if answer.rollback_detected:
        faults.append(rollback_text(answer))
    if answer.copy_awaits:
        faults.append(
            "runs on a copied data directory, and does not vote for atomic and DynamoDB tables "
            f"until these nodes confirm that the copy is current: {', '.join(answer.copy_awaits)}; "
            "start them, or see `kvorum clear-rollback --help`"
        )
    if answer.uptime >= STARTUP_GRACE_US:
        faults += [f"is not connected to node {peer.name}" for peer in peers if not peer.connected]
    faults += [
        f"is connected to node {peer.name}, but responses from that node are overdue"
        for peer in peers
        if peer.connected and peer.silent
    ]
    if answer.records_aside:
        faults.append(
            f"has set aside {counted(answer.records_aside, 'stale record')} that it will not "
            "serve, because stale records may contain deleted values; see `kvorum aside list`"
        )
    faults += [_belief_text(peer) for peer in peers if peer.belief not in ("", "alive")]
    faults += [
        f"has been unable to deliver hinted writes to node {peer.name} for "
        f"{duration_text(peer.hints_waiting)} ({peer.hints:,} waiting)"
        for peer in peers
        if peer.hints_waiting >= HINTS_OVERDUE_US
    ]
    if corrupt := answer.counters.get("quarantined"):
        faults.append(
            f"has found {counted(corrupt, 'corrupt record')} since it started; check its disk"
        )
    if errors := answer.counters.get("internal_errors"):
        faults.append(
            f"has had {counted(errors, 'internal error')} since it started; see the event "
            "internal_error in its log, and please report the bug"
        )
    return faults


def damage_text(answer: StatusAnswer, damage: DamageStatus) -> str:
    """Describe the damaged files of a node or its peer, to be shown after the node's name."""
    if damage.name != answer.name:
        return (
            f"reports that node {damage.name} has damaged files ({damage.reason}), which it cannot "
            "use; it is waiting for the other owners before it starts with new files; see its log"
        )
    outcome = {
        "refilling": "it has set them aside, and is copying its data from the other replicas",
        "done": "it has replaced them with the data of the other replicas",
    }.get(
        damage.stage,
        "it still uses them, so data may be missing or outdated until it can refill itself",
    )
    if damage.kept_folders and damage.stage == "done":
        outcome = (
            "it has new files, but keeps the old ones, because they may have the last replica of "
            f"some writes; recover or delete {' and '.join(damage.kept_folders)} as the manual "
            'describes under "Old files that a node has kept"'
        )
    found = datetime.fromtimestamp(damage.found_at, UTC)
    return (
        f"found at {found:%Y-%m-%d %H:%M} UTC that its files were damaged ({damage.reason}); "
        f"{outcome}; check its disk"
    )


def conversion_notes(statuses: Statuses) -> list[str]:
    """Describe the nodes that are converting their stores, and those that could not."""
    answers = answers_in(statuses)
    converting = {
        name: percent for answer in answers.values() for name, percent in answer.converting.items()
    }
    notes = [
        f"{name} is converting its store, and starts when it has finished: {percent}%"
        for name, percent in sorted(converting.items())
        if name not in answers
    ]
    return notes + [
        f"{name} has not moved from LMDB to RocksDB, because {answer.conversion_obstacle}"
        for name, answer in answers.items()
        if answer.conversion_obstacle
    ]


def certificate_text(answer: StatusAnswer) -> str:
    return f"has TLS files that must be corrected before it restarts: {answer.certificate_problem}"


def rollback_text(answer: StatusAnswer) -> str:
    """Describe a rollback that a node has detected, to be shown after the node's name."""
    detected = datetime.fromtimestamp(answer.rollback_detected, UTC)
    return (
        f"found at {detected:%Y-%m-%d %H:%M} UTC that its disk was rolled back, so acknowledged "
        f"writes may have been lost; check your data, then run "
        f"`kvorum clear-rollback {answer.name}`"
    )


def _belief_text(peer: PeerStatus) -> str:
    """Describe a peer that the failure detector does not consider alive."""
    duration = duration_text(peer.believed_for)
    if peer.belief == "left":
        return f"reports that node {peer.name} was shut down {duration} ago"
    if peer.belief == "suspect":
        return f"has suspected for {duration} that node {peer.name} is down"
    return f"has considered node {peer.name} down for {duration}"


def problems_of(answer: StatusAnswer | KvorumError, absent: Container[str] = ()) -> list[str]:
    """Return a node's faults, followed by its unfinished recovery and rebalancing work."""
    problems = faults_of(answer, absent)
    if isinstance(answer, KvorumError):
        return problems
    # This is no fault of the node, and the message outlasts the outage of the other node.
    problems += [
        f"has postponed removing tombstones in {counted(partitions, 'partition')}, because node "
        f"{name} did not take part in the last attempt; requests are not affected"
        for name, partitions in answer.reaping_blocked.items()
        if name not in absent
    ]
    if answer.partitions_not_ready:
        problems.append(
            f"does not serve {answer.partitions_not_ready:,} of its partitions yet, because it "
            "is still checking them against the other replicas"
        )
    if incomplete := partitions_catching_up(answer):
        awaited = ", ".join(answer.catch_up_awaits)
        problems.append(
            f"is catching up in {counted(incomplete, 'partition')}, and does not count toward "
            f"their read quorums until it is done{f'; it waits for {awaited}' if awaited else ''}"
        )
    problems += [
        resync_text(peer)
        for peer in answer.peers
        if peer.connected and peer.partitions_uncompared and peer.equal_for == UNEQUAL
    ]
    if answer.partitions_coming:
        problems.append(
            f"is receiving partitions ({answer.partitions_coming:,} in transfer), and has "
            f"{counted(answer.records, 'record')} so far"
        )
    if answer.partitions_kept:
        problems.append(
            f"is handing over {counted(answer.partitions_kept, 'partition')} to new owners"
        )
    problems += [
        f"may have lost writes that only the dead node {name} still has, so {name} is not replaced "
        f"automatically; start {name}, or accept the loss with `kvorum remove {name} --lost`"
        for name in answer.irreplaceable
    ]
    problems += [
        f"cannot forget the dead node {name}, because {obstacle}"
        for name, obstacle in answer.forget_obstacles.items()
    ]
    problems += [
        f"has recently reached its limit of {reached.limit:,} {reached.resource}, of which "
        f"{reached.tenant} held {reached.held:,}; check that application for a leak"
        for reached in answer.limits_reached
    ]
    if answer.logs_behind:
        problems.append(raft_problem_text(answer))
    if answer.leaves_stale:
        percent = 100 - 100 * answer.leaves_stale // LEAVES
        problems.append(f"is rebuilding its Merkle trees for anti-entropy: {percent}% done")
    return problems


def slow_members(statuses: Statuses) -> dict[str, list[str]]:
    """Return the members that are alive but slow, each with the nodes that say so.

    This is no fault, because requests avoid such a member, and restarting it may be the remedy.
    """
    slow: dict[str, list[str]] = {}
    for name, answer in answers_in(statuses).items():
        for peer in answer.peers:
            if peer.slow:
                slow.setdefault(peer.name, []).append(name)
    return slow


def resync_text(peer: PeerStatus) -> str:
    """Describe the progress of a node's first anti-entropy run since a peer connected."""
    left = f"{counted(peer.partitions_uncompared, 'partition')} to compare"
    if peer.missed_writes:
        left += f", and up to {counted(peer.missed_writes, 'write')} to send"
    return f"is exchanging missed writes with node {peer.name}: {left}"


def raft_problem_text(answer: StatusAnswer) -> str:
    groups = counted(answer.logs_behind, "Raft group")
    return (
        f"cannot vote or reach a majority, or is still copying stored changes, in {groups} of "
        "atomic and DynamoDB tables"
    )


NodeState = Literal["no answer", "takes no writes", "has trouble", "joins", "catches up", "up"]


def states_of(topology: Topology, statuses: Statuses) -> dict[str, NodeState]:
    """Return the state of each node by name.

    A joining node does not count as faulty, although it lacks data and may not respond at first.
    A network partition counts against the machine that is cut off, and not against the others.
    """
    joining = joining_members(topology, statuses)
    absent = absent_members(topology, statuses)
    splits = NetworkPartitions(topology, statuses)
    cut_off, blamed = peers_behind_partitions(topology, statuses, splits), splits.faults()
    return {
        name: _state(answer, [*absent, *cut_off.get(name, ())], name in joining, name in blamed)
        for name, answer in statuses.items()
    }


def peers_behind_partitions(
    topology: Topology, statuses: Statuses, splits: NetworkPartitions
) -> dict[str, list[str]]:
    """For each node, list the nodes in the regions and on the machines that it is cut off from."""
    by_region, by_machine = cut_off_peers(topology, statuses), splits.unreachable_peers()
    return {name: by_region.get(name, []) + by_machine.get(name, []) for name in statuses}


def absent_members(topology: Topology, statuses: Statuses) -> list[str]:
    """Return the members that are unreachable, joining or have only just started.

    Other nodes are not reported as faulty when they cannot reach these members.
    """
    absent = [
        name
        for name, answer in statuses.items()
        if isinstance(answer, KvorumError) or answer.uptime < STARTUP_GRACE_US
    ]
    return [*absent, *joining_members(topology, statuses)]


def available_members(topology: Topology, statuses: Statuses) -> list[int]:
    """Return the ids of the members that respond, can sync writes, and are not cut off."""
    isolated = NetworkPartitions(topology, statuses).isolated_members()
    able = set(_members_that_can(WRITE | SYNC, statuses)) - isolated
    return [member.id for member in topology.members if member.id in able]


def readable_members(statuses: Statuses, topology: Topology | None = None) -> list[int]:
    """Return the ids of the members that serve reads, even if they refuse writes.

    With ``topology``, the members on machines that are cut off are left out.
    """
    isolated = NetworkPartitions(topology, statuses).isolated_members() if topology else set()
    return [member for member in _members_that_can(READ, statuses) if member not in isolated]


def _members_that_can(actions: int, statuses: Statuses) -> list[int]:
    answers = answers_in(statuses).values()
    return [answer.member for answer in answers if not restrictions_of(answer, actions)]


def _state(
    answer: StatusAnswer | KvorumError, absent: list[str], is_new: bool, is_cut_off: bool
) -> NodeState:
    if isinstance(answer, KvorumError):
        return "joins" if is_new else "no answer"
    if not answer.writable:
        return "takes no writes"
    if is_cut_off or faults_of(answer, absent):
        return "has trouble"
    if is_new or answer.partitions_coming - answer.partitions_filled > answer.partitions_owned:
        return "joins"
    return "catches up" if answer.partitions_not_ready or partitions_catching_up(answer) else "up"


class Belief(msgspec.Struct, forbid_unknown_fields=True):
    """The state of another node in a node's failure detector."""

    belief: Annotated[str, documented(enum=[state.name.lower() for state in MemberState])]
    for_us: int  # How long the state has been unchanged.
    incarnation: int


def beliefs_document(answer: StatusAnswer) -> dict[str, Belief]:
    """Return the state of each other member in a node's failure detector."""
    return {
        peer.name: Belief(peer.belief, peer.believed_for, peer.incarnation) for peer in answer.peers
    }


class SilentNode(msgspec.Struct, forbid_unknown_fields=True):
    """A node that did not respond."""

    id: int
    address: str
    zone: str
    answers: No
    error: str


def _object_of(message: type[msgspec.Struct], name: str) -> Any:
    """Define a struct with the fields of a wire message that encodes as a JSON object."""
    fields = [(field.name, field.type) for field in msgspec.structs.fields(message)]
    return msgspec.defstruct(name, fields, module=__name__, forbid_unknown_fields=True)


Peer: Any = _object_of(PeerStatus, "Peer")
Operation: Any = _object_of(OperationStatus, "Operation")
FarRegion: Any = _object_of(RegionStatus, "FarRegion")
Damage: Any = _object_of(DamageStatus, "Damage")
_JSON_TYPES: Final = {
    "cluster_id": str,
    "store_id": str,
    "peers": list[Peer],
    "operations": list[Operation],
    "regions": list[FarRegion],
    "damage": list[Damage],
}
# This struct is built at run time from the fields of the wire message, so its static type is Any.
SpeakingNode: Any = msgspec.defstruct(
    "SpeakingNode",
    [
        ("id", int),
        ("address", str),
        ("zone", str),
        ("answers", Yes),
        ("problems", list[str]),
        *(
            (field.name, _JSON_TYPES.get(field.name, field.type))
            for field in msgspec.structs.fields(StatusAnswer)
            if field.name not in NOT_SHOWN
        ),
    ],
    namespace={"__doc__": "The full status of a node that responded."},
    module=__name__,
    forbid_unknown_fields=True,
)


class Status(msgspec.Struct, forbid_unknown_fields=True):
    """The status of a cluster and of all its nodes."""

    cluster: str
    topology_epoch: int
    n: int
    partitions: int
    # The number of partitions with 0, 1, ... n owners that accept writes.
    partitions_by_owners_up: list[int]
    regions: list[Region]  # Empty if the cluster has only one region.
    moves: Moves
    nodes: dict[str, Annotated[Any, either(SilentNode, SpeakingNode)]]
    restorable: Restorable | None  # None if there is no continuous backup.
    capacity: list[Capacity]  # One item for each region.
    network_partitions: list[str]  # Sentences such as "m2 is cut off from m1 and m3".


def status_document(topology: Topology, statuses: Statuses) -> Status:
    """Return the JSON view of the cluster's status, including unreachable nodes."""
    cut_off = cut_off_peers(topology, statuses)
    return Status(
        cluster=topology.cluster_id.hex(),
        topology_epoch=topology.epoch,
        n=topology.n,
        partitions=topology.ring_size,
        partitions_by_owners_up=coverage_of(topology, statuses),
        regions=regions_of(topology, statuses),
        moves=moves_of(topology, statuses),
        restorable=restorable_of(statuses),
        capacity=capacities_of(topology, statuses),
        network_partitions=NetworkPartitions(topology, statuses).sentences(),
        nodes={
            member.name: _node_document(member, statuses[member.name], cut_off.get(member.name, ()))
            for member in topology.members
        },
    )


def _region_document(region: RegionStatus) -> Any:
    values = msgspec.structs.asdict(region)
    values["last_incoming_lag"] = max(region.last_incoming_lag, LAG_UNKNOWN)
    return FarRegion(**values)


def _node_document(
    member: Member, answer: StatusAnswer | KvorumError, cut_off: Container[str]
) -> Any:
    identity = member.id, member.address, member.zone
    if isinstance(answer, KvorumError):
        return SilentNode(*identity, False, str(answer))
    values = msgspec.structs.asdict(answer)
    for field in NOT_SHOWN:
        del values[field]
    values["cluster_id"] = answer.cluster_id.hex()
    values["store_id"] = answer.store_id.hex()
    values["peers"] = [Peer(*msgspec.structs.astuple(peer)) for peer in answer.peers]
    values["operations"] = [
        Operation(*msgspec.structs.astuple(operation)) for operation in answer.operations
    ]
    values["regions"] = [_region_document(region) for region in answer.regions]
    values["damage"] = [Damage(*msgspec.structs.astuple(damage)) for damage in answer.damage]
    return SpeakingNode(*identity, True, problems_of(answer, cut_off), **values)
