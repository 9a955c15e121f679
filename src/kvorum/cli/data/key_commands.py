"""The commands for single keys: ``kvorum get``, ``put``, ``touch``, ``delete`` and ``add``.

By default, a put first reads the key and then writes with the context of that read, so that the new
value replaces the existing one instead of becoming its sibling. It also replaces all existing
siblings, which is how a user merges them by hand.
"""

import json
import sys
from collections.abc import Iterable
from contextlib import suppress
from math import isfinite
from typing import TYPE_CHECKING, Annotated, Any, Final, NamedTuple, cast

from msgspec import to_builtins

from kvorum.base.bounded_input import read_file, read_stream
from kvorum.base.config import VALUE_BYTES_LIMIT
from kvorum.base.file_errors import using
from kvorum.cli.data.missing_values import no_value_error, with_sort_keys_note
from kvorum.cli.framework.common_options import (
    DEFAULT_NODES,
    DEFAULT_TIMEOUT_SECONDS,
    Durability,
    HexKey,
    Nodes,
    R,
    RecordName,
    Sloppy,
    SloppyRead,
    SortKey,
    TableName,
    Timeout,
    Via,
    W,
    Yes,
    connect_to,
    dynamodb_table,
    table_named,
    utf8,
)
from kvorum.cli.framework.error_handling import NotFound
from kvorum.cli.framework.output import PARTIAL_READ_NOTE, acks_text, out, typed_bytes
from kvorum.cli.framework.parser import BadParameter, MissingParameter, Verbatim
from kvorum.client.arguments import FOREVER, JSON, put_options, table_name
from kvorum.client.ops.requests import make_change, make_get
from kvorum.client.results import (
    Found,
    Sibling,
    Stored,
    after_read,
    live_versions,
    may_be_outdated,
    oldest_first,
)
from kvorum.client.sync_client import Client
from kvorum.errors import (
    BadRequest,
    Conflict,
    KvorumError,
    QuorumNotMet,
    SettingsInvalid,
    SiblingsError,
    UnknownTable,
)
from kvorum.model.cluster.topology import Topology
from kvorum.model.quorum import Resolution
from kvorum.model.records.crdt_set_map import (
    REMOVE_EQUAL_JSON,
    encode_element_removal,
    unpack_field,
    with_option,
)
from kvorum.model.tables import DEFAULT_TABLE
from kvorum.status.json_views import (
    context_from_text,
    found_document,
    stored_document,
    text_document,
)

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
SEVERAL_KEYS: Final = "To delete several keys, use --prefix or --stdin"
COUNTER_USAGE: Final = (
    "a counter is changed by adding exactly one number. To reset it to 0, use `kvorum delete KEY`"
)


def get(
    record: RecordName,
    r: R = None,
    sloppy: SloppyRead = None,
    one: Annotated[
        bool,
        "--one",
        "Fail with exit code 5 if the key has siblings (several concurrently written values).",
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
) -> None:
    """Print the value of a key, or all of its siblings, one per line.

    An item of a DynamoDB table (--table dynamodb.NAME) is printed as DynamoDB JSON.

    Exits with 3 if the key has no value.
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
            return
        table = client.table(record.table)
        found = table.get(key, sort_key=sort_key, r=r, sloppy=sloppy, after=after)
        if wait is not None and (found.context == causal_context if causal_context else not found):
            known = found if causal_context else None
            found = table.wait(key, known, wait, sort_key=sort_key, r=r, sloppy=sloppy)
        has_elements = found.resolution >= Resolution.SET
        if len(found.values) > 1 and (one or raw) and not has_elements:
            raise SiblingsError(found.values, found.context)
        out.json(found_document(record.key, found, client.topology))
        if not found.values:
            _warn_if_possibly_stale(found)
            raise with_sort_keys_note(no_value_error(record, found), client, record)
    if raw and not has_elements:
        out.raw(found.values[0])
    else:
        _show(found)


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

    return json.dumps(document_of(found), ensure_ascii=False)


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
    _warn_if_possibly_stale(found)


def _warn_if_possibly_stale(found: Found) -> None:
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
    if context is not None:
        causal_context = context_from_text(context)
    elif blind:
        causal_context = b""
    else:
        alternative = "--context CONTEXT to delete without reading first"
        found = read_before_write(client, record, r, write, alternative)
        if _is_partial(found, r):
            # The value may be on an owner that has not responded. Without a context, the node reads
            # the key itself, and refuses the delete if it reaches no owner.
            stored = table.delete(key, sort_key=sort_key, **write._asdict())
            show_stored(record.key, stored, client.topology)
            return
        if not found.values:
            _warn_if_possibly_stale(found)
            raise with_sort_keys_note(NotFound(f"{record} has no value to delete"), client, record)
        causal_context = found.context
    try:
        stored = table.delete(key, causal_context, sort_key=sort_key, **write._asdict())
    except Conflict:
        if blind or context is not None:
            raise
        # As in ``put``, the command's own read is not a condition.
        stored = table.delete(key, sort_key=sort_key, **write._asdict())
    show_stored(record.key, after_read(stored, found), client.topology)


def _is_partial(found: Found, r: int | None) -> bool:
    """Return whether a read had fewer up-to-date owners than the table or the user's ``r`` asks."""
    return found.fallback_read or (r is None and found.may_miss_acknowledged)


Elements = Annotated[
    list[str],
    "ELEMENT...",
    "What to add: elements for a set, NAME=VALUE pairs for a map, or one number for a counter "
    "or an atomic table. An argument that is valid JSON is parsed as JSON, and any other "
    "argument is a string.",
]


def add(
    record: RecordName,
    elements: Elements,
    at_least: Annotated[
        str | None,
        "--at-least NUMBER",
        "Fail if the result would be less than this. Only for atomic tables.",
    ] = None,
    at_most: Annotated[
        str | None,
        "--at-most NUMBER",
        "Fail if the result would be greater than this. Only for atomic tables.",
    ] = None,
    ttl_seconds: Annotated[
        TimeToLive | None,
        "--ttl SECONDS",
        "Let the whole set, map or number expire after this many seconds. Not for counters.",
    ] = None,
    timeout: Timeout = DEFAULT_TIMEOUT_SECONDS,
    nodes: Nodes = DEFAULT_NODES,
) -> None:
    """Add elements to a set or map, or add an amount to a counter or number.

    Concurrent changes by other clients are preserved. To remove elements, use kvorum delete KEY
    ELEMENT...

    In an atomic table, the command adds to the number that the key holds, and prints the result.
    """
    key, sort_key = record.keys
    with connect_to(nodes, timeout_seconds=timeout) as client:
        if _resolution(client, record.table) == "atomic":
            if len(elements) != 1:
                raise BadParameter("in an atomic table, `kvorum add` takes exactly one number")
            total = client.table(record.table).add(
                key,
                elements[0],
                at_least=at_least,
                at_most=at_most,
                sort_key=sort_key,
                ttl_seconds=ttl_seconds,
            )
            assert total.value is not None
            document = stored_document(record.key, total, client.topology)
            document.sum = total.value.decode()
            out.json(document)
            out.value(total.value)
            return
        if at_least is not None or at_most is not None:
            raise BadParameter("--at-least and --at-most can be used only with atomic tables")
        stored = add_elements(client, record, elements, ttl_seconds)
        show_stored(record.key, stored, client.topology)


def add_elements(
    client: Client, record: RecordName, add: Iterable[str], ttl_seconds: float | None
) -> Stored[Any]:
    """Add command-line elements to a set, map or counter, depending on the table's kind."""
    stored: Stored[Any] | None
    table, keys = record.table, record.keys
    kind = _resolution(client, table)
    if kind == "map":
        stored = client.maps(table)[keys].change(dict(map(_field, add)), ttl_seconds=ttl_seconds)
    elif kind == "counter":
        if ttl_seconds is not None:
            raise BadParameter(
                "--ttl cannot be used with a counter, because counters do not expire"
            )
        amounts = [read_value(text) for text in add]
        if len(amounts) != 1:
            raise BadParameter(COUNTER_USAGE)
        stored = client.counters(table)[keys].add(amounts[0])
    else:
        # Treat the elements as members of a set. If the table does not hold sets, the node rejects
        # the request.
        stored = client.sets(table)[keys].change(map(read_value, add), ttl_seconds=ttl_seconds)
    assert stored is not None
    return stored


def remove_elements(
    client: Client,
    record: RecordName,
    texts: list[str],
    r: int | None,
    write: WriteOptions,
    blind: bool,
) -> None:
    """Remove elements from a set or fields from a map, and report those that were missing."""
    # Imported here because most tables do not need it.
    from kvorum.client.api.crdt_types import map_change, set_change

    key, sort_key = record.keys
    kind = _resolution(client, record.table)
    if kind == "counter":
        raise BadParameter(f"{COUNTER_USAGE}. {SEVERAL_KEYS}")
    if kind not in ("set", "map"):
        raise BadRequest(
            f"nothing was deleted, because {texts[0]!r} would name an element, and table "
            f"{record.table!r} has no sets or maps. {SEVERAL_KEYS}"
        )
    missing: list[str] = []
    if kind == "map":
        change = map_change(JSON, {}, texts)
    elif blind:
        change = with_option(set_change(JSON, (), map(read_value, texts)), REMOVE_EQUAL_JSON)
    if not blind:
        found = read_before_write(client, record, r, write, "--blind to remove without reading")
        if kind == "map":
            names = {unpack_field(field)[0] for field in found.data}
            missing = [text for text in texts if typed_bytes(text) not in names]
        else:
            change, missing = _set_removals(found, texts)
        if _is_partial(found, r):
            missing = []  # The elements may be on an owner that has not responded.
    options = put_options(write.w, write.durability, write.sloppy, None)
    stored = client.runtime.run(make_change(record.table, key, sort_key, change, options))
    for text in missing:
        out.note(f"{text!r} was not in the {kind}")
    if len(missing) == len(texts):
        out.note(f"nothing was removed from {record}. {SEVERAL_KEYS}")
    document = to_builtins(stored_document(record.key, stored, client.topology))
    out.json(document | {"missing": [text_document(text) for text in missing]})
    if stored.partial_read:
        out.note(PARTIAL_READ_NOTE)
    out.line(f"ok: {acks_text(client.topology, stored.acks)}")


def _set_removals(found: Found[bytes], texts: list[str]) -> tuple[bytes, list[str]]:
    """Encode the removal of the stored elements that ``kvorum get`` prints as these texts.

    Also return the texts that match no element.
    """
    from kvorum.model.records.element_json import canonical_json

    removals: dict[bytes, list[bytes]] = {}
    for version in live_versions(found):
        form = canonical_json(version.data, bool(version.content_type))
        removal = encode_element_removal(version.content_type, version.data)
        removals.setdefault(form, []).append(removal)
    parts: list[bytes] = []
    missing: list[str] = []
    for text in texts:
        as_json = canonical_json(json.dumps(read_value(text)).encode())
        stored = removals.get(as_json) or removals.get(canonical_json(typed_bytes(text), True))
        if not stored:
            missing.append(text)
        # The node may find the element although this command's read has missed it.
        parts += stored or [encode_element_removal(b"", JSON.encoded(read_value(text)))]
    return b"".join(parts), missing


def _resolution(client: Client, table: str) -> str:
    try:
        return table_named(client, table).resolution
    except UnknownTable as error:
        # These commands report an unknown table with the exit code for "not found".
        raise NotFound(str(error)) from None


def _field(text: str) -> tuple[str, Any]:
    name, equals, value = text.partition("=")
    if not equals:
        raise BadParameter(f"{text!r}: write a field of a map as NAME=VALUE")
    return name, read_value(value)


def read_value(text: str) -> Any:
    """Parse an argument as JSON, or return it unchanged if it is not valid JSON."""
    try:
        return json.loads(text, parse_constant=_reject_constant)
    except ValueError:
        return text


def _reject_constant(constant: str) -> None:
    """Reject NaN and Infinity, which Python accepts although they are not valid JSON."""
    raise ValueError(constant)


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
