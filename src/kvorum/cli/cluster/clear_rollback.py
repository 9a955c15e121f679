"""``kvorum clear-rollback``: accept a node's disk after it was rolled back or copied."""

from typing import Annotated

from kvorum.cli.cluster.member_selection import members_named, subject_keys
from kvorum.cli.framework.common_options import DEFAULT_NODES, Nodes, Yes, connect_to
from kvorum.cli.framework.output import out, require_consent

MemberName = Annotated[str, "NAME", "The name of the node or machine."]


def clear_rollback(name: MemberName, yes: Yes = False, nodes: Nodes = DEFAULT_NODES) -> None:
    """Clear the warning that a node's disk was rolled back.

    This does not recover lost writes.

    If the node runs on a copied data directory and is waiting for other owners to confirm that the
    copy is current, it stops waiting. That can lose writes, so the command asks for confirmation.
    """
    with connect_to(nodes) as client:
        topology = client.learn_topology()
        statuses = [client.status(member.name) for member in members_named(topology, [name])]
        if awaited := dict.fromkeys(node for status in statuses for node in status.copy_awaits):
            require_consent(
                f"If the copied data directory of {name} is outdated, committed writes to atomic "
                f"and DynamoDB tables can be lost. Stop waiting for {', '.join(awaited)}?",
                yes,
                "nothing was changed",
            )
        warning = [one.name for one in statuses if one.rollback_detected or one.copy_awaits]
        for node in warning:
            client.clear_rollback(node)
    out.json({**subject_keys(topology, [name]), "cleared": bool(warning)})
    out.line(f"ok: cleared the warning of {name}" if warning else f"ok: {name} has no warning")
