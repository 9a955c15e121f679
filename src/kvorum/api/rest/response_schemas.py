"""JSON response bodies of the REST API. The OpenAPI schemas are generated from these structs.

Every error is an ``application/problem+json`` document (RFC 9457). Its ``code`` has a stable
meaning, ``detail`` gives the cause, and ``action`` says what to do. A test checks that the
reference page lists the same codes.
"""

from collections.abc import Callable
from typing import Annotated, Any, Final

import msgspec
from msgspec import UNSET, UnsetType

from kvorum.api.openapi_schemas import Ack, Bytes, Yes, documented, table_fields, table_type
from kvorum.client.inspection_results import TableDescription
from kvorum.errors import FAILURES

KINDS: Final = {code: kind for code, kind in FAILURES.items() if kind.title}


class Problem(msgspec.Struct, forbid_unknown_fields=True):
    """An error response (RFC 9457).

    `code` identifies the kind of error and is stable, `detail` gives the cause, and `action` says
    what to do next.
    """

    type: str
    title: str
    status: int
    code: Annotated[str, documented(enum=list(KINDS))]
    detail: str
    action: str
    put_id: str | UnsetType = UNSET


class Sibling(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """One of several concurrent versions of a key: a value or a deletion."""

    value: Bytes | UnsetType = UNSET
    content_type: str | UnsetType = UNSET
    deleted: Yes | UnsetType = UNSET
    dot: str
    time: str
    expires: str | UnsetType = UNSET


class Siblings(msgspec.Struct, forbid_unknown_fields=True):
    """The response to a read of a key that has several concurrent values.

    To resolve the conflict, write a merged value and send `context` in X-Kvorum-Context.
    """

    siblings: list[Sibling]
    context: str
    etag: str
    action: str


class Outcome(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """The result of a get or of a write."""

    status: int | UnsetType = UNSET
    problem: Problem | UnsetType = UNSET
    value: Bytes | UnsetType = UNSET
    content_type: str | UnsetType = UNSET
    deleted: Yes | UnsetType = UNSET
    dot: str | UnsetType = UNSET
    time: str | UnsetType = UNSET
    expires: str | UnsetType = UNSET
    siblings: list[Sibling] | UnsetType = UNSET
    elements: Any | UnsetType = UNSET  # The content of a set, map or counter.
    concurrent_delete: Yes | UnsetType = UNSET
    context: str | UnsetType = UNSET
    etag: str | UnsetType = UNSET
    put_id: str | UnsetType = UNSET
    acks: list[Ack] | UnsetType = UNSET
    w: int | UnsetType = UNSET
    sibling_count: int | UnsetType = UNSET
    partial_read: Yes | UnsetType = UNSET
    replicas: list[str] | UnsetType = UNSET
    coordinator: str | UnsetType = UNSET
    may_miss_acknowledged: Yes | UnsetType = UNSET
    fallback_read: Yes | UnsetType = UNSET


class Result(Outcome, kw_only=True):
    """The result of one operation of a batch.

    `status` is the HTTP status that the operation would have had as a single request. For a key
    with siblings, it is 300.
    """

    status: int


class Results(msgspec.Struct, forbid_unknown_fields=True):
    """The response to a batch: one result per operation, in request order."""

    results: list[Result]


# A row of a listing: a key and, if values were requested, the result of reading it. The class is
# built at run time, so its static type is Any.
Row: Any = msgspec.defstruct(
    "Row",
    [
        ("key", Bytes),
        ("sort_key", Bytes | UnsetType, UNSET),
        *((field.name, field.type, UNSET) for field in msgspec.structs.fields(Outcome)),
    ],
    module=__name__,
    forbid_unknown_fields=True,
)


class Ending(msgspec.Struct, forbid_unknown_fields=True):
    """The fields that follow the rows in a listing."""

    cursor: str | None  # None if the listing is complete.
    problem: Problem | UnsetType = UNSET
    may_miss_acknowledged: Yes | UnsetType = UNSET
    fallback_read: Yes | UnsetType = UNSET


class Keys(Ending, kw_only=True):
    """The response to a listing.

    If `cursor` is not null, pass it as `after` to continue. `problem` is present if an error
    interrupted the listing.
    """

    keys: list[Row]


Table: Any = table_type(int | UnsetType, UNSET)


class Tables(msgspec.Struct, forbid_unknown_fields=True):
    """The list of tables."""

    tables: list[Table]
    may_miss_acknowledged: Yes | UnsetType = UNSET


def table_document(table: TableDescription, name_of: Callable[[int], str]) -> Any:
    """Convert a table description to JSON. ``name_of`` maps a member id to a node name."""
    return Table(**table_fields(table, name_of, UNSET))


def problem_document(code: str, detail: str, put_id: str = "") -> Problem:
    """Return the error document for a code in ``KINDS``."""
    kind = KINDS[code]
    return Problem(
        f"urn:kvorum:problem:{code}",
        kind.title,
        kind.status,
        code,
        detail,
        kind.action,
        put_id or UNSET,
    )


def problem_body(code: str, detail: str, put_id: str = "") -> bytes:
    return msgspec.json.encode(problem_document(code, detail, put_id)) + b"\n"
