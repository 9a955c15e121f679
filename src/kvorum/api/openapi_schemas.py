"""JSON types that the HTTP APIs share, and functions that derive OpenAPI schemas from types."""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Annotated, Any, Final

import msgspec
from msgspec import UNSET, Meta, UnsetType

from kvorum.client.results import LEVEL_NAMES
from kvorum.model.rate_limits import Limits
from kvorum.model.table_options import OPTION_TYPES, OptionValue

if TYPE_CHECKING:
    from kvorum.client.inspection_results import TableDescription

Document = dict[str, Any]
SCHEMA_REF_PREFIX: Final = "#/components/schemas/"


def documented(**keywords: Any) -> Meta:
    """Return an annotation with extra JSON Schema keywords, which decoders do not enforce."""
    return Meta(extra_json_schema=keywords)


Yes = Annotated[bool, documented(const=True)]  # A field that is always true.
No = Annotated[bool, documented(const=False)]


Base64 = Annotated[
    bytes, documented(pattern="^(?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?$")
]


class Bytes(msgspec.Struct, forbid_unknown_fields=True):
    """A byte string, given as ``text`` if it is valid UTF-8 and as ``base64`` otherwise."""

    text: str | UnsetType = UNSET
    base64: Base64 | UnsetType = UNSET


def bytes_document(value: bytes) -> Bytes:
    """Return the JSON representation of a byte string."""
    try:
        return Bytes(text=value.decode())
    except UnicodeDecodeError:
        return Bytes(base64=value)  # msgspec encodes bytes as base64.


class Ack(msgspec.Struct, forbid_unknown_fields=True):
    """A node that has acknowledged a write."""

    node: str
    level: Annotated[str, documented(enum=LEVEL_NAMES)]
    fallback: bool


def table_type(size: Any, *default: Any) -> Any:
    """Return a struct type for a table and its settings. ``size`` is the type of the size fields.

    The fields are generated from the table options, so type checkers do not know them.
    """
    return msgspec.defstruct(
        "Table",
        [
            ("name", str),
            ("id", str),
            *OPTION_TYPES.items(),
            ("limits", Limits),
            ("conflict", bool),
            ("unreached", list[str]),
            ("records", size, *default),
            ("record_bytes", size, *default),
            ("about", bool, True),  # Whether the reported sizes of the table are approximate.
            # The extra options that differ from their defaults, including unknown ones.
            ("extra_options", dict[str, OptionValue] | msgspec.UnsetType, msgspec.UNSET),
        ],
        namespace={"__doc__": "A table with its settings."},
        module=__name__,
        forbid_unknown_fields=True,
    )


def table_fields(
    table: "TableDescription", name_of: Callable[[int], str], unknown: Any
) -> dict[str, Any]:
    """Return the JSON fields of a table.

    ``name_of`` maps a member id to its name, and ``unknown`` is the value to use for an unknown
    size.
    """
    return dict(
        name=table.name,
        id=table.table_id.hex(),
        **{name: getattr(table, name) for name in OPTION_TYPES},
        limits=table.limits,
        conflict=table.conflict,
        unreached=[*map(name_of, table.unreached)],
        records=unknown if table.records is None else table.records,
        record_bytes=unknown if table.record_bytes is None else table.record_bytes,
        about=table.about,
        extra_options=table.extra_options or msgspec.UNSET,
    )


def schemas_of(*kinds: Any) -> dict[str, Any]:
    """Return the schemas of these types and of all their nested types, keyed by name."""
    _, schemas = msgspec.json.schema_components(kinds, ref_template=f"{SCHEMA_REF_PREFIX}{{name}}")
    for schema in schemas.values():
        if schema.get("type") == "object":
            schema.setdefault("additionalProperties", False)
    return schemas


def schema_of(kind: Any) -> dict[str, Any]:
    """Return the schema of a type. Structs appear as references."""
    if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
        # Without this shortcut, schema generation would take a tenth of the node's startup time.
        return {"$ref": f"{SCHEMA_REF_PREFIX}{kind.__name__}"}
    (schema,), _ = msgspec.json.schema_components(
        [kind], ref_template=f"{SCHEMA_REF_PREFIX}{{name}}"
    )
    return schema


# Builders for the ``paths`` section of an OpenAPI document.


def operation(
    name: str,
    summary: str,
    answers: Document,
    parameters: Sequence[Document] = (),
    body: Document | None = None,
) -> Document:
    """Return an OpenAPI operation, which describes one method of a path."""
    document: Document = {"operationId": name, "summary": summary, "responses": answers}
    if parameters:
        document["parameters"] = list(parameters)
    if body is not None:
        document["requestBody"] = body
    return document


def query(name: str, schema: Document, description: str) -> Document:
    """Return the description of an optional query parameter."""
    return {"name": name, "in": "query", "schema": schema, "description": description}


def body_of(kind: type) -> Document:
    """Return the description of a required JSON request body."""
    return {"required": True, "content": {"application/json": {"schema": schema_of(kind)}}}


def answer(kind: Any, *media_types: str) -> Document:
    """Return the description of a successful response. The default media type is JSON."""
    kinds = media_types or ("application/json",)
    return {
        "description": "ok",
        "content": {media_type: {"schema": schema_of(kind)} for media_type in kinds},
    }


def problem(kind: type, description: str) -> Document:
    """Return the description of an error response."""
    return answer(kind, "application/problem+json") | {"description": description}


def either(*kinds: type) -> Meta:
    """Return a ``oneOf`` annotation. The types must also be passed to ``schemas_of``."""
    return documented(oneOf=[schema_of(kind) for kind in kinds])
