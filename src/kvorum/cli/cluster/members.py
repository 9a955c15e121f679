"""Commands that show and change cluster membership: leave, remove, plan and topology."""

import json
import sys
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Annotated, Final, Literal

import msgspec

from kvorum.base.quantities import rough_duration_text, size_text
from kvorum.base.retry import retry_transient
from kvorum.cli.cluster.member_selection import members_named, members_to_remove, subject_keys
from kvorum.cli.cluster.node_statuses import statuses_of, tables_of
from kvorum.cli.cluster.removal_checks import (
    check_removal,
    machine_shortage,
    refuse_leave,
    with_state,
)
from kvorum.cli.framework.common_options import (
    CHANGE_TIMEOUT_SECONDS,
    DEFAULT_NODES,
    Nodes,
    Yes,
    connect_to,
)
from kvorum.cli.framework.member_argument import members_from_texts
from kvorum.cli.framework.output import YELLOW, Styled, out, require_consent
from kvorum.cli.node.settings import write_new
from kvorum.client.arguments import MemberAction
from kvorum.client.inspection_results import Statuses, answers_in
from kvorum.client.sync_client import Client
from kvorum.errors import BadRequest, SettingsInvalid
from kvorum.features.rebalancing.transitions import choose_voters, next_member_id
from kvorum.model.cluster.regions import rearrange_regions, region_name, views_of
from kvorum.model.cluster.topology import Member, Topology, encode_topology
from kvorum.model.cluster.topology_history import is_step, last_state
from kvorum.model.placement.machine_spread import plans_by_machine
from kvorum.model.placement.rebalance import rebalance
from kvorum.model.placement.report import (
    PlacementReport,
    combine_reports,
    evaluate_placement,
    uneven_zones_warning,
)
from kvorum.status.fault_tolerance import margin_without
from kvorum.status.json_views import instant_text
from kvorum.status.leave_capacity import check_disk_space
from kvorum.status.rebalance_progress import (
    average_per_replica,
    evaluate_topology,
    moves_of,
    moves_text,
    planned_transfers,
    present_placement,
    seconds_to_move,
    transfers_by_member,
)

POLL_INTERVAL_SECONDS: Final = 1.0
# The interval between progress lines when standard error is not a terminal.
PROGRESS_LINE_INTERVAL_SECONDS: Final = 10.0

FewerCopies = Annotated[
    bool,
    "--fewer-copies",
    (
        "Proceed even if fewer nodes or machines than the replication factor would remain, or if "
        "the remaining nodes keep their data only in memory."
    ),
]
Undo = Annotated[bool, "--undo", "Cancel a removal that is in progress, so that the nodes stay."]
NoWait = Annotated[
    bool, "--no-wait", "Return at once instead of waiting until the removal is complete."
]
IgnoreDiskSpace = Annotated[
    bool,
    "--ignore-disk-space",
    "Proceed even if the node's data would fill the disks of the remaining nodes.",
]


def leave(
    first: Annotated[str, "NAME", "The name of a node or machine."],
    more: Annotated[list[str] | None, "MORE...", "More nodes or machines."] = None,
    undo: Undo = False,
    fewer_copies: FewerCopies = False,
    no_wait: NoWait = False,
    ignore_disk_space: IgnoreDiskSpace = False,
    nodes: Nodes = DEFAULT_NODES,
) -> None:
    """Remove a running node or machine from the cluster, without losing data.

    Each node keeps serving requests until it has handed over all of its replicas, and then exits.
    Ctrl-C stops this command but not the removal. To cancel the removal, use --undo.

    If a node has the same name as its machine, give the machine's host or the node's HOST:PORT.
    """
    names = [first, *(more or ())]
    if not all(names):
        raise SettingsInvalid("the name of a node or machine cannot be empty")
    target = " ".join(names)
    with connect_to(nodes, timeout_seconds=CHANGE_TIMEOUT_SECONDS) as client:
        topology = client.learn_topology()
        members = (members_named if undo else members_to_remove)(topology, names)
        pending = refuse_leave(topology, members, target, undo, fewer_copies)
        changed = [member.name for member in pending]
        if not undo:
            if not ignore_disk_space:
                check_disk_space(topology, statuses_of(client), target, changed)
            _warn_of_too_few_nodes(client, topology, pending, target)
        action: MemberAction = "stay" if undo else "leave"
        epoch = max(client.change_member(one, action, fewer_copies=fewer_copies) for one in changed)
        if not undo and not no_wait:
            leaving = [member.name for member in members if member.state != "lost"]
            watch_leave(client, target, "kvorum leave", epoch, leaving)
    affected = [member.name for member in members]
    out.json(
        {**subject_keys(topology, names), "nodes": affected, "epoch": epoch, "leaves": not undo}
    )
    for name in names:
        out.line(f"{name} {leave_outcome(undo, no_wait)}")


def leave_outcome(undo: bool, no_wait: bool) -> str:
    """Return what to say after the name of the node, machine or region that was told to leave."""
    if undo:
        return "stays in the cluster"
    if no_wait:
        return "is leaving; `kvorum status` shows the progress"
    return "has left the cluster and handed over all of its data"


def watch_leave(client: Client, name: str, command: str, epoch: int, nodes: list[str]) -> None:
    """Show progress until the ``nodes`` of a machine or region, or a single node, have left.

    ``epoch`` is that of the topology in which ``command`` told them to leave.
    """
    out.note(
        f"{name} is leaving: {moves_ahead(client)}. Ctrl-C stops this command but not the "
        f"removal; to cancel the removal, run `{command} {name} --undo`"
    )
    watch_moves(client, lambda topology: have_left(topology, nodes, epoch))


def have_left(topology: Topology, names: list[str], epoch: int) -> bool:
    """Return whether these nodes, which were leaving in ``epoch``, have handed over and left.

    Raises ``BadRequest`` if one of them never will, so that no command waits for it.
    """
    if topology.epoch < epoch:
        return False  # The node that responded has not learned of the leave yet.
    for name in names:
        member = topology.named(name)
        if member is not None and not member.state:
            raise BadRequest(
                f"the leave of {name} was canceled, so it stays in the cluster; `kvorum topology "
                "--history` shows when. Another command can do that, and so do the pods on "
                "Kubernetes, where you must scale the StatefulSet instead"
            )
        if (member.state if member else last_state(topology, name)) == "lost":
            raise BadRequest(
                f"{name} was declared lost before it had handed over all of its data; "
                "`kvorum topology --history` shows when"
            )
    return not any(map(topology.named, names))


def moves_ahead(client: Client) -> str:
    """Describe how many partition replicas must move, and how long that will take."""
    copies = planned_transfers(client.learn_topology())
    seconds = seconds_to_move(copies, client.statuses())
    duration = rough_duration_text(seconds)
    return f"{sum(copies.values()):,} partition replicas will move, which takes {duration}"


def _moving_text(topology: Topology, statuses: Statuses) -> str:
    return moves_text(moves_of(topology, statuses))


def watch_moves(
    client: Client,
    is_over: Callable[[Topology], bool],
    text_of: Callable[[Topology, Statuses], str] = _moving_text,
) -> Topology:
    """Show rebalancing progress until ``is_over(topology)`` is true. Return that topology."""
    printed_at = began = time.monotonic()
    while True:
        topology = retry_transient(
            client.learn_topology,
            lambda error: out.progress(f"no response, retrying: {error}"),
        )
        if is_over(topology):
            return topology
        text = text_of(topology, client.statuses()) or "preparing"
        out.progress(text)
        if (
            not sys.stderr.isatty()
            and time.monotonic() - printed_at > PROGRESS_LINE_INTERVAL_SECONDS
        ):
            printed_at = time.monotonic()
            out.note(text)
        # Poll often at first, so that the end of a short move is noticed soon.
        time.sleep(min((time.monotonic() - began) / 4, POLL_INTERVAL_SECONDS))


def remove(
    name: Annotated[str, "NAME", "The name of the dead node or machine."],
    lost: Annotated[
        bool, "--lost", "Confirm that the node's disk is permanently lost. This option is required."
    ] = False,
    fewer_copies: FewerCopies = False,
    ignore_disk_space: IgnoreDiskSpace = False,
    nodes: Nodes = DEFAULT_NODES,
) -> None:
    """Force-remove a dead node or machine. Data stored only there is lost.

    If the node can still start, use 'kvorum leave' instead, which loses nothing. After the removal,
    the remaining nodes re-create the missing replicas and no longer wait for the removed node.
    For a whole region, use 'kvorum region'.
    """
    if not name:
        raise SettingsInvalid("the name of a node or machine cannot be empty")
    if not lost:
        raise SettingsInvalid(
            f"this command loses data that is stored only on {name}. If the node can still "
            f"start, use `kvorum leave {name}`. If its disk is permanently lost, run `kvorum "
            f"remove {name} --lost`"
        )
    with connect_to(nodes) as client:
        topology = client.learn_topology()
        members = members_to_remove(topology, [name])
        statuses = client.statuses()
        _refuse_running_nodes(statuses, members, name)
        check_removal(topology, members, name, "lose", fewer_copies)
        names = [member.name for member in members]
        if not ignore_disk_space:
            check_disk_space(topology, statuses, name, names, is_lost=True)
        _warn_of_too_few_nodes(client, topology, members, name)
        epoch = max(client.change_member(node, "lose", fewer_copies=fewer_copies) for node in names)
    out.json({**subject_keys(topology, [name]), "nodes": names, "epoch": epoch})
    out.line(f"{name} was declared lost; the remaining nodes are re-creating its replicas")


def _warn_of_too_few_nodes(
    client: Client, topology: Topology, members: Sequence[Member], label: str
) -> None:
    """Warn if fewer nodes or machines remain than the replication factor needs."""
    *others, last = members
    margin = margin_without(
        with_state(topology, others, "leaving"), tables_of(client, {}), last.name
    )
    if margin.lacking:
        out.note(Styled(f"Without {label}: {margin.text}", YELLOW))
    elif shortage := machine_shortage(topology, members):
        out.note(Styled(f"Without {label}, {shortage}. Add a machine.", YELLOW))


def _refuse_running_nodes(statuses: Statuses, members: Sequence[Member], label: str) -> None:
    """Refuse to force-remove a responding node, because ``kvorum leave`` would keep its data."""
    answers = answers_in(statuses)
    for member in members:
        if member.name in answers:
            raise BadRequest(
                f"{member.name} is still running. Use `kvorum leave {label}`, which removes it "
                "without losing data"
            )


def plan(
    gone: Annotated[
        list[str] | None,
        "--leave NAME",
        "Preview the effect of removing this node or machine. Can be repeated.",
    ] = None,
    new: Annotated[
        list[str] | None,
        "--join NAME=HOST:PORT[,cores=N][,region=R][,zone=Z][,weight=N]",
        "Preview the effect of adding this node or machine. Can be repeated.",
    ] = None,
    zone: Annotated[
        str,
        "--zone ZONE",
        "With --join: the zone for each new node whose --join value has no zone=Z.",
    ] = "",
    nodes: Nodes = DEFAULT_NODES,
) -> None:
    """Preview how much data would move if nodes joined or left, without changing anything."""
    with connect_to(nodes) as client:
        topology = client.learn_topology()
        statuses = statuses_of(client)
    members = _members_after(topology, gone or [], new or [], zone)
    moves: dict[int, int] = {}
    reports: list[PlacementReport] = []
    copies, by_machine = 0, plans_by_machine(topology)
    for view in views_of(_with_members(topology, members)):
        planned = rebalance(view.members, view.n, present_placement(view), by_machine=by_machine)
        moves |= transfers_by_member(view, planned)
        copies += sum(len(placed.owners) for placed in planned)
        replication_factor = max(len(placed.owners) for placed in planned)
        reports.append(evaluate_placement(view.members, planned, replication_factor))
    seconds = seconds_to_move(moves, statuses)
    size = average_per_replica(statuses, "used_bytes")
    now, then = evaluate_topology(topology), combine_reports(reports)
    moved = sum(moves.values())
    out.json(
        {
            "copies_to_move": moved,
            "copies": copies,
            "bytes_to_move": round(moved * size),
            "seconds": round(seconds),
            "now": now,
            "then": then,
        }
    )
    _show_shares(members, now, then, moves, size)
    out.line(
        f"{moved} of {copies} partition replicas would move, which takes "
        f"{rough_duration_text(seconds)}; balance {now.efficiency:.2f} now, "
        f"{then.efficiency:.2f} afterward, and at worst {then.after_loss:.2f} if one node then "
        "fails (1.00 is a perfectly even load)"
    )
    if text := uneven_zones_warning(members):
        out.note(text)
    if not new and (shortage := machine_shortage(topology, members_named(topology, gone or []))):
        out.note(Styled(f"Afterward, {shortage}.", YELLOW))


def _show_shares(
    members: tuple[Member, ...],
    now: PlacementReport,
    then: PlacementReport,
    moves: dict[int, int],
    size: float,
) -> None:
    current_replicas = {share.id: share.replicas for share in now.shares}
    addresses = {member.id: member.address for member in members}
    out.table(
        ["node", "!address", ">copies now", ">then", ">new here", ">size"],
        [
            [
                share.name,
                addresses[share.id],
                str(current_replicas.get(share.id, 0)),
                str(share.replicas),
                str(moves.get(share.id, 0)),
                size_text(round(moves.get(share.id, 0) * size)),
            ]
            for share in then.shares
        ],
    )


def _members_after(
    topology: Topology, gone: list[str], new: list[str], zone: str
) -> tuple[Member, ...]:
    """Return the members that remain after ``gone`` have left and ``new`` have joined."""
    leaving = members_named(topology, gone)
    with_zone = [text if ",zone=" in text or not zone else f"{text},zone={zone}" for text in new]
    joining = members_from_texts(with_zone, next_member_id(topology))
    staying = [member for member in topology.staying if member not in leaving]
    if not staying and not joining:
        raise BadRequest("no node would be left in the cluster")
    return (*staying, *joining)


def _with_members(topology: Topology, members: tuple[Member, ...]) -> Topology:
    """Return the topology with these members, before any partition has moved."""
    partitions = rearrange_regions(topology.partitions, topology.members, members)
    return msgspec.structs.replace(topology, members=members, partitions=partitions)


def topology(
    action: Annotated[
        Literal["recover"] | None,
        "recover",
        "Let the cluster continue after most voters (the nodes that agree on membership changes) "
        "are lost.",
    ] = None,
    without: Annotated[
        str,
        "--without NAME,...",
        "For the action 'recover': declare these nodes or machines permanently lost.",
    ] = "",
    yes: Yes = False,
    file: Annotated[Path | None, "--write FILE", "Write the current topology to this file."] = None,
    history: Annotated[
        bool, "--history", "Show the latest topology changes, with their time, author and reason."
    ] = False,
    nodes: Nodes = DEFAULT_NODES,
) -> None:
    """Show the cluster's nodes and voters, or recover from the loss of most voters.

    Voters are the nodes that agree on topology changes, and every change needs a majority of them.
    If most voters or their disks are permanently lost, 'kvorum topology recover' continues without
    their votes. Topology changes that only the lost voters knew about are lost.
    If a whole region is lost, use 'kvorum region' instead.
    """
    with connect_to(nodes) as client:
        if action == "recover":
            typed = [name for name in without.split(",") if name]
            lost = [member.name for member in members_to_remove(client.learn_topology(), typed)]
            require_consent(
                "Some voters (the nodes that agree on membership changes) may be unreachable. "
                "Topology changes that only the unreachable voters know about will be lost. "
                "Continue without their votes"
                + (
                    f", and declare {', '.join(lost)} lost, including all data stored only there"
                    if lost
                    else ""
                )
                + "?",
                yes,
                "nothing was changed",
            )
            epoch = client.recover_topology(lost)
            out.json({"epoch": epoch})
            out.line(f"recovered: the topology now has epoch {epoch} (its version number)")
            return
        document = client.learn_topology()
    if file is not None:
        write_new(file, encode_topology(document), force=True)
    if history:
        _show_history(document)
    else:
        _show_topology(document)


def _show_history(document: Topology) -> None:
    out.json([msgspec.structs.asdict(note) for note in document.history])
    changes = [note for note in document.history if not is_step(note)]
    out.table(
        [">epoch", "when", "by", "why"],
        [
            [
                f"{note.epoch}" + (f" to {note.last_epoch}" if note.last_epoch else ""),
                instant_text(note.at),
                note.by,
                note.why,
            ]
            for note in changes
        ],
    )
    if not changes:
        out.note("the membership has not changed since the cluster was created")


def _show_topology(document: Topology) -> None:
    out.json(json.loads(encode_topology(document)))
    voters = document.voters or choose_voters(document.members, ())
    owned = {
        member.id: sum(member.id in entry.owners for entry in document.partitions)
        for member in document.members
    }
    has_regions = len(document.regions) > 1
    out.table(
        [
            "node",
            "!address",
            *(["region"] if has_regions else []),
            "zone",
            ">weight",
            ">partitions",
            "votes",
            "state",
        ],
        [
            [
                member.name,
                member.address,
                *([region_name(member.region)] if has_regions else []),
                member.zone,
                str(member.weight),
                str(owned[member.id]),
                "yes" if member.id in voters else "",
                member.state,
            ]
            for member in document.members
        ],
    )
    moving = sum(bool(entry.others) for entry in document.partitions)
    draining = sum(bool(entry.keepers) for entry in document.partitions)
    out.line(
        f"cluster {document.cluster_id.hex()}, epoch {document.epoch}, "
        f"n={document.n}{' in each region' if has_regions else ''}; {document.ring_size} "
        f"partitions, {moving} moving to other nodes, {draining} still being handed over by "
        "former owners"
    )
