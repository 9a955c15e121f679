"""The commands for single keys: ``kvorum get``, ``put`` and ``touch``.

By default, a put first reads the key and then writes with the context of that read, so that the new
value replaces the existing one instead of becoming its sibling. It also replaces all existing
siblings, which is how a user merges them by hand.
"""

import json
import sys
from contextlib import suppress
from math import isfinite
from typing import TYPE_CHECKING, Annotated, Final, NamedTuple, cast

import msgspec

from kvorum.base.bounded_input import read_file, read_stream
from kvorum.base.config import VALUE_BYTES_LIMIT
from kvorum.base.file_errors import using
from kvorum.cli.data.missing_values import no_value_error, with_sort_keys_note
from kvorum.cli.framework.common_options import (
    DEFAULT_NODES,
    DEFAULT_TIMEOUT_SECONDS,
    Durability,
    Nodes,
    R,
    RecordName,
    Sloppy,
    SloppyRead,
    Timeout,
    Via,
    W,
    connect_to,
    dynamodb_table,
    table_named,
    utf8,
)
from kvorum.cli.framework.error_handling import OK, NotFound
from kvorum.cli.framework.output import PARTIAL_READ_NOTE, acks_text, out, typed_bytes
from kvorum.cli.framework.parser import Verbatim
from kvorum.client.arguments import FOREVER, table_name
from kvorum.client.ops.requests import make_get
from kvorum.client.results import Found, Sibling, Stored, after_read, may_be_outdated, oldest_first
from kvorum.client.sync_client import Client
from kvorum.errors import Conflict, KvorumError, QuorumNotMet, SettingsInvalid, SiblingsError
from kvorum.model.cluster.topology import Topology
from kvorum.model.quorum import Resolution
from kvorum.status.json_views import context_from_text, found_document, stored_document

if TYPE_CHECKING:
    from kvorum.client.dynamodb import ItemTable


class TimeToLive(float):
    """A time to live, parsed from a number of seconds or the word ``forever``."""

    def __new__(cls, text: str) -> "TimeToLive":
        if text == "forever":
            return cast(TimeToLive, FOREVER)
        try:
            seconds = super().__new__(cls, text)
        except ValueError:
            seconds = None
        if seconds is None or not isfinite(seconds):
            raise ValueError("must be a number of seconds, or forever")
        return seconds


OptionalValue = Annotated[
    str | None,
    "VALUE",
    "The value, or '-' to read it from standard input. Put '--' before a value that begins with "
    "a dash.",
    {"keeps_verbatim": True},
]
Context = Annotated[
    str | None,
    "--context CONTEXT",
    "Replace only the versions that an earlier read returned. CONTEXT is the token that `kvorum "
    "get --json` printed for that read.",
]
Blind = Annotated[
    bool,
    "--blind",
    (
        "Write without reading the key first. An existing value is kept as a sibling (a "
        "concurrent version) next to the new value."
    ),
]
ContentType = Annotated[
    str,
    "--content-type TYPE",
    "The media type of the value, for example application/json.",
    {"check": utf8},
]
Retry = Annotated[
    bool | None,
    "--retry/--no-retry",
    "If the node does not respond, retry the write on another node. Default: only in lww and "
    "atomic tables.",
]


class WriteOptions(NamedTuple):
    """The options that all write commands share, named like the client's keyword arguments."""

    w: W = None
    durability: Durability = None
    sloppy: Sloppy = None
    retry: Retry = None


DEFAULT_WRITE_OPTIONS: Final = WriteOptions()
WRITE_BLINDLY: Final = "--blind to write without reading first"


def get(
    record: RecordName,
    r: R = None,
    sloppy: SloppyRead = None,
    one: Annotated[
        bool,
        "--one",
        "If the key has siblings, print no value and fail with exit code 5, also with --json.",
    ] = False,
    raw: Annotated[bool, "--raw", "Print only the bytes of the value, without a newline."] = False,
    wait: Annotated[
        float | None,
        "--wait SECONDS",
        "If the key has no value, wait up to this long for a value to be written.",
    ] = None,
    context: Annotated[
        str | None,
        "--context CONTEXT",
        "With --wait: wait until the key has changed since an earlier read. CONTEXT is the "
        "token that `kvorum get --json` printed for that read.",
    ] = None,
    after: Annotated[
        str | None,
        "--after CONTEXT",
        "Return a version at least as new as an earlier write or read. CONTEXT is the token "
        "that `kvorum put --json` or `kvorum get --json` printed for that write or read.",
    ] = None,
    via: Via = False,
    timeout: Timeout = DEFAULT_TIMEOUT_SECONDS,
    nodes: Nodes = DEFAULT_NODES,
) -> int:
    """Print the value of a key, or all of its siblings, one per line.

    An item of a DynamoDB table (--table dynamodb.NAME) is printed as DynamoDB JSON.

    Exits with 3 if the key has no value. Exits with 5 if it has siblings (several concurrently
    written values), so that a script does not take them for one value. With --json, which lists the
    values separately, siblings are not an error.
    """
    key, sort_key = record.keys
    if context is not None and wait is None:
        raise SettingsInvalid("--context requires --wait SECONDS")
    causal_context = context_from_text(context) if context is not None else b""
    with connect_to(nodes, only_given=via, timeout_seconds=timeout) as client:
        if (items := dynamodb_table(client, record.table)) is not None:
            if any(option is not None for option in (r, sloppy, wait, after)):
                raise SettingsInvalid(
                    "--r, --sloppy, --wait and --after cannot be used with a DynamoDB table, "
                    "because its reads always return the latest write"
                )
            _show_item(client, items, record, raw)
            return OK
        table = client.table(record.table)
        found = table.get(key, sort_key=sort_key, r=r, sloppy=sloppy, after=after)
        if wait is not None and (found.context == causal_context if causal_context else not found):
            known = found if causal_context else None
            found = table.wait(key, known, wait, sort_key=sort_key, r=r, sloppy=sloppy)
        has_elements = found.resolution >= Resolution.SET
        has_siblings = len(found.values) > 1 and not has_elements
        if has_siblings and (one or raw):
            raise SiblingsError(found.values, found.context)
        out.json(found_document(record.key, found, client.topology))
        if not found.values:
            warn_if_possibly_stale(found)
            raise with_sort_keys_note(no_value_error(record, found), client, record)
    if raw and not has_elements:
        out.raw(found.values[0])
    else:
        _show(found)
    return SiblingsError.exit_code if has_siblings and not out.as_json else OK


def _show_item(client: Client, table: "ItemTable", record: RecordName, raw: bool) -> None:
    """Print an item of a DynamoDB table. With --json, the output is that of GetItem."""
    # Imported here so that gets from native tables start faster.
    from kvorum.dynamodb.native_access import get_item

    item = get_item(client, table, *record.keys)
    out.json({} if item is None else {"Item": item})
    if item is None:
        raise NotFound(f"{record} has no item")
    text = json.dumps(item, ensure_ascii=False, separators=(",", ":")).encode()
    if raw:
        out.raw(text)
    else:
        out.value(text)


def _show(found: Found) -> None:
    """Print a set, map or counter as JSON. For other tables, print one sibling per line."""
    if found.resolution >= Resolution.SET:
        out.line(elements_text(found))
    else:
        for sibling in oldest_first(found):
            if sibling.value is not None:
                out.value(sibling.value)
    _print_notes(found)


def elements_text(found: Found) -> str:
    """Return the elements of a set or map as JSON."""
    # Imported here because most tables do not need it.
    from kvorum.client.api.crdt_types import document_of

    text = msgspec.json.encode(document_of(found))
    return msgspec.json.format(text, indent=0).decode()


def _print_notes(found: Found) -> None:
    if found.expires_at is not None:
        several = len(found.values) > 1 and found.resolution < Resolution.SET
        first = "the first sibling " if several else ""
        out.note(f"{first}expires at {found.expires_at:%Y-%m-%d %H:%M:%S} UTC")
    if len(found.values) > 1 and found.resolution < Resolution.SET:
        out.note(
            f"{len(found.values)} siblings: these values were written concurrently, so all of "
            "them are kept. To merge them: kvorum put KEY MERGED_VALUE"
        )
    warn_if_possibly_stale(found)


def warn_if_possibly_stale(found: Found) -> None:
    """Warn if settings other than the defaults have let the read miss acknowledged writes."""
    if may_be_outdated(found):
        out.note("too few up-to-date owners of the key responded, so the result may be outdated")


def put(
    record: RecordName,
    value: OptionalValue = None,
    file: Annotated[str | None, "--file, -f FILE", "Read the value from FILE."] = None,
    context: Context = None,
    blind: Blind = False,
    if_absent: Annotated[
        bool, "--if-absent", "Fail if the key already has a value. Only for atomic tables."
    ] = False,
    ttl_seconds: Annotated[
        TimeToLive | None, "--ttl SECONDS", "Let the value expire after this many seconds."
    ] = None,
    content_type: ContentType = "",
    r: R = None,
    write: WriteOptions = DEFAULT_WRITE_OPTIONS,
    via: Via = False,
    timeout: Timeout = DEFAULT_TIMEOUT_SECONDS,
    nodes: Nodes = DEFAULT_NODES,
) -> None:
    """Write a value, replacing the current value of the key and any siblings.

    The command first reads the key to find the versions to replace, unless you pass --context,
    --blind or --if-absent. It prints which nodes acknowledged the write, and how durably each of
    them stored it.
    """
    data = _value_of(value, file)
    key, sort_key = record.keys
    check_exclusive_write_options(context, blind, if_absent)
    with connect_to(nodes, only_given=via, timeout_seconds=timeout) as client:
        table = client.table(record.table)
        replaced: tuple[Sibling, ...] = ()
        causal_context = context_from_text(context) if context is not None else None
        reads_first = not blind and context is None and not if_absent
        found = None
        if reads_first:
            found = read_before_write(client, record, r, write, WRITE_BLINDLY)
            causal_context = found.context
            replaced = tuple(sibling for sibling in found.siblings if sibling.value is not None)
        options = {"ttl_seconds": ttl_seconds, "content_type": content_type, **write._asdict()}
        try:
            stored = table.put(
                key, data, context=causal_context, sort_key=sort_key, if_absent=if_absent, **options
            )
        except Conflict:
            if not reads_first:
                raise
            # An atomic table takes a context as a condition, which the user has not asked for.
            stored = table.set(key, data, sort_key=sort_key, **options)
        show_stored(record.key, after_read(stored, found), client.topology)
    if len(replaced) > 1:
        out.note(f"replaced {len(replaced)} siblings")


def touch(
    record: RecordName,
    ttl_seconds: Annotated[
        TimeToLive | None,
        "--ttl SECONDS",
        "The number of seconds from now after which the value expires, or `forever`. The default "
        "is the table's time to live.",
    ] = None,
    context: Annotated[
        str | None,
        "--context CONTEXT",
        "Fail if the key has changed since an earlier read. CONTEXT is the token that `kvorum "
        "get --json` printed for that read. Only for atomic tables.",
    ] = None,
    write: WriteOptions = DEFAULT_WRITE_OPTIONS,
    via: Via = False,
    timeout: Timeout = DEFAULT_TIMEOUT_SECONDS,
    nodes: Nodes = DEFAULT_NODES,
) -> None:
    """Change the expiry time of a key's value, set or map.

    --ttl is required if the table has no time to live. `--ttl forever` makes the value permanent.

    Exits with 3 if the key has no value.
    """
    key, sort_key = record.keys
    with connect_to(nodes, only_given=via, timeout_seconds=timeout) as client:
        causal_context = None if context is None else context_from_text(context)
        stored = client.table(record.table).touch(
            key, ttl_seconds, context=causal_context, sort_key=sort_key, **write._asdict()
        )
        if stored is None:
            raise with_sort_keys_note(NotFound(f"{record} has no value"), client, record)
        show_stored(record.key, stored, client.topology)


def is_partial(found: Found, r: int | None) -> bool:
    """Return whether a read had fewer up-to-date owners than the table or the user's ``r`` asks."""
    return found.fallback_read or (r is None and found.may_miss_acknowledged)


def read_before_write(
    client: Client, record: RecordName, r: int | None, write: WriteOptions, alternative: str
) -> Found[bytes]:
    """Read the versions that a write will replace. If that fails, suggest ``alternative``.

    Nothing is suggested for an atomic table, because its reads and writes need the same majority.
    """
    table = table_name(record.table)
    get = make_get(table, *record.keys, r, write.sloppy)
    try:
        return client.runtime.run(get.before_write(write.w or 0))
    except QuorumNotMet as error:
        text = f"the read before the write failed: {error}"
        with suppress(KvorumError):  # If the kind of table is unknown, give no advice.
            if table_named(client, table).resolution != "atomic":
                text += f"; use --r 1 to read from a single replica, or {alternative}"
        raise QuorumNotMet(text) from None


def _value_of(value: str | None, file: str | None) -> bytes:
    if (value is None) == (file is None):
        raise SettingsInvalid(
            "specify the value in exactly one way: as an argument, with --file, or on standard "
            "input (with '-' as the argument)"
        )
    if file is not None:
        with using(file):
            return read_file(file, VALUE_BYTES_LIMIT)
    assert value is not None
    if value != "-" or isinstance(value, Verbatim):
        return typed_bytes(value)
    if sys.stdin is None:
        raise SettingsInvalid("the value cannot be read: standard input is closed")
    with using("standard input"):
        return read_stream(sys.stdin.buffer, VALUE_BYTES_LIMIT)


def check_exclusive_write_options(
    context: str | None, blind: bool, if_absent: bool = False
) -> None:
    """Raise ``SettingsInvalid`` if several options specify which versions a write replaces."""
    if if_absent and (blind or context is not None):
        raise SettingsInvalid("--if-absent cannot be combined with --context or --blind")
    if context is not None and blind:
        raise SettingsInvalid("--context and --blind cannot be combined")


def show_stored(key: str, stored: Stored, topology: Topology) -> None:
    out.json(stored_document(key, stored, topology))
    if stored.partial_read:
        out.note(PARTIAL_READ_NOTE)
    out.line(f"ok: {acks_text(topology, stored.acks)}")
