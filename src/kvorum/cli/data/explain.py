"""The ``kvorum explain`` command, which shows the state of a key on each of its replicas.

Each owner reads its local record without read repair, so the command changes nothing. The records
are then merged, as for a get, to find out which replicas are out of date.
"""

from kvorum.base.quantities import duration_text
from kvorum.base.terminal_text import escaped_line
from kvorum.cli.framework.common_options import DEFAULT_NODES, Nodes, RecordName, connect_to
from kvorum.cli.framework.output import GREEN, YELLOW, Styled, out, shown
from kvorum.model.records.version_vector import counter_of
from kvorum.status.explain import ShownReplica, ShownValue, explain_document


def explain(record: RecordName, nodes: Nodes = DEFAULT_NODES) -> None:
    """Show which nodes own a key, and which versions each of them stores.

    Also shows the hints that other nodes hold for unreachable owners, and their age. This command
    does not trigger read repair. The "dot" column shows the unique id of each version, which
    consists of an id of the node's storage and a counter.
    """
    key, sort_key = record.keys
    with connect_to(nodes) as client:
        response = client.explain(record.table, key, sort_key=sort_key)
        topology = client.topology
    explanation = explain_document(record.key, topology, response)
    out.json(explanation)
    out.line(
        f"{record} in table {record.table}: partition {explanation.partition} of "
        f"{topology.ring_size} (epoch {explanation.epoch}), "
        f"owners {', '.join(explanation.owners)}; ring position {explanation.position}"
    )
    rows = [row for replica in explanation.replicas for row in _rows(replica)]
    out.table(["owner", "copy", "on disk", "value", "dot", "written at", "expires"], rows)
    for hint in explanation.hints:
        age = duration_text(round(hint.age_seconds * 1_000_000))
        values = " | ".join(map(_text_of, hint.values))
        out.line(f"{hint.node} holds a hint for {', '.join(hint.owners)} (age {age}): {values}")
    out.line(explanation.verdict)


def _text_of(value: ShownValue) -> str:
    if value.deleted:
        return "(deleted)"
    text = shown(value.text.encode() if value.text else value.base64 or b"")
    return f"{escaped_line(value.field)}: {text}" if value.field else text


def _rows(replica: ShownReplica) -> list[list[str]]:
    style = GREEN if replica.state == "current" else YELLOW
    head: list[str] = [replica.node, Styled(replica.state, style), replica.durability]
    if not replica.values:
        return [[*head, replica.text, "", "", ""]]
    rows: list[list[str]] = []
    for value in replica.values:
        dot = dot_text(bytes.fromhex(value.dot))
        rows.append([*head, _text_of(value), dot, value.written_at, value.expires_at])
        head = ["", "", ""]
    return rows


def dot_text(dot: bytes) -> str:
    """Format a dot (a version's unique id) as ``store/stamp:counter``, in abbreviated form."""
    if not dot:
        return ""
    return f"{dot[:4].hex()}/{int.from_bytes(dot[8:12], 'big')}:{counter_of(dot)}"
