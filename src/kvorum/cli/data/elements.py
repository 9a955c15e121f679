"""The ``kvorum add`` command, and the removal of elements from a set or map."""

import json
import re
from collections.abc import Iterable
from decimal import Decimal, InvalidOperation
from typing import Annotated, Any, Final

from msgspec import to_builtins

from kvorum.cli.data.key_commands import (
    TimeToLive,
    WriteOptions,
    is_partial,
    read_before_write,
    show_stored,
)
from kvorum.cli.framework.common_options import (
    DEFAULT_NODES,
    DEFAULT_TIMEOUT_SECONDS,
    Nodes,
    RecordName,
    Timeout,
    connect_to,
    table_named,
)
from kvorum.cli.framework.error_handling import NotFound
from kvorum.cli.framework.output import PARTIAL_READ_NOTE, acks_text, out, typed_bytes
from kvorum.cli.framework.parser import BadParameter
from kvorum.client.arguments import JSON, put_options
from kvorum.client.ops.requests import make_change
from kvorum.client.results import Found, Stored, live_versions
from kvorum.client.sync_client import Client
from kvorum.errors import BadRequest, UnknownTable
from kvorum.model.records.crdt_set_map import (
    REMOVE_EQUAL_JSON,
    encode_element_removal,
    unpack_field,
    with_option,
)
from kvorum.model.records.element_json import (
    as_set_element,
    canonical_json,
    parse_element,
    rounded_json,
)
from kvorum.status.json_views import stored_document, text_document

SEVERAL_KEYS: Final = "To delete several keys, use --prefix or --stdin"
_NUMBER: Final = re.compile(r"-?[0-9][-+.0-9eE]*")
# A number with an exponent, with a needless zero at the end of its fraction, or the integer -0.
_AMBIGUOUS_NUMBER: Final = re.compile(r"-?[0-9.]+[eE][-+]?[0-9]+|-?[0-9]+\.[0-9]+0|-0")
COUNTER_USAGE: Final = (
    "a counter is changed by adding exactly one number. To reset it to 0, use `kvorum delete KEY`"
)

Elements = Annotated[
    list[str],
    "ELEMENT...",
    "What to add: elements for a set, NAME=VALUE pairs for a map, or one number for a counter "
    "or an atomic table. An argument that is valid JSON is parsed as JSON, and any other "
    "argument is a string. In a set or map, a number that programs would read in another "
    "spelling, such as 1.10 or 12e3, is refused: put it in double quotes to store a string.",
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
    # Imported here so that deletes of whole keys start faster.
    from kvorum.client.api.crdt_types import EXACT_JSON

    stored: Stored[Any] | None
    table, keys = record.table, record.keys
    kind = _resolution(client, table)
    if kind == "map":
        fields = dict(map(_field, add))
        stored = client.maps(table, values=EXACT_JSON)[keys].change(fields, ttl_seconds=ttl_seconds)
    elif kind == "counter":
        if ttl_seconds is not None:
            raise BadParameter(
                "--ttl cannot be used with a counter, because counters do not expire"
            )
        amounts = [_amount(text) for text in add]
        if len(amounts) != 1:
            raise BadParameter(COUNTER_USAGE)
        stored = client.counters(table)[keys].add(amounts[0])
    else:
        # Treat the elements as members of a set. If the table does not hold sets, the node rejects
        # the request.
        try:
            members = [as_set_element(_element_to_add(text)) for text in add]
        except ValueError as error:
            raise BadParameter(f"nothing was added, because {error}") from None
        sets = client.sets(table, values=EXACT_JSON)
        stored = sets[keys].change(members, ttl_seconds=ttl_seconds)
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
    from kvorum.client.api.crdt_types import EXACT_JSON, map_change, set_change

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
        removals = set_change(EXACT_JSON, (), map(_element_to_remove, texts))
        change = with_option(removals, REMOVE_EQUAL_JSON)
    if not blind:
        found = read_before_write(client, record, r, write, "--blind to remove without reading")
        if kind == "map":
            names = {unpack_field(field)[0] for field in found.data}
            missing = [text for text in texts if typed_bytes(text) not in names]
        else:
            change, missing = _set_removals(found, texts)
        if is_partial(found, r):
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
    from kvorum.client.api.crdt_types import EXACT_JSON

    stored: dict[bytes, list[tuple[bytes, bytes]]] = {}
    for version in live_versions(found):
        form = canonical_json(version.data, bool(version.content_type))
        stored.setdefault(form, []).append((version.content_type, version.data))
    parts: list[bytes] = []
    missing: list[str] = []
    for text in texts:
        elements = _elements_printed_as(text, stored)
        if not elements:
            # The node may find the element although this command's read has missed it.
            data = EXACT_JSON.encoded(_element_to_remove(text))
            rounded = rounded_json(data)
            elements = [(b"", data), (b"", rounded)]
            if (b"", rounded) not in stored.get(canonical_json(rounded), []):
                missing.append(text)
        parts += [encode_element_removal(*element) for element in dict.fromkeys(elements)]
    return b"".join(parts), missing


def _elements_printed_as(
    text: str, stored: dict[bytes, list[tuple[bytes, bytes]]]
) -> list[tuple[bytes, bytes]]:
    """Select from the content types and bytes of elements, which are grouped by their JSON form."""
    given = typed_bytes(text)
    as_string = stored.get(canonical_json(given, True), [])
    as_json = stored.get(canonical_json(given), [])
    if _element_to_remove(text) == text:
        return as_string or as_json
    # The argument 1.10 means the string "1.10" rather than the equal number 1.1.
    if as_string and _NUMBER.fullmatch(text) and (b"", given) not in as_json:
        return as_string
    return as_json or as_string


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
    return name, _element_to_add(value)


def _element_to_add(text: str) -> Any:
    """Parse an argument as JSON, or return it unchanged if it is not valid JSON.

    A number is refused if programs would read it in another spelling. Versions such as 1.10 and
    hashes such as 1234e56 look like that, and only the user knows whether a string is meant.
    """
    as_string = f"To store a string, write '{json.dumps(text)}'"
    try:
        value = parse_element(text)
    except json.JSONDecodeError:
        return text
    except ValueError as error:
        raise BadParameter(f"nothing was added, because {error}. {as_string}") from None
    if _AMBIGUOUS_NUMBER.fullmatch(text.strip()):
        read = repr(json.loads(text))
        if read != text.strip():
            raise BadParameter(
                f"nothing was added, because programs would read {text!r} as the number {read}. "
                f"{as_string}. To store a number, leave out the exponent and trailing zeros"
            )
    return value


def _element_to_remove(text: str) -> Any:
    """Parse an argument as JSON, or return it unchanged if only a string can have that text."""
    try:
        return parse_element(text)
    except ValueError:
        return text


def _amount(text: str) -> Any:
    """Parse the amount to add to a counter without rounding it. The client checks the result."""
    try:
        return json.loads(text, parse_float=Decimal)
    except (ValueError, InvalidOperation):
        return text
