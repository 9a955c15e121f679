"""Keys and tables as ``--json`` and the administration port show them.

Times are text in UTC; bytes are ``text`` where they are UTF-8, else ``base64``.
"""

from datetime import UTC, datetime
from functools import partial
from typing import TYPE_CHECKING, Any, Literal

import msgspec

from kvorum.client import results
from kvorum.client.results import oldest_first
from kvorum.errors import SettingsInvalid
from kvorum.http.openapi_schemas import Ack, Bytes, bytes_document, table_fields, table_type
from kvorum.model.cluster.topology import Topology
from kvorum.model.quorum import Resolution
from kvorum.text_encoding import from_base64url, to_base64url

if TYPE_CHECKING:
    from kvorum.client.inspection_results import TableDescription


class Version(msgspec.Struct, forbid_unknown_fields=True):
    """The properties of one version, besides the value."""

    deleted: bool
    dot: str
    written_at: str
    expires_at: str  # empty: never
    content_type: str
    put_id: str


class Found(msgspec.Struct, forbid_unknown_fields=True):
    """The result of a get."""

    key: str | Bytes
    deleted: bool
    values: list[Bytes]
    siblings: list[Version]
    coordinator: str
    replicas: list[str]  # that were read
    may_miss_acknowledged: bool
    fallback_read: bool
    context: str
    elements: Any = msgspec.UNSET  # of a set or map, in place of values


class Stored(msgspec.Struct, forbid_unknown_fields=True):
    """A write that is done."""

    outcome: Literal["ok"]
    key: str | Bytes
    coordinator: str
    w: int
    sibling_count: int
    primaries_acked: int
    fallbacks_acked: int
    acks: list[Ack]
    put_id: str
    context: str
    sum: str | msgspec.UnsetType = msgspec.UNSET  # after an addition


Table: Any = table_type(int | None)


def text_document(text: str) -> str | Bytes:
    """Return a key or a file's name as it was typed; where that is not UTF-8, its bytes."""
    try:
        text.encode()
    except UnicodeEncodeError:
        # Bytes of the command line that are not UTF-8 reach us as surrogates.
        return bytes_document(text.encode("utf-8", "surrogateescape"))
    return text


def context_text(context: bytes) -> str:
    """Return a context as it is shown, and taken back by ``--context``."""
    return to_base64url(context).decode()


def context_from_text(text: str) -> bytes:
    try:
        context = from_base64url(text.encode())
    except ValueError:
        raise SettingsInvalid(
            "--context is not valid; use the context that get or put prints with --json"
        ) from None
    if not context:
        raise SettingsInvalid("--context is empty; use --blind to write without a context")
    return context


def counted(number: int, noun: str) -> str:
    """Return a number with its noun, such as "1 partition" or "1,024 partitions"."""
    return f"{number:,} {noun}{'' if number == 1 else 's'}"


def duration_text(microseconds: int) -> str:
    """Return a duration for people, in the largest units that say enough."""
    seconds = microseconds // 1_000_000
    if seconds < 60:
        return f"{seconds} s"
    minutes, seconds = divmod(seconds, 60)
    if minutes < 60:
        return f"{minutes} min {seconds} s"
    hours, minutes = divmod(minutes, 60)
    return f"{hours} h {minutes} min" if hours < 48 else f"{hours // 24} d {hours % 24} h"


def written_text(clock: int, resolution: int) -> str:
    """Return when a value was written, for people; in an atomic table that is a row of a log."""
    return f"row {clock}" if resolution == Resolution.ATOMIC else instant_text(clock)


def instant_text(microseconds: int) -> str:
    """Return a time since the Unix epoch for people; empty for none."""
    if not microseconds:
        return ""
    try:
        moment = datetime.fromtimestamp(microseconds / 1_000_000, UTC)
    except (OverflowError, ValueError, OSError):
        return str(microseconds)
    return moment.strftime("%Y-%m-%d %H:%M:%S.%f")[:-3] + "Z"


def member_name(topology: Topology, member_id: int) -> str:
    for member in topology.members:
        if member.id == member_id:
            return member.name
    return str(member_id)


def found_document(key: str, found: results.Found[Any], topology: Topology) -> Found:
    """Return what a get has found as JSON has it."""
    siblings = oldest_first(found)
    elements: Any = msgspec.UNSET
    if found.resolution >= Resolution.SET:
        from kvorum.client.api.crdt_types import document_of  # Here, as few commands show any.

        elements = document_of(found)
    return Found(
        key=text_document(key),
        deleted=found.deleted,
        elements=elements,
        values=[
            bytes_document(one.value)
            for one in siblings
            if one.value is not None and elements is msgspec.UNSET
        ],
        siblings=[
            Version(
                deleted=one.value is None,
                dot=one.dot.hex(),
                written_at=written_text(one.clock, found.resolution),
                expires_at=instant_text(one.expiry),
                content_type=one.content_type,
                put_id=one.put_id.hex(),
            )
            for one in siblings
        ],
        coordinator=member_name(topology, found.coordinator),
        replicas=[member_name(topology, member) for member in found.replicas],
        may_miss_acknowledged=found.may_miss_acknowledged,
        fallback_read=found.fallback_read,
        context=context_text(found.context),
    )


def stored_document(key: str, stored: results.Stored[Any], topology: Topology) -> Stored:
    """Return a write that is done as JSON has it."""
    return Stored(
        outcome="ok",
        key=text_document(key),
        coordinator=member_name(topology, stored.coordinator),
        w=stored.w,
        sibling_count=stored.sibling_count,
        primaries_acked=stored.primaries_acked,
        fallbacks_acked=stored.fallbacks_acked,
        acks=[
            Ack(member_name(topology, ack.member), ack.level, ack.fallback) for ack in stored.acks
        ],
        put_id=stored.put_id.hex(),
        context=context_text(stored.context),
    )


def table_document(table: "TableDescription", topology: Topology) -> Any:
    """Return a table as JSON has it."""
    return Table(**table_fields(table, partial(member_name, topology), None))
