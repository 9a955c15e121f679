"""The command ``kvorum watch``, which prints the changes of a table."""

import signal
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Annotated

from kvorum.api.openapi_schemas import bytes_document
from kvorum.cli.data.key_commands import elements_text
from kvorum.cli.framework.common_options import (
    DEFAULT_NODES,
    Nodes,
    TableName,
    connect_to,
    dynamodb_table,
    table_named,
)
from kvorum.cli.framework.output import json_line, out, shown
from kvorum.cli.framework.stdio import long_output
from kvorum.client.api.crdt_types import document_of
from kvorum.client.follow.results import LatestChange
from kvorum.client.results import oldest_first
from kvorum.client.sync_client import Table
from kvorum.errors import BadRequest
from kvorum.model.quorum import Resolution
from kvorum.model.tables import DEFAULT_TABLE


def watch(
    table: TableName = DEFAULT_TABLE,
    name: Annotated[
        str,
        "--name TEXT",
        "Save the progress under this consumer name. Required unless the table is atomic.",
    ] = "",
    anew: Annotated[
        bool,
        "--anew",
        "Start from the beginning. For an atomic table, start with the oldest stored change. "
        "For any other table, start by printing all keys.",
    ] = False,
    timeout: Annotated[
        float | None,
        "--timeout SECONDS",
        "Exit when no change has arrived for this long. Fail if there may be more changes, "
        "because of an outage or because another process is reading under the same name.",
    ] = None,
    nodes: Nodes = DEFAULT_NODES,
) -> None:
    """Print the changes of a table as they happen, one per line, until Ctrl-C.

    During an outage the command waits and retries. With --name it saves its progress, also on
    Ctrl-C and SIGTERM.

    For an atomic table it prints every change, in order for each key. Changes are kept for a day:
    if the saved position is older, or is from another cluster, start again with --anew.

    For other tables it first prints all keys, and then the latest state of each key that changes.
    States in between may be skipped, and an expired key is shown as deleted. Do not use the name of
    a trigger or another program, because it would miss the changes that are printed here. When you
    no longer need the name, remove it with kvorum consumer drop.
    """
    with _unwinding_on_sigterm(), connect_to(nodes) as client:
        if dynamodb_table(client, table) is not None:
            raise BadRequest(
                f"{table} is a DynamoDB table, which `kvorum watch` cannot read. Read its stream "
                "with `kvorum trigger` or with a DynamoDB Streams client"
            )
        if table_named(client, table).resolution == "atomic":
            _print_every_change(client.table(table), name, anew, timeout)
        elif name:
            _print_latest_states(client.table(table), name, anew, timeout)
        else:
            raise BadRequest(
                f"table {table!r} is not atomic, so watching it requires a consumer name, under "
                "which the nodes save your progress. Add --name with a name that is not in use"
            )


def _print_every_change(table: Table[bytes], name: str, anew: bool, timeout: float | None) -> None:
    with long_output() as write, table.changes(name, anew=anew, timeout_seconds=timeout) as changes:
        for change in changes:
            document = {
                "key": bytes_document(change.key),
                "sort_key": bytes_document(change.sort_key),
                "value": None if change.value is None else bytes_document(change.value),
                "index": change.index,
                "expired": change.expired,
                "deleted": change.deleted,
            }
            removal = "(expired)" if change.expired else "(deleted)"
            state = removal if change.value is None else shown(change.value)
            write(json_line(document) if out.as_json else _line(change.key, change.sort_key, state))


def _print_latest_states(table: Table[bytes], name: str, anew: bool, timeout: float | None) -> None:
    with long_output() as write, table.follow(name, anew=anew, timeout_seconds=timeout) as changes:
        for change in changes:
            if out.as_json:
                write(json_line(_state_document(change)))
            else:
                write(_line(change.key, change.sort_key, _state_text(change)))


def _values_of(change: LatestChange[bytes]) -> list[bytes]:
    return [sibling.value for sibling in oldest_first(change.found) if sibling.value is not None]


def _state_text(change: LatestChange[bytes]) -> str:
    if change.deleted:
        return "(deleted)"
    if change.found.resolution >= Resolution.SET:
        return elements_text(change.found)
    values = [shown(value) for value in _values_of(change)]
    return values[0] if len(values) == 1 else f"({len(values)} siblings) {' | '.join(values)}"


def _state_document(change: LatestChange[bytes]) -> dict[str, object]:
    """Return a change as JSON. Siblings, sets and maps have another field instead of ``value``."""
    state: dict[str, object]
    if change.deleted:
        state = {"value": None}
    elif change.found.resolution >= Resolution.SET:
        state = {"elements": document_of(change.found)}
    else:
        values = [bytes_document(value) for value in _values_of(change)]
        state = {"value": values[0]} if len(values) == 1 else {"siblings": values}
    return {
        "key": bytes_document(change.key),
        "sort_key": bytes_document(change.sort_key),
        **state,
        "index": change.index,
        "deleted": change.deleted,
    }


def _line(key: bytes, sort_key: bytes, state: str) -> bytes:
    record = shown(key) + (f" {shown(sort_key)}" if sort_key else "")
    return f"{record}: {state}\n".encode()


@contextmanager
def _unwinding_on_sigterm() -> Iterator[None]:
    """On SIGTERM, run the cleanup of ``with`` blocks before the signal ends the process."""
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    previous = signal.signal(signal.SIGTERM, lambda number, frame: sys.exit(128 + number))
    try:
        yield
    except SystemExit:
        signal.signal(signal.SIGTERM, previous)
        signal.raise_signal(signal.SIGTERM)
        raise
    finally:
        signal.signal(signal.SIGTERM, previous)
