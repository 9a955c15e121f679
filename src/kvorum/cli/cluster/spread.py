"""``kvorum spread``: move replicas that share a machine onto different machines."""

from typing import Annotated

from kvorum.base.quantities import rough_duration_text
from kvorum.cli.cluster.members import watch_moves
from kvorum.cli.framework.common_options import (
    CHANGE_TIMEOUT_SECONDS,
    DEFAULT_NODES,
    Nodes,
    connect_to,
)
from kvorum.cli.framework.output import out
from kvorum.model.cluster.topology import Topology
from kvorum.model.cluster.topology_history import with_remark
from kvorum.model.placement.machine_spread import SPREAD_NOTE, crowded_partitions
from kvorum.status.rebalance_progress import planned_transfers, seconds_to_move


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
