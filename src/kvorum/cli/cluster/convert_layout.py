"""``kvorum convert-layout``: convert the records of a running cluster, one machine at a time."""

import sys
import time
from functools import partial
from typing import Annotated

from kvorum.api.admin.status.node_states import conversion_text, error_text
from kvorum.base.retry import retry_transient
from kvorum.cli.cluster.member_selection import members_named
from kvorum.cli.cluster.members import POLL_INTERVAL_SECONDS, PROGRESS_LINE_INTERVAL_SECONDS
from kvorum.cli.framework.common_options import DEFAULT_NODES, Nodes, connect_to
from kvorum.cli.framework.output import out
from kvorum.client.inspection_results import Statuses
from kvorum.client.sync_client import Client
from kvorum.errors import KvorumError, NotNow, SettingsInvalid
from kvorum.model.cluster.machines import machines_of
from kvorum.storage.stored_keys import Layout
from kvorum.wire.messages import StatusAnswer


def convert_layout(
    to: Annotated[
        str,
        "--to LAYOUT",
        "'table' stores the records of each table together. 'ring' interleaves all tables, and is "
        "the only layout that releases up to 0.5.0 can open.",
    ],
    name: Annotated[
        str, "NAME", "Convert only this node or machine, for example to try the layout there."
    ] = "",
    nodes: Nodes = DEFAULT_NODES,
) -> None:
    """Change the order in which nodes store their records, one machine at a time.

    All tables remain available, and 'kvorum status' shows the progress. After Ctrl-C, the current
    machine finishes by itself, and the same command continues with the others. A conversion can be
    reversed at any point with the other layout.
    """
    layout = to.strip().lower()
    if layout not in (Layout.TABLE, Layout.RING):
        raise SettingsInvalid(f"--to must be 'table' or 'ring', not {to!r}")
    converted: list[str] = []
    with connect_to(nodes) as client:
        client.learn_topology()
        if layout == Layout.TABLE:
            _check_reachable(client.statuses())
        # Nodes can join or get new disks meanwhile, so each round looks at all of them again.
        while names := _next_machine(client, layout, name):
            _convert(client, names, layout)
            converted += [node for node in names if node not in converted]
            out.note(f"converted {', '.join(names)}")
    out.json({"layout": layout, "converted": converted})
    subject = f"{name} has" if name else "all nodes have"
    out.line(f"ok: {subject} the {layout} layout")


def _check_reachable(statuses: Statuses) -> None:
    """Refuse to begin while a node is unreachable, because it may still run 0.5.0 or earlier."""
    for name, status in statuses.items():
        if isinstance(status, KvorumError):
            raise _unreachable(name, status)


def _unreachable(name: str, error: KvorumError) -> NotNow:
    return NotNow(
        f"node {name} is {error_text(error)}. Start or remove that node, and run the command again"
    )


def _is_done(status: StatusAnswer, layout: str) -> bool:
    has_layout = status.volatile or status.layout == layout
    return has_layout and status.converted_percent < 0


def _next_machine(client: Client, layout: str, name: str) -> list[str]:
    """Return the nodes to convert next. Raises `NotNow` if only unreachable nodes may remain."""
    statuses, topology = client.statuses(), client.topology
    members = members_named(topology, [name]) if name else topology.members
    answers = {one.name: statuses[one.name] for one in members if one.name in statuses}
    remaining = {
        node: status
        for node, status in answers.items()
        if isinstance(status, StatusAnswer) and not _is_done(status, layout)
    }
    groups = [
        [member.name for member in machine.members if member.name in remaining]
        for machine in machines_of(topology.members)
    ]
    # A machine that an interrupted command has left converting comes first.
    groups.sort(key=lambda names: all(remaining[node].converted_percent < 0 for node in names))
    if remaining:
        return next(filter(None, groups))
    for node, status in answers.items():
        if isinstance(status, KvorumError):
            raise _unreachable(node, status)
    return []


def _convert(client: Client, names: list[str], layout: str) -> None:
    """Convert some nodes, and wait until each has finished or has left the cluster."""
    for name in names:
        retry_transient(
            partial(client.convert_layout, name, layout),
            lambda error: out.progress(f"no response, retrying: {error}"),
        )
    printed_at = began = time.monotonic()
    while text := _progress_text(client.statuses(), names):
        out.progress(text)
        now = time.monotonic()
        if not sys.stderr.isatty() and now - printed_at > PROGRESS_LINE_INTERVAL_SECONDS:
            printed_at = now
            out.note(text)
        # Poll often at first, so that the end of a short conversion is noticed soon.
        time.sleep(min((now - began) / 4, POLL_INTERVAL_SECONDS))
    for name, status in client.statuses().items():
        if name in names and isinstance(status, StatusAnswer) and status.layout != layout:
            raise NotNow(
                f"node {name} no longer converts to the {layout} layout, because it has a new disk "
                "or another command has reversed the conversion. Run the command again"
            )


def _progress_text(statuses: Statuses, names: list[str]) -> str:
    """Describe those of some nodes that have not finished."""
    texts = []
    for name, status in statuses.items():
        if name in names and isinstance(status, KvorumError):
            texts.append(f"{name} is {error_text(status)}, and continues when it has restarted")
        elif name in names and isinstance(status, StatusAnswer) and status.converted_percent >= 0:
            texts.append(f"{name} {conversion_text(status)}")
    return "; ".join(texts)
