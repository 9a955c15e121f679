"""``kvorum set-node``: change the zone or the weight of a node, or of a machine's nodes."""

from typing import Annotated

from kvorum.cli.cluster.member_selection import kind_of, members_named, subject_keys
from kvorum.cli.framework.common_options import (
    CHANGE_TIMEOUT_SECONDS,
    DEFAULT_NODES,
    Nodes,
    connect_to,
)
from kvorum.cli.framework.output import out
from kvorum.errors import SettingsInvalid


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
