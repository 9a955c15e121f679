"""``kvorum set-node``: change the zone or the weight of a member."""

from typing import Annotated

from kvorum.cli.cluster.members import MemberName
from kvorum.cli.framework.common_options import (
    CHANGE_TIMEOUT_SECONDS,
    DEFAULT_NODES,
    Nodes,
    connect_to,
)
from kvorum.cli.framework.output import out
from kvorum.errors import SettingsInvalid


def set_node(
    name: MemberName,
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
    """Change the zone or the weight of a node.

    The cluster then rebalances its replicas in the background. kvorum status shows the progress.
    """
    if zone is None and weight is None:
        raise SettingsInvalid("nothing to change: give --zone, --weight or both")
    with connect_to(nodes, timeout_seconds=CHANGE_TIMEOUT_SECONDS) as client:
        epoch = client.change_member(name, "set", zone=zone, weight=weight)
    out.json({"node": name, "epoch": epoch})
    out.line(f"ok: changed node {name}. If replicas must move, `kvorum status` shows the progress.")
