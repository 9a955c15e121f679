"""Estimates the amount, progress and duration of rebalancing when nodes join or leave.

Replicas move only within a region, so placements and plans are computed on the view of one region
(see ``model/cluster/regions.py``).
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, Literal

import msgspec

from kvorum.base.quantities import counted, rough_duration_text
from kvorum.client.inspection_results import Statuses, answers_in
from kvorum.features.rebalancing.transitions import gone_members
from kvorum.model.cluster.regions import views_of
from kvorum.model.cluster.topology import Member, Topology
from kvorum.model.placement.derived_fallbacks import entries_with_fallbacks
from kvorum.model.placement.machine_spread import plans_by_machine
from kvorum.model.placement.rebalance import PartitionPlacement, rebalance
from kvorum.model.placement.report import PlacementReport, combine_reports, evaluate_placement
from kvorum.wire.messages import Bottleneck, StatusAnswer

# The records per second that a compiled node typically receives beside a light load. Estimates use
# this rate until a node has measured its own.
TYPICAL_RECORDS_PER_SECOND: Final = 30_000
BOTTLENECK_TEXTS: Final[Mapping[str, str]] = {
    Bottleneck.DISK: "the disk of {}",
    Bottleneck.NETWORK: "the network of {}",
    Bottleneck.LOAD: "the load on {}",
    Bottleneck.SHARE: "the share of time for background work on {}",
    Bottleneck.CPU: "the CPU of {}",
}
START_OR_REMOVE: Final = (
    "Start them, or if they are permanently lost, run `kvorum remove NAME --lost`"
)


def present_placement(topology: Topology) -> list[PartitionPlacement]:
    """Return each partition's owners, or its future owners if it is being moved."""
    return [
        PartitionPlacement(entry.next_owners or entry.owners, entry.fallbacks or ())
        for entry in entries_with_fallbacks(topology)
    ]


def evaluate_topology(topology: Topology) -> PlacementReport:
    """Evaluate how evenly partitions will be spread once the current moves have finished."""
    reports = []
    for view in views_of(topology):
        placement = present_placement(view)
        copies = max(len(placed.owners) for placed in placement)
        reports.append(evaluate_placement(view.members, placement, copies))
    return combine_reports(reports)


def transfers_by_member(
    topology: Topology, planned: Sequence[PartitionPlacement]
) -> dict[int, int]:
    """Return the number of replicas that each member receives under a planned placement."""
    incoming: dict[int, int] = {}
    for entry, placed in zip(topology.partitions, planned, strict=True):
        for member in placed.owners:
            if member not in entry.owners:
                incoming[member] = incoming.get(member, 0) + 1
    return incoming


def planned_transfers(topology: Topology) -> dict[int, int]:
    """Return how many replicas each member would receive if the cluster rebalanced now."""
    incoming: dict[int, int] = {}
    by_machine = plans_by_machine(topology)
    for view in views_of(topology):
        leaving = [member.id for member in view.members if member.state]
        planned = rebalance(view.members, view.n, present_placement(view), leaving, (), by_machine)
        incoming |= transfers_by_member(view, planned)
    return incoming


def replicas_in_transit(topology: Topology) -> int:
    """Return the number of replicas that are being transferred to future owners."""
    return sum(
        member not in entry.owners for entry in topology.partitions for member in entry.next_owners
    )


def average_per_replica(statuses: Statuses, field: Literal["records", "used_bytes"]) -> float:
    """Return the average number of records or bytes in one replica of a partition."""
    answers = list(answers_in(statuses).values())
    # A node that is receiving data has an unknown part of its replicas.
    answers = [
        one for one in answers if not (one.partitions_behind or one.partitions_coming)
    ] or answers
    replicas = sum(answer.partitions_owned + answer.partitions_kept for answer in answers)
    return sum(getattr(answer, field) for answer in answers) / replicas if replicas else 0.0


def seconds_to_move(copies: Mapping[int, int], statuses: Statuses) -> float:
    """Estimate how long the members need to receive the given numbers of replicas."""
    return (
        max(copies.values(), default=0)
        * average_per_replica(statuses, "records")
        / TYPICAL_RECORDS_PER_SECOND
    )


def _records_to_receive(answer: StatusAnswer, per_replica: float) -> float:
    """Estimate how many records a node still lacks in the replicas that are catching up.

    The number of finished replicas would be a poor measure. A replica is finished only when it has
    been compared with all owners, which happens to most of them at the end of a move.
    """
    replicas = answer.partitions_owned + answer.partitions_coming + answer.partitions_kept
    unfinished = max(answer.partitions_behind, answer.partitions_coming - answer.partitions_filled)
    return max(min(replicas * per_replica - answer.records, unfinished * per_replica), 0)


def seconds_to_finish(answers: Iterable[StatusAnswer], statuses: Statuses) -> float:
    """Estimate when these nodes will have all their records, from the rates that they measure."""
    per_replica = average_per_replica(statuses, "records")
    return max(
        (
            _records_to_receive(answer, per_replica)
            / (answer.transfer_rate if answer.transfer_rate > 0 else TYPICAL_RECORDS_PER_SECOND)
            for answer in answers
        ),
        default=0,
    )


def _bottleneck_text(answers: Mapping[str, StatusAnswer]) -> str:
    """Name the first kind of bottleneck that any node reports, with all nodes that report it."""
    for bottleneck, text in BOTTLENECK_TEXTS.items():
        if names := [name for name, one in answers.items() if one.transfer_limit == bottleneck]:
            return text.format(", ".join(names))
    return ""


def partitions_catching_up(answer: StatusAnswer) -> int:
    """Return the number of owned partitions in which a node may lack acknowledged writes."""
    # Exclude the partitions that the node is receiving but does not own yet, which
    # ``partitions_behind`` also counts.
    return max(answer.partitions_behind - answer.partitions_coming + answer.partitions_filled, 0)


def unresponsive_regions(topology: Topology, statuses: Statuses) -> list[str]:
    """Return the regions in which no node responds, provided that some other region responds."""
    answers = answers_in(statuses)
    responding = {member.region: None for member in topology.members if member.name in answers}
    return [region for region in topology.regions if region not in responding] if responding else []


def joining_members(topology: Topology, statuses: Statuses) -> list[str]:
    """Return the members that own no partition yet, except those that have been declared dead."""
    answers = answers_in(statuses)
    owners = dict.fromkeys(owner for entry in topology.partitions for owner in entry.owners)
    dead = [
        peer.name for status in answers.values() for peer in status.peers if peer.belief == "dead"
    ]
    return [
        member.name
        for member in topology.members
        if member.id not in owners and not member.state
        if member.name in answers or member.name not in dead
    ]


def _gone(topology: Topology, unreachable: list[int]) -> list[int]:
    """Return the members that will soon hold no data, for example in a leaving region."""
    views = views_of(topology)
    staying = [
        member.id
        for view in views
        for member in view.members
        if member.id not in gone_members(view, unreachable)
    ]
    return [member.id for member in topology.members if member.id not in staying]


def _is_new(topology: Topology, statuses: Statuses) -> bool:
    """Return whether the cluster is new, with nodes still confirming that no data exists."""
    answers = answers_in(statuses).values()
    return len(answers) == len(topology.members) and all(
        answer.start_count == 1 and partitions_catching_up(answer) >= answer.partitions_owned
        for answer in answers
    )


class Moves(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The progress of rebalancing, in partition replicas and records. All counts end at 0."""

    joining: tuple[str, ...]  # Members that do not own a partition yet.
    leaving: tuple[str, ...]
    # Unreachable members that must return or be removed before any node can leave.
    awaited: tuple[str, ...]
    coming: int  # Replicas that are being transferred.
    # The number of replicas in transfer (``coming``) that have received all their data.
    filled: int
    missing: int  # Replicas whose owners are unreachable or catching up.
    kept: int  # Replicas that former owners keep until the new owners have all their data.
    seconds: int  # The estimated remaining time.
    # Dead members without which the transfers cannot finish, because another owner has lost data.
    irreplaceable: tuple[str, ...]
    paused: tuple[str, ...]  # Members whose incoming transfers wait for disk space.
    receiving: tuple[str, ...]  # Members that have recently received records in a transfer.
    # Members that lack records of a transfer, but have received none recently.
    stalled: tuple[str, ...]
    limited_by: str  # The bottleneck of the transfers, if it is known.
    # Unreachable owners of moving partitions. A move waits for them until ``replace_after_s``.
    unreachable_owners: tuple[str, ...]
    # Current and future owners of moving partitions that refuse writes, such as with a full disk.
    unwritable: tuple[str, ...]
    # Unreachable members without which other nodes cannot finish catching up.
    catch_up_awaits: tuple[str, ...]
    # Estimates of the records in the replicas in transfer, and of those that have arrived.
    records_coming: int
    records_arrived: int


def awaited_for_catch_up(topology: Topology, statuses: Statuses) -> list[Member]:
    """Return the unreachable members without which other nodes cannot finish catching up."""
    answers = answers_in(statuses)
    awaited = {name for answer in answers.values() for name in answer.catch_up_awaits}
    return [member for member in topology.members if member.name in awaited - answers.keys()]


def moves_of(topology: Topology, statuses: Statuses) -> Moves:
    """Return the progress of rebalancing according to the nodes that responded."""
    answers = answers_in(statuses)
    owned: dict[int, int] = dict.fromkeys([member.id for member in topology.members], 0)
    for entry in topology.partitions:
        for owner in entry.owners:
            owned[owner] += 1
    receiving = tuple(name for name, answer in answers.items() if answer.transfer_rate > 0)
    per_replica = average_per_replica(statuses, "records")
    records_coming = sum(answer.partitions_coming for answer in answers.values()) * per_replica
    records_lacking = sum(
        min(
            _records_to_receive(answer, per_replica),
            (answer.partitions_coming - answer.partitions_filled) * per_replica,
        )
        for answer in answers.values()
    )
    leaving = [member for member in topology.members if member.state == "leaving"]
    unreachable = [member.id for member in topology.members if member.name not in answers]
    gone = _gone(topology, unreachable)
    unreachable_regions = unresponsive_regions(topology, statuses)
    is_new = _is_new(topology, statuses)
    is_leave_blocked = any(member.name in answers and member.id not in gone for member in leaving)
    sources = {
        owner for entry in topology.partitions if entry.next_owners for owner in entry.owners
    }
    return Moves(
        tuple(joining_members(topology, statuses)),
        tuple(member.name for member in leaving),
        tuple(
            member.name
            for member in topology.members
            if is_leave_blocked and member.id in unreachable and not member.state
        ),
        sum(answer.partitions_coming for answer in answers.values()),
        sum(answer.partitions_filled for answer in answers.values()),
        0
        if is_new
        else sum(
            partitions_catching_up(answers[member.name])
            if member.name in answers
            else owned[member.id]
            for member in topology.members
            if member.region not in unreachable_regions
        ),
        sum(len(entry.keepers) for entry in topology.partitions),
        round(seconds_to_finish(answers.values(), statuses)),
        tuple(sorted({name for answer in answers.values() for name in answer.irreplaceable})),
        tuple(name for name, answer in answers.items() if answer.partitions_paused),
        receiving,
        tuple(
            name
            for name, answer in answers.items()
            if answer.transfer_rate == 0 and _records_to_receive(answer, per_replica) > per_replica
        ),
        _bottleneck_text(answers) if receiving else "",
        tuple(
            member.name
            for member in topology.members
            if member.id in sources and member.id in unreachable and member.state != "lost"
        ),
        _unwritable_owners(topology, statuses),
        tuple(member.name for member in awaited_for_catch_up(topology, statuses)),
        round(records_coming),
        round(records_coming - records_lacking),
    )


def _unwritable_owners(topology: Topology, statuses: Statuses) -> tuple[str, ...]:
    """Return the members that hold up a move, because each step needs a sync of their disks."""
    needed = {
        member
        for entry in topology.partitions
        if entry.next_owners or entry.last_owners or entry.keepers
        for member in (*entry.owners, *entry.next_owners)
    }
    answers = answers_in(statuses).items()
    return tuple(name for name, one in answers if one.member in needed and not one.writable)


def moves_text(moves: Moves) -> str:
    """Summarize rebalancing in one line. Return "" if nothing is moving or missing."""
    changes = [f"{name} is joining" for name in moves.joining]
    changes += [f"{name} is leaving" for name in moves.leaving]
    parts = [", ".join(changes)] if changes else []
    if moves.awaited:
        parts.append(
            f"no node can leave while these nodes are unreachable: {', '.join(moves.awaited)}. "
            + START_OR_REMOVE
        )
    if moves.coming:
        replicas = counted(moves.coming, "partition replica")
        # Most replicas count as filled only at the end of a move, so records show the progress.
        progress = (
            f"{moves.records_arrived:,} of about {counted(moves.records_coming, 'record')} in"
            if moves.records_coming
            else f"{moves.filled:,} of"
        )
        parts.append(f"{progress} {replicas} transferred, {_outlook_text(moves)}")
    if moves.kept:
        parts.append(
            "verifying that the new owners have all data "
            f"({counted(moves.kept, 'partition replica')} left)"
        )
    if moves.unwritable and not moves.coming:
        parts.append(_unwritable_text(moves))
    if moves.missing:
        text = f"{counted(moves.missing, 'partition replica')} unreachable or catching up"
        if moves.catch_up_awaits:
            text += f" (waiting for unreachable owners: {', '.join(moves.catch_up_awaits)})"
        elif (moves.receiving or moves.stalled) and not moves.coming:
            text += f" ({_outlook_text(moves)})"
        parts.append(text)
    return "; ".join(parts)


def _outlook_text(moves: Moves) -> str:
    """Say when the transfers will end, or what they are waiting for."""
    if moves.irreplaceable:
        return f"waiting until you start or force-remove {', '.join(moves.irreplaceable)}"
    if moves.paused:
        return f"waiting for disk space on {', '.join(moves.paused)}"
    if moves.unwritable and moves.coming and not moves.receiving:
        return _unwritable_text(moves)
    if moves.unreachable_owners and not moves.receiving:
        owners = ", ".join(moves.unreachable_owners)
        return f"waiting for unreachable owners: {owners}. {START_OR_REMOVE}"
    if moves.stalled:
        return f"no records are arriving at {', '.join(moves.stalled)}"
    left = f"{rough_duration_text(moves.seconds)} left"
    return f"{left}, limited by {moves.limited_by}" if moves.limited_by else left


def _unwritable_text(moves: Moves) -> str:
    return f"waiting for nodes that cannot write to their disks: {', '.join(moves.unwritable)}"
