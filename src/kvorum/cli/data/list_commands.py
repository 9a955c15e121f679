"""The commands ``kvorum keys`` and ``kvorum range``, which stream one result per line."""

from itertools import islice
from typing import Annotated

import msgspec

from kvorum.api.openapi_schemas import bytes_document
from kvorum.cli.data.export import record_line
from kvorum.cli.data.key_commands import elements_text
from kvorum.cli.framework.common_options import (
    DEFAULT_NODES,
    AllowIncomplete,
    KeyArgument,
    Nodes,
    Prefix,
    R,
    SloppyRead,
    TableName,
    connect_to,
    dynamodb_table,
)
from kvorum.cli.framework.output import json_line, out, printed_warnings, shown, typed_bytes
from kvorum.cli.framework.stdio import long_output
from kvorum.client.dynamodb import Item, ItemTable
from kvorum.client.listing import Record
from kvorum.client.read_caveats import ReadCaveats
from kvorum.client.results import oldest_first
from kvorum.dynamodb import native_access
from kvorum.model.quorum import Resolution
from kvorum.model.tables import DEFAULT_TABLE
from kvorum.wire.client_frames import MAY_MISS


def keys(
    table: TableName = DEFAULT_TABLE,
    prefix: Prefix = "",
    r: R = None,
    allow_incomplete: AllowIncomplete = False,
    nodes: Nodes = DEFAULT_NODES,
) -> None:
    """List the keys of a table, one per line.

    The keys are not sorted. Each key is listed once, even if it has several sort keys. Control
    characters and bytes that are not UTF-8 are escaped; use --json to get the exact keys. `kvorum
    delete --stdin` reads both forms.
    """
    with connect_to(nodes) as client, printed_warnings(), long_output() as write:
        if (items := dynamodb_table(client, table)) is not None:
            table_keys = native_access.partition_keys(client, items, typed_bytes(prefix))
        else:
            table_keys = client.table(table).keys(
                prefix=typed_bytes(prefix), r=r, sloppy=allow_incomplete or None
            )
        for key in table_keys:
            text = shown(key, len(key)).encode() + b"\n"
            write(json_line({"key": bytes_document(key)}) if out.as_json else text)


First = Annotated[
    str | None,
    "--from SORT_KEY",
    "Start at this sort key (inclusive). The default is the first record.",
]
End = Annotated[
    str | None,
    "--to SORT_KEY",
    "Stop before this sort key (exclusive). The default is to read to the end.",
]


def read_range(
    key: KeyArgument,
    start: First = None,
    end: End = None,
    reverse: Annotated[bool, "--reverse", "Print the records in descending order."] = False,
    limit: Annotated[int | None, "--limit N", "Print at most N records.", {"min": 1}] = None,
    table: TableName = DEFAULT_TABLE,
    r: R = None,
    sloppy: SloppyRead = None,
    nodes: Nodes = DEFAULT_NODES,
) -> None:
    """Print the records of a key in the order of their sort keys.

    Each line has the sort key, a tab and the value. Sets and maps are printed as JSON, and each
    sibling gets its own line. Control characters and bytes that are not UTF-8 are escaped; with
    --json, the records have the same format as in kvorum export.
    """
    with connect_to(nodes) as client, printed_warnings(), long_output() as write:
        first = None if start is None else typed_bytes(start)
        last = None if end is None else typed_bytes(end)
        if (items := dynamodb_table(client, table)) is not None:
            matches = native_access.query(client, items, typed_bytes(key), (first, last), reverse)
            for item in islice(matches, limit):
                write(native_access.item_line(item) if out.as_json else _item_line(items, item))
            return
        records = client.table(table).range(
            typed_bytes(key),
            start=first,
            end=last,
            reverse=reverse,
            limit=limit,
            r=r,
            sloppy=sloppy,
        )
        caveats = ReadCaveats(table)
        for record in records:
            if record.found.may_miss_acknowledged:
                caveats.add(MAY_MISS)
            write(record_line(record) if out.as_json else _lines(record))


def _item_line(table: ItemTable, item: Item) -> bytes:
    sort_key = table.key_bytes(1, item)
    return b"%b\t%b\n" % (shown(sort_key, len(sort_key)).encode(), msgspec.json.encode(item))


def _lines(record: Record[bytes]) -> bytes:
    sort_key = shown(record.sort_key, len(record.sort_key))
    if record.found.resolution >= Resolution.SET:
        return f"{sort_key}\t{elements_text(record.found)}\n".encode()
    values = [sibling.value for sibling in oldest_first(record.found) if sibling.value is not None]
    return "".join(f"{sort_key}\t{shown(value, len(value))}\n" for value in values).encode()
