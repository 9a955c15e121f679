"""``kvorum explain``: who owns a key, and what each of them holds of it.

Every owner reads its own copy, without repair, so that asking changes nothing. The copies are
merged here, as a get would, to see who is behind.
"""

from kvorum.admin.explain import ShownReplica, ShownValue, explain_document
from kvorum.admin.json_views import duration_text
from kvorum.cli.framework.common_options import DEFAULT_NODES, Nodes, RecordName, connect_to
from kvorum.cli.framework.output import GREEN, YELLOW, Styled, out, shown
from kvorum.model.records.version_vector import counter_of


def explain(record: RecordName, nodes: Nodes = DEFAULT_NODES) -> None:
    """Show who owns a key, and what each owner holds.

    And which hints for absent owners are kept elsewhere, and for how long.

    Nothing is repaired by asking. A dot names one write: who coordinated it, and its number.
    """
    key, sort_key = record.keys
    with connect_to(nodes) as client:
        answer = client.explain(record.table, key, sort_key=sort_key)
        topology = client.topology
    found = explain_document(record.key, topology, answer)
    out.json(found)
    out.line(
        f"{record} of {record.table}: partition {found.partition} of "
        f"{topology.ring_size} (epoch {found.epoch}), owners {', '.join(found.owners)}; "
        f"ring position {found.position}"
    )
    rows = [row for replica in found.replicas for row in _rows(replica)]
    out.table(["owner", "copy", "on disk", "value", "dot", "written at", "expires"], rows)
    for hint in found.hints:
        age = duration_text(round(hint.age_seconds * 1_000_000))
        values = " | ".join(map(_text_of, hint.values))
        out.line(f"{hint.node} keeps a hint for {', '.join(hint.owners)}, for {age}: {values}")
    out.line(found.verdict)


def _text_of(value: ShownValue) -> str:
    if value.deleted:
        return "(deleted)"
    text = shown(value.text.encode() if value.text else value.base64 or b"")
    return f"{value.field}: {text}" if value.field else text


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
    """Return a dot as ``store/stamp:counter``, short enough for a table."""
    if not dot:
        return ""
    return f"{dot[:4].hex()}/{int.from_bytes(dot[8:12], 'big')}:{counter_of(dot)}"
