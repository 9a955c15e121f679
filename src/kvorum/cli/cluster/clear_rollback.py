"""``kvorum clear-rollback``: accept a node's disk after it was rolled back or copied."""

from typing import Annotated

from kvorum.cli.framework.common_options import DEFAULT_NODES, Nodes, Yes, connect_to
from kvorum.cli.framework.output import out, require_consent

MemberName = Annotated[str, "NAME", "The name of the node."]


def clear_rollback(name: MemberName, yes: Yes = False, nodes: Nodes = DEFAULT_NODES) -> None:
    """Clear the warning that a node's disk was rolled back.

    This does not recover lost writes.

    If the node runs on a copied data directory and is waiting for other owners to confirm that the
    copy is current, it stops waiting. That can lose writes, so the command asks for confirmation.
    """
    with connect_to(nodes) as client:
        status = client.status(name)
        if status.copy_awaits:
            require_consent(
                f"If the copied data directory of {name} is outdated, committed writes to atomic "
                f"and DynamoDB tables can be lost. Stop waiting for "
                f"{', '.join(status.copy_awaits)}?",
                yes,
                "nothing was changed",
            )
        has_warning = bool(status.rollback_detected or status.copy_awaits)
        if has_warning:
            client.clear_rollback(name)
    out.json({"node": name, "cleared": has_warning})
    out.line(f"ok: cleared the warning of {name}" if has_warning else f"ok: {name} has no warning")
