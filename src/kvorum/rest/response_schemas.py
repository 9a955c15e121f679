"""What the REST API sends in JSON. The OpenAPI document takes its schemas from these structs.

Every error is ``application/problem+json`` (RFC 9457) with a ``code`` that never changes its
meaning, the cause in ``detail``, and in ``action`` what to do about it. The reference page lists
the same table, and a test compares them.
"""

from collections.abc import Callable
from typing import Annotated, Any, Final

import msgspec
from msgspec import UNSET, UnsetType

from kvorum.client.inspection_results import TableDescription
from kvorum.errors import FAILURES
from kvorum.http.openapi_schemas import Ack, Bytes, Yes, documented, table_fields, table_type

KINDS: Final = {code: kind for code, kind in FAILURES.items() if kind.title}


class Problem(msgspec.Struct, forbid_unknown_fields=True):
    """The answer to a request that failed: what is wrong, why, and what to do."""

    type: str
    title: str
    status: int
    code: Annotated[str, documented(enum=list(KINDS))]
    detail: str
    action: str
    put_id: str | UnsetType = UNSET


class Sibling(msgspec.Struct, kw_only=True, forbid_unknown_fields=True):
    """One of several versions of a value."""

    value: Bytes | UnsetType = UNSET
    content_type: str | UnsetType = UNSET
    deleted: Yes | UnsetType = UNSET
    dot: str
    time: str
    expires: str | UnsetType = UNSET


class Siblings(msgspec.Struct, forbid_unknown_fields=True):
    """The answer to a get of a key with several values."""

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
    elements: Any | UnsetType = UNSET  # of a set or map
    concurrent_delete: Yes | UnsetType = UNSET
    context: str | UnsetType = UNSET
    etag: str | UnsetType = UNSET
    put_id: str | UnsetType = UNSET
    acks: list[Ack] | UnsetType = UNSET
    w: int | UnsetType = UNSET
    sibling_count: int | UnsetType = UNSET
    replicas: list[str] | UnsetType = UNSET
    coordinator: str | UnsetType = UNSET
    may_miss_acknowledged: Yes | UnsetType = UNSET
    fallback_read: Yes | UnsetType = UNSET


class Result(Outcome, kw_only=True):
    """The outcome of one request of a batch."""

    status: int


class Results(msgspec.Struct, forbid_unknown_fields=True):
    """The answer to a batch."""

    results: list[Result]


# Any: a row of a listing is a key, and what a get of it finds if values were asked for.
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
    """The document behind the rows of a listing."""

    cursor: str | None  # None: the listing is complete
    problem: Problem | UnsetType = UNSET


class Keys(Ending, kw_only=True):
    """A whole listing. It is written in pieces."""

    keys: list[Row]


Table: Any = table_type(int | UnsetType, UNSET)


class Tables(msgspec.Struct, forbid_unknown_fields=True):
    """All tables."""

    tables: list[Table]


def table_document(table: TableDescription, name_of: Callable[[int], str]) -> Any:
    """Return a table as JSON has it; ``name_of`` names a member."""
    return Table(**table_fields(table, name_of, UNSET))


def problem_document(code: str, detail: str, put_id: str = "") -> Problem:
    """Return the document for one of ``KINDS``."""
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
