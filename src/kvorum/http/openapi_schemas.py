"""What all APIs show alike, and the schemas of their OpenAPI documents, made of what they send."""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Annotated, Any, Final

import msgspec
from msgspec import UNSET, Meta, UnsetType

from kvorum.client.results import LEVEL_NAMES
from kvorum.model.rate_limits import Limits
from kvorum.model.tables import OPTION_TYPES

if TYPE_CHECKING:
    from kvorum.client.inspection_results import TableDescription

Document = dict[str, Any]
PLACE: Final = "#/components/schemas/"


def documented(**words: Any) -> Meta:
    """Return a note with more words of a schema, which decoders do not check."""
    return Meta(extra_json_schema=words)


Yes = Annotated[bool, documented(const=True)]  # never false
No = Annotated[bool, documented(const=False)]


Base64 = Annotated[
    bytes, documented(pattern="^(?:[A-Za-z0-9+/]{4})*(?:[A-Za-z0-9+/]{2}==|[A-Za-z0-9+/]{3}=)?$")
]


class Bytes(msgspec.Struct, forbid_unknown_fields=True):
    """Bytes: ``text`` where they are UTF-8, else ``base64``."""

    text: str | UnsetType = UNSET
    base64: Base64 | UnsetType = UNSET


def bytes_document(value: bytes) -> Bytes:
    """Return bytes as JSON has them."""
    try:
        return Bytes(text=value.decode())
    except UnicodeDecodeError:
        return Bytes(base64=value)  # msgspec writes bytes as base64


class Ack(msgspec.Struct, forbid_unknown_fields=True):
    """One node that holds a write."""

    node: str
    level: Annotated[str, documented(enum=LEVEL_NAMES)]
    fallback: bool


def table_type(size: Any, *default: Any) -> Any:
    """Return a struct for tables with their settings; ``size`` is the type of figures.

    Type checkers do not know its fields, which are made of the settings.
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
            ("about", bool, True),  # Both may be somewhat wrong.
        ],
        namespace={"__doc__": "A table with its settings."},
        module=__name__,
        forbid_unknown_fields=True,
    )


def table_fields(
    table: "TableDescription", name_of: Callable[[int], str], unknown: Any
) -> dict[str, Any]:
    """Return the fields of a table; ``name_of`` names a member, ``unknown`` stands for no size."""
    return dict(
        name=table.name,
        id=table.table_id.hex(),
        **table.options,
        limits=table.limits,
        conflict=table.conflict,
        unreached=[*map(name_of, table.unreached)],
        records=unknown if table.records is None else table.records,
        record_bytes=unknown if table.record_bytes is None else table.record_bytes,
        about=table.about,
    )


def schemas_of(*kinds: Any) -> dict[str, Any]:
    """Return the schemas of these types, and of all that they consist of, by name."""
    _, schemas = msgspec.json.schema_components(kinds, ref_template=f"{PLACE}{{name}}")
    for schema in schemas.values():
        if schema.get("type") == "object":
            schema.setdefault("additionalProperties", False)
    return schemas


def schema_of(kind: Any) -> dict[str, Any]:
    """Return the schema of a type, with references to those of its structs."""
    if isinstance(kind, type) and issubclass(kind, msgspec.Struct):
        return {"$ref": f"{PLACE}{kind.__name__}"}  # Else this would take a tenth of a start.
    (schema,), _ = msgspec.json.schema_components([kind], ref_template=f"{PLACE}{{name}}")
    return schema


# The parts of a document's paths.


def operation(
    name: str,
    summary: str,
    answers: Document,
    parameters: Sequence[Document] = (),
    body: Document | None = None,
) -> Document:
    """Return what stands for one method of a path."""
    found: Document = {"operationId": name, "summary": summary, "responses": answers}
    if parameters:
        found["parameters"] = list(parameters)
    if body is not None:
        found["requestBody"] = body
    return found


def query(name: str, schema: Document, description: str) -> Document:
    """Return a parameter behind the question mark, which may be left out."""
    return {"name": name, "in": "query", "schema": schema, "description": description}


def body_of(kind: type) -> Document:
    """Return a body that must be sent."""
    return {"required": True, "content": {"application/json": {"schema": schema_of(kind)}}}


def answer(kind: Any, *media_types: str) -> Document:
    """Return an answer that tells what was asked for, in JSON if no media type is given."""
    kinds = media_types or ("application/json",)
    return {"description": "ok", "content": {each: {"schema": schema_of(kind)} for each in kinds}}


def problem(kind: type, description: str) -> Document:
    """Return an answer that tells of a problem."""
    return answer(kind, "application/problem+json") | {"description": description}


def either(*kinds: type) -> Meta:
    """Return a note that a value is of one of these types, which ``schemas_of`` must be given."""
    return documented(oneOf=[schema_of(kind) for kind in kinds])
