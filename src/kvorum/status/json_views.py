"""JSON views and text formats that the command line and the admin port share.

Times are formatted in UTC. Bytes appear as ``text`` if they are valid UTF-8, and otherwise as
``base64``.
"""

from datetime import UTC, datetime
from functools import partial
from typing import TYPE_CHECKING, Any, Literal

import msgspec

from kvorum.api.openapi_schemas import Ack, Bytes, bytes_document, table_fields, table_type
from kvorum.base.text_encoding import from_base64url, to_base64url
from kvorum.client import results
from kvorum.client.results import oldest_first
from kvorum.errors import SettingsInvalid
from kvorum.model.cluster.topology import Topology
from kvorum.model.quorum import Resolution

if TYPE_CHECKING:
    from kvorum.client.inspection_results import TableDescription


class Version(msgspec.Struct, forbid_unknown_fields=True):
    """The metadata of one version of a value."""

    deleted: bool
    dot: str
    written_at: str
    expires_at: str  # Empty if the value never expires.
    content_type: str
    put_id: str


class Found(msgspec.Struct, forbid_unknown_fields=True):
    """The result of a get."""

    key: str | Bytes
    deleted: bool
    values: list[Bytes]
    siblings: list[Version]
    coordinator: str
    replicas: list[str]  # The nodes whose replicas were read.
    may_miss_acknowledged: bool
    fallback_read: bool
    context: str
    # The content of a set, map or counter. ``values`` is empty in that case.
    elements: Any = msgspec.UNSET


class Stored(msgspec.Struct, forbid_unknown_fields=True):
    """The result of a successful write."""

    outcome: Literal["ok"]
    key: str | Bytes
    coordinator: str
    w: int
    sibling_count: int
    partial_read: bool
    primaries_acked: int
    fallbacks_acked: int
    acks: list[Ack]
    put_id: str
    context: str
    sum: str | msgspec.UnsetType = msgspec.UNSET  # The new value of a counter after an addition.


Table: Any = table_type(int | None)


def text_document(text: str) -> str | Bytes:
    """Return a command-line argument as text, or as bytes if it is not valid UTF-8."""
    try:
        text.encode()
    except UnicodeEncodeError:
        # Python decodes invalid UTF-8 in command-line arguments as surrogates. This restores the
        # original bytes.
        return bytes_document(text.encode("utf-8", "surrogateescape"))
    return text


def context_text(context: bytes) -> str:
    """Encode a context in the form that ``--context`` accepts."""
    return to_base64url(context).decode()


def context_from_text(text: str) -> bytes:
    try:
        context = from_base64url(text.encode())
    except ValueError:
        raise SettingsInvalid(
            "--context is not valid; use the context that `kvorum get --json` or `kvorum put "
            "--json` prints"
        ) from None
    if not context:
        raise SettingsInvalid("--context is empty; use --blind for a write that replaces nothing")
    return context


def written_text(clock: int, resolution: int) -> str:
    """Format the time of a write. An atomic table records a Raft log index instead of a time."""
    return f"row {clock}" if resolution == Resolution.ATOMIC else instant_text(clock)


def instant_text(microseconds: int) -> str:
    """Format a Unix time in microseconds as UTC. Return "" for 0."""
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
    """Return the JSON view of the result of a get."""
    siblings = oldest_first(found)
    elements: Any = msgspec.UNSET
    if found.resolution >= Resolution.SET:
        # Imported here to keep the startup of other commands fast.
        from kvorum.client.api.crdt_types import document_of

        elements = document_of(found)
    return Found(
        key=text_document(key),
        deleted=found.deleted,
        elements=elements,
        values=[
            bytes_document(sibling.value)
            for sibling in siblings
            if sibling.value is not None and elements is msgspec.UNSET
        ],
        siblings=[
            Version(
                deleted=sibling.value is None,
                dot=sibling.dot.hex(),
                written_at=written_text(sibling.clock, found.resolution),
                expires_at=instant_text(sibling.expiry),
                content_type=sibling.content_type,
                put_id=sibling.put_id.hex(),
            )
            for sibling in siblings
        ],
        coordinator=member_name(topology, found.coordinator),
        replicas=[member_name(topology, member) for member in found.replicas],
        may_miss_acknowledged=found.may_miss_acknowledged,
        fallback_read=found.fallback_read,
        context=context_text(found.context),
    )


def stored_document(key: str, stored: results.Stored[Any], topology: Topology) -> Stored:
    """Return the JSON view of a successful write."""
    return Stored(
        outcome="ok",
        key=text_document(key),
        coordinator=member_name(topology, stored.coordinator),
        w=stored.w,
        sibling_count=stored.sibling_count,
        partial_read=stored.partial_read,
        primaries_acked=stored.primaries_acked,
        fallbacks_acked=stored.fallbacks_acked,
        acks=[
            Ack(member_name(topology, ack.member), ack.level, ack.fallback) for ack in stored.acks
        ],
        put_id=stored.put_id.hex(),
        context=context_text(stored.context),
    )


def table_document(table: "TableDescription", topology: Topology) -> Any:
    """Return the JSON view of a table."""
    return Table(**table_fields(table, partial(member_name, topology), None))
