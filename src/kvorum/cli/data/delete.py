"""The ``kvorum delete`` command, which deletes a key, several keys, or some elements."""

from typing import Annotated

from kvorum.cli.data.elements import remove_elements
from kvorum.cli.data.key_commands import (
    DEFAULT_WRITE_OPTIONS,
    Blind,
    Context,
    WriteOptions,
    check_exclusive_write_options,
    is_partial,
    read_before_write,
    show_stored,
    warn_if_possibly_stale,
)
from kvorum.cli.data.missing_values import with_sort_keys_note
from kvorum.cli.framework.common_options import (
    DEFAULT_NODES,
    DEFAULT_TIMEOUT_SECONDS,
    HexKey,
    Nodes,
    R,
    RecordName,
    SortKey,
    TableName,
    Timeout,
    Via,
    Yes,
    connect_to,
)
from kvorum.cli.framework.error_handling import NotFound
from kvorum.cli.framework.parser import MissingParameter
from kvorum.client.ops.requests import context_to_delete_all
from kvorum.client.results import after_read
from kvorum.client.sync_client import Client
from kvorum.errors import Conflict, SettingsInvalid
from kvorum.model.tables import DEFAULT_TABLE
from kvorum.status.json_views import context_from_text


def delete(
    key: Annotated[str | None, "KEY", "The key, as UTF-8 text."] = None,
    table: TableName = DEFAULT_TABLE,
    sort_key: SortKey = "",
    hex_key: HexKey = False,
    elements: Annotated[
        list[str] | None, "ELEMENT...", "Remove only these elements from a set or map."
    ] = None,
    prefixes: Annotated[
        list[str] | None,
        "--prefix TEXT",
        "Instead of KEY: delete all keys that begin with this text. Can be repeated.",
    ] = None,
    stdin: Annotated[
        bool, "--stdin", "Instead of KEY: delete the keys on standard input, one per line."
    ] = False,
    yes: Yes = False,
    context: Context = None,
    blind: Blind = False,
    r: R = None,
    write: WriteOptions = DEFAULT_WRITE_OPTIONS,
    via: Via = False,
    timeout: Timeout = DEFAULT_TIMEOUT_SECONDS,
    nodes: Nodes = DEFAULT_NODES,
) -> None:
    """Delete a key, several keys, or some elements of a set or map.

    The command first reads the key and deletes the versions that it finds, unless you pass
    --context or --blind. Exits with 3 if there is nothing to delete.

    Write a set's element as `kvorum get` prints it. A string needs its quotes only if the set also
    has a number or other JSON value with the same text. A missing element or field is reported, but
    is not an error.

    With --prefix or --stdin, each key is deleted with the records under all its sort keys. The
    command says how many keys it has found, and asks before it deletes them. --hex-key applies to
    the prefixes and the lines too. If so few owners are available that keys or values may remain,
    the exit code is 1, unless you pass --sloppy, --r or --w.

    --stdin also reads the output of `kvorum keys`, with or without --json. If a line is both an
    existing key and the escaped form of another existing key, nothing is deleted.
    """
    if prefixes is not None or stdin:
        if key is not None or sort_key or context is not None or blind or (prefixes and stdin):
            raise SettingsInvalid(
                "--prefix and --stdin cannot be combined with each other, or with KEY, --sort-key, "
                "--context or --blind"
            )
        # Imported here so that deletes of a single key start faster.
        from kvorum.cli.data.bulk_delete import BulkDelete
        from kvorum.cli.data.key_lines import read_keys

        lines = read_keys(hex_key) if stdin else []
        given = [
            *dict.fromkeys(RecordName(text, hex_key=hex_key).keys[0] for text in prefixes or ())
        ]
        if not all(given):
            raise SettingsInvalid(
                "--prefix is empty, which would delete every key. To delete a whole table, use "
                "`kvorum table drop`"
            )
        with connect_to(nodes, only_given=via, timeout_seconds=timeout) as client:
            deletion = BulkDelete(client, table, r, write._asdict())
            deletion.find_prefixes(given)
            deletion.find_keys(lines)
            deletion.run(yes, has_read_stdin=stdin)
        return
    if key is None:
        raise MissingParameter("KEY is missing; to delete several keys, use --prefix or --stdin")
    check_exclusive_write_options(context, blind)
    if elements and (context is not None or write.retry):
        raise SettingsInvalid("--context and --retry cannot be used to remove elements")
    record = RecordName(key, table, sort_key, hex_key)
    with connect_to(nodes, only_given=via, timeout_seconds=timeout) as client:
        if elements:
            remove_elements(client, record, elements, r, write, blind)
        else:
            _delete_record(client, record, context, blind, r, write)


def _delete_record(
    client: Client,
    record: RecordName,
    context: str | None,
    blind: bool,
    r: int | None,
    write: WriteOptions,
) -> None:
    key, sort_key = record.keys
    table = client.table(record.table)
    found = None
    causal_context: bytes | None
    if context is not None:
        causal_context = context_from_text(context)
    elif blind:
        causal_context = b""
    else:
        alternative = "--context CONTEXT to delete without reading first"
        found = read_before_write(client, record, r, write, alternative)
        if is_partial(found, r):
            # The value may be on an owner that has not responded. Without a context, the node reads
            # the key itself, and refuses the delete if it reaches no owner.
            stored = table.delete(key, sort_key=sort_key, **write._asdict())
            show_stored(record.key, stored, client.topology)
            return
        if not found.values:
            warn_if_possibly_stale(found)
            raise with_sort_keys_note(NotFound(f"{record} has no value to delete"), client, record)
        resolution = client.runtime.session().tables.resolution_of(table.name)
        causal_context = context_to_delete_all(resolution, found.context)
    try:
        stored = table.delete(key, causal_context, sort_key=sort_key, **write._asdict())
    except Conflict:
        if blind or context is not None:
            raise
        # As in ``put``, the command's own read is not a condition.
        stored = table.delete(key, sort_key=sort_key, **write._asdict())
    show_stored(record.key, after_read(stored, found), client.topology)
