"""The ``kvorum aside`` commands, which list, export, restore and discard stale copies.

If a node's disk is rolled back to a time before tombstones were removed, the node sets its records
aside as stale copies instead of serving them, because they could resurrect deleted keys. The other
replicas still have most of these records. A record that they lack was either deleted in the
meantime or lost with their disks. Only an operator can tell which, so a restored record is written
as a new version.
"""

import time
from collections.abc import Iterable, Iterator
from itertools import groupby, islice
from operator import attrgetter
from pathlib import Path
from typing import Annotated, NamedTuple

from kvorum.api.openapi_schemas import bytes_document
from kvorum.cli.cluster.node_statuses import tables_of
from kvorum.cli.data.export import atomic_output
from kvorum.cli.framework.common_options import (
    DEFAULT_NODES,
    HexKey,
    Nodes,
    RecordName,
    SortKey,
    TableName,
    Yes,
    connect_to,
    table_named,
    utf8,
)
from kvorum.cli.framework.error_handling import NotFound
from kvorum.cli.framework.output import json_line, out, quoted, require_consent, shown
from kvorum.client.inspection_results import AsideCopy, TableDescription
from kvorum.client.ops.control_requests import ControlRequest
from kvorum.client.results import Sibling
from kvorum.client.sync_client import Client
from kvorum.errors import CommandFailed, KvorumError, NotAllowed, SettingsInvalid
from kvorum.model.key_hashing import SPACE_HINTS, engine_key
from kvorum.model.tables import DEFAULT_TABLE
from kvorum.status.json_views import instant_text, member_name, text_document
from kvorum.wire.messages.stale_copies import ASIDE_PAGE_MAX, AsideDiscard, AsideDiscarded

DEFAULT_LIST_LIMIT = 100  # The default of --limit. A longer listing is not useful on a terminal.

Node = Annotated[
    str,
    "--node NAME",
    "Limit the command to this node's stale copies (records that the node set aside because "
    "they may contain deleted values).",
    {"check": utf8},
]


class StaleCopyOnNode(NamedTuple):
    """A record that was set aside because it is stale, and the node that stores it."""

    node: str
    table: str  # The name of the table, or its id if the table no longer exists.
    # If the record was a hint (a write held for unreachable owners), the names of those owners.
    # Otherwise empty.
    owners: list[str]
    copy: AsideCopy


def list_aside(
    node: Node = "",
    limit: Annotated[
        int, "--limit N", "List at most this many stale copies.", {"min": 1}
    ] = DEFAULT_LIST_LIMIT,
    nodes: Nodes = DEFAULT_NODES,
) -> None:
    """List the stale copies of records that nodes have set aside.

    A node sets records aside if its disk was rolled back so far that they could resurrect deleted
    keys. Stale copies are never served to clients.
    """
    with connect_to(nodes) as client:
        scan = _StaleCopyScan(client, node)
        entries = [entry for _, entry in zip(range(limit + 1), scan, strict=False)]
    copies = [aside_document(entry) for entry in entries[:limit]]
    out.json({"copies": copies, "more": len(entries) > limit, "unanswered": scan.unanswered})
    if entries:
        out.table(
            ["node", "table", "key", "sort key", ">values", "written at", "kept for"],
            [_row(entry) for entry in entries[:limit]],
        )
    else:
        where = " on the nodes that responded" if scan.unanswered else ""
        out.line(f"no stale copies are set aside{where}")
    if len(entries) > limit:
        out.note(
            f"there are more than {limit} copies; raise --limit, or use `kvorum aside export` to "
            "get all of them"
        )


def export(
    file: Annotated[Path, "FILE", "The file to create. It must not exist yet."],
    node: Node = "",
    nodes: Nodes = DEFAULT_NODES,
) -> None:
    """Write all stale copies to a file, with one JSON document per line.

    The exit code is 1 if a node could not be asked. To leave it out, use --node for the others.
    """
    if file.exists():
        raise SettingsInvalid(f"{file} already exists; choose another file name")
    count = 0
    with connect_to(nodes) as client, atomic_output(str(file)) as write:
        scan = _StaleCopyScan(client, node)
        for entry in scan:
            write(json_line(aside_document(entry)))
            count += 1
    out.json({"file": text_document(str(file)), "copies": count, "unanswered": scan.unanswered})
    out.line(f"{count} copies written to {file}; they remain set aside on the nodes")
    scan.require_all_nodes(f"{file} was written")


def restore(
    record: RecordName,
    node: Node = "",
    keep: Annotated[
        bool,
        "--keep",
        (
            "Keep the stale copies after their values are restored. By default, the stale "
            "copies are discarded."
        ),
    ] = False,
    nodes: Nodes = DEFAULT_NODES,
) -> None:
    """Write the stale values of a key back, as siblings of its current values.

    Only values that the key does not have are written, and the stale copies are then discarded. In
    a last-write-wins table, the command refuses if the key has a value, because that value would be
    overwritten. The exit code is 3 if the key has no stale copies, and 1 if a node could not be
    asked.
    """
    keys = record.keys
    with connect_to(nodes) as client:
        description = table_named(client, record.table)
        scan = _StaleCopyScan(client, node)
        copies = _copies_of(scan, description, *keys)
        restored = _restore_values(client, description, copies)
        discarded = 0 if keep else _discard(client, copies)
    scan.require_all_nodes(f"{restored} values were restored")
    out.json(
        {"outcome": "ok", "key": text_document(record.key), "put": restored, "discarded": discarded}
    )
    out.line(f"ok: {restored} values restored, {discarded} copies discarded")


def discard(
    key: Annotated[str, "KEY", "The key, as UTF-8 text."] = "",
    table: TableName = DEFAULT_TABLE,
    sort_key: SortKey = "",
    hex_key: HexKey = False,
    everything: Annotated[
        bool, "--all", "Discard the stale copies of all keys in all tables."
    ] = False,
    node: Node = "",
    yes: Yes = False,
    nodes: Nodes = DEFAULT_NODES,
) -> None:
    """Permanently delete the stale copies of one key or, with --all, of all keys.

    Values that exist only in these copies are lost. After --all, a partition's only owner reports
    the keys that it has lost to damage as missing. The command asks for confirmation; without a
    terminal, it needs --yes. The exit code is 1 if a node could not be asked.
    """
    if bool(key) == everything:
        raise SettingsInvalid("specify either a key or --all")
    description = "all stale copies" if everything else f"the stale copies of {quoted(key)}"
    require_consent(
        f"Permanently delete {description}? This cannot be undone.", yes, "nothing was discarded"
    )
    with connect_to(nodes) as client:
        scan = _StaleCopyScan(client, node)
        if everything:
            discarded = _discard(client, scan)
            for name in scan.names:
                if name not in scan.unanswered:
                    _accept_loss(client, name)
        else:
            keys = RecordName(key, table, sort_key, hex_key).keys
            discarded = _discard(client, _copies_of(scan, table_named(client, table), *keys))
    scan.require_all_nodes(f"{discarded} copies were discarded")
    out.json({"outcome": "ok", "discarded": discarded})
    out.line(f"ok: {discarded} copies discarded")


def aside_document(entry: StaleCopyOnNode) -> dict[str, object]:
    """Convert a stale record to a JSON document."""
    return {
        "node": entry.node,
        "table": entry.table,
        "table_id": entry.copy.table_id.hex(),
        "key": bytes_document(entry.copy.key),
        "sort_key": bytes_document(entry.copy.sort_key),
        "siblings": [
            {
                "deleted": sibling.value is None,
                "value": bytes_document(sibling.value or b""),
                "written_at": instant_text(sibling.clock),
                "expires_at": instant_text(sibling.expiry),
                "content_type": sibling.content_type,
            }
            for sibling in entry.copy.siblings
        ],
        "hint_for": entry.owners,
    }


def _row(entry: StaleCopyOnNode) -> list[str]:
    copy = entry.copy
    written = max((sibling.clock for sibling in copy.siblings), default=0)
    values = str(len(copy.values)) if copy.values else "deleted"
    return [
        entry.node,
        entry.table,
        shown(copy.key),
        shown(copy.sort_key),
        values,
        instant_text(written),
        ", ".join(entry.owners),
    ]


class _StaleCopyScan:
    """Pages through the stale records of one node, or of all nodes that respond.

    The scan raises the error if no node responds, or if the user lacks the right.
    """

    def __init__(self, client: Client, node: str) -> None:
        self.client = client
        self.names = [node] if node else [member.name for member in client.topology.members]
        # The error of each node that could not be queried, by node name.
        self.unanswered: dict[str, str] = {}
        self.tables = {table.table_id: table.name for table in tables_of(client, {})}

    def __iter__(self) -> Iterator[StaleCopyOnNode]:
        for name in self.names:
            start = b""
            while page := self.page(name, start):
                for copy in page:
                    yield self.describe(name, copy)
                start = page[-1].position + b"\0"

    def page(self, name: str, start: bytes, limit: int = ASIDE_PAGE_MAX) -> list[AsideCopy]:
        try:
            return self.client.list_aside(name, start=start, limit=limit)
        except KvorumError as error:
            self.unanswered[name] = str(error)
            if isinstance(error, NotAllowed) or len(self.unanswered) == len(self.names):
                raise
            out.note(f"{name}: {error}")
            return []

    def require_all_nodes(self, result: str) -> None:
        """Raise ``CommandFailed`` if ``result`` does not cover all nodes."""
        if self.unanswered:
            raise CommandFailed(
                f"{result}, but there may be stale copies on {', '.join(self.unanswered)}, which "
                "could not be asked. Run the command again when all nodes are available, or limit "
                "it to one node with --node"
            )

    def describe(self, name: str, copy: AsideCopy) -> StaleCopyOnNode:
        topology = self.client.topology
        owners = [member_name(topology, owner) for owner in copy.hint_for]
        return StaleCopyOnNode(
            name, self.tables.get(copy.table_id, copy.table_id.hex()), owners, copy
        )


def _copies_of(
    scan: _StaleCopyScan, table: TableDescription, key: bytes, sort_key: bytes
) -> list[StaleCopyOnNode]:
    """Return the stale records of one key, including those that were hints."""
    record_key = engine_key(scan.client.topology.hash_key, table.table_id, key, sort_key)
    copies = [
        scan.describe(name, copy)
        for name in scan.names
        for position in (record_key, SPACE_HINTS + record_key[1:])
        for copy in scan.page(name, position, 1)
        if copy.position == position
    ]
    if not copies:
        scan.require_all_nodes(f"no stale copy of {shown(key)!r} was found")
        raise NotFound(f"no node has a stale copy of {shown(key)!r}")
    return copies


def _restore_values(client: Client, table: TableDescription, copies: list[StaleCopyOnNode]) -> int:
    """Write the stale values that the key lacks, and return how many were written."""
    handle = client.table(table.name)
    copy = copies[0].copy
    current = handle.get(copy.key, sort_key=copy.sort_key, sloppy=False)
    if table.resolution == "lww" and current.values:
        raise CommandFailed(
            f"{shown(copy.key)!r} already has a value. A restore would overwrite it, because the "
            f"last write wins in table {table.name}. Inspect the stale values with `kvorum aside "
            "export`, and write the one that you want with `kvorum put`"
        )
    present = {(version.value, version.content_type): None for version in current.siblings}
    now = time.time_ns() // 1_000
    missing: dict[tuple[bytes | None, str], Sibling] = {}
    siblings = [sibling for entry in copies for sibling in entry.copy.siblings]
    for sibling in sorted(siblings, key=lambda version: version.clock):
        identity = (sibling.value, sibling.content_type)
        if sibling.value is not None and identity not in present and _is_unexpired(sibling, now):
            missing[identity] = sibling
    for sibling in missing.values():
        handle.put(
            copy.key,
            sibling.value or b"",
            context=None,  # A blind write, because the key's current values must stay.
            sort_key=copy.sort_key,
            content_type=sibling.content_type,
            ttl_seconds=(sibling.expiry - now) / 1_000_000 if sibling.expiry else None,
        )
    return len(missing)


def _is_unexpired(sibling: Sibling, now: int) -> bool:
    return not sibling.expiry or sibling.expiry > now


def _accept_loss(client: Client, node: str) -> None:
    """Let a partition's only owner report the keys that it has lost to damage as missing."""
    if (member := client.topology.named(node)) is not None:
        request = AsideDiscard(0, [], accepts_loss=True)
        client.runtime.run(ControlRequest(request, AsideDiscarded, target=member.id))


def _discard(client: Client, entries: Iterable[StaleCopyOnNode]) -> int:
    """Delete stale records from their nodes in batches, and return their number."""
    discarded = 0
    for node, copies in groupby(entries, attrgetter("node")):
        while batch := [entry.copy for entry in islice(copies, ASIDE_PAGE_MAX)]:
            discarded += client.discard_aside(node, batch)
    return discarded
