"""The commands that change where replicas are placed: ``kvorum set-node`` and ``spread``."""

from typing import Annotated

from kvorum.base.quantities import rough_duration_text
from kvorum.cli.cluster.member_selection import kind_of, members_named, subject_keys
from kvorum.cli.cluster.members import watch_moves
from kvorum.cli.framework.common_options import (
    CHANGE_TIMEOUT_SECONDS,
    DEFAULT_NODES,
    Nodes,
    connect_to,
)
from kvorum.cli.framework.output import out
from kvorum.errors import SettingsInvalid
from kvorum.model.cluster.topology import Topology
from kvorum.model.cluster.topology_history import with_remark
from kvorum.model.placement.machine_spread import SPREAD_NOTE, crowded_partitions
from kvorum.status.rebalance_progress import planned_transfers, seconds_to_move


def set_node(
    name: Annotated[str, "NAME", "The name of the node or machine."],
    zone: Annotated[
        str | None,
        "--zone ZONE",
        ('The node\'s zone: its failure domain, such as a rack. Pass "" to remove the zone.'),
    ] = None,
    weight: Annotated[
        int | None,
        "--weight N",
        "The node's share of the data, relative to the other nodes.",
        {"min": 1},
    ] = None,
    nodes: Nodes = DEFAULT_NODES,
) -> None:
    """Change the zone or the weight of a node, or of all nodes of a machine.

    The cluster then rebalances its replicas in the background. kvorum status shows the progress.
    """
    if zone is None and weight is None:
        raise SettingsInvalid("nothing to change: give --zone, --weight or both")
    with connect_to(nodes, timeout_seconds=CHANGE_TIMEOUT_SECONDS) as client:
        topology = client.learn_topology()
        names = [member.name for member in members_named(topology, [name])]
        epoch = max(client.change_member(node, "set", zone=zone, weight=weight) for node in names)
    kind = kind_of(topology, [name])
    out.json({**subject_keys(topology, [name]), "nodes": names, "epoch": epoch})
    out.line(
        f"ok: changed {kind} {name}. If replicas must move, `kvorum status` shows the progress."
    )


def spread(
    dry_run: Annotated[
        bool, "--dry-run", "Show how many replicas would move, without moving any."
    ] = False,
    no_wait: Annotated[
        bool, "--no-wait", "Return at once instead of waiting until the replicas have moved."
    ] = False,
    nodes: Nodes = DEFAULT_NODES,
) -> None:
    """Move replicas that share a machine onto different machines.

    Use this command if 'kvorum status' reports such replicas, which releases up to 0.4.0 could
    create. All tables remain available. Ctrl-C stops the command but not the moves.
    """
    with connect_to(nodes, timeout_seconds=CHANGE_TIMEOUT_SECONDS) as client:
        topology = client.learn_topology()
        crowded = crowded_partitions(topology, with_moving=True)
        copies = planned_transfers(with_remark(topology, SPREAD_NOTE)) if crowded else {}
        duration = rough_duration_text(seconds_to_move(copies, client.statuses()))
        moves = f"{sum(copies.values()):,} partition replicas"
        if not crowded:
            outcome = "ok: no replicas share a machine needlessly"
        elif dry_run:
            outcome = f"{moves} would move, which takes {duration}"
        else:
            client.spread_replicas()
            outcome = f"{moves} will move, which takes {duration}"
            if not no_wait:
                out.note(f"{outcome}. Ctrl-C stops this command but not the moves")
                watch_moves(client, _is_spread)
                outcome = "ok: the replicas are spread over the machines"
    out.json({"crowded_partitions": crowded, "copies_to_move": sum(copies.values())})
    out.line(outcome)


def _is_spread(topology: Topology) -> bool:
    is_moving = any(entry.others for entry in topology.partitions)
    return not is_moving and not crowded_partitions(topology)
