"""JSON request bodies of the REST API: batches, table settings and byte strings.

As on the command line, a byte string is written as ``{"text": ...}`` if it is valid UTF-8, and as
``{"base64": ...}`` otherwise. Requests may also use a plain string, which stands for its UTF-8
encoding.
"""

from typing import Annotated, Any, Final, Literal, TypeVar

import msgspec
from msgspec import UNSET, UnsetType

from kvorum.api.http.errors import HttpProblem
from kvorum.api.http.headers import is_plain
from kvorum.api.openapi_schemas import Bytes, documented
from kvorum.api.rest.headers import PutId, decode_context, parse_put_id
from kvorum.api.rest.query_options import (
    DELETE_OPTIONS,
    DURABILITIES,
    FOREVER,
    NUMBERS,
    PUT_OPTIONS,
    READ_OPTIONS,
    TOUCH_OPTIONS,
    Options,
)
from kvorum.base.text_encoding import as_utf8
from kvorum.model.quorum import DurabilityName
from kvorum.model.rate_limits import limit_pairs
from kvorum.model.records.record import CONTENT_TYPE_BYTES_MAX
from kvorum.model.table_options import LONGEST_TTL_SECONDS, QUORUM_MAX, checked_options
from kvorum.wire.client_frames import NO_EXPIRY

BATCH_REQUESTS_MAX: Final = 1000
KEY_BYTES_MAX: Final = 0xFFFF

T = TypeVar("T")


Context = Annotated[str, documented(pattern="^[A-Za-z0-9_-]+={0,2}$")]
PutIdText = Annotated[str, documented(pattern="^[0-9]{1,15}-[0-9a-fA-F]{32}$")]
ContentType = Annotated[str, documented(maxLength=CONTENT_TYPE_BYTES_MAX, pattern="^[ -~]*$")]
Quorum = Annotated[int, documented(minimum=1, maximum=QUORUM_MAX)]
Lifetime = Annotated[int, documented(minimum=1, maximum=LONGEST_TTL_SECONDS)]


class Operation(msgspec.Struct, forbid_unknown_fields=True):
    """One operation of a batch. Its options have the same meaning as in a single request."""

    op: Literal["get", "put", "touch", "delete"]
    key: str | Bytes
    sort_key: str | Bytes = ""
    value: str | Bytes | UnsetType = UNSET
    content_type: ContentType = ""
    context: Context | UnsetType = UNSET
    put_id: PutIdText | UnsetType = UNSET
    r: Quorum | UnsetType = UNSET
    w: Quorum | UnsetType = UNSET
    durability: DurabilityName | UnsetType = UNSET
    sloppy: bool | UnsetType = UNSET
    ttl_seconds: Lifetime | Literal["forever"] | UnsetType = UNSET
    replace: bool | UnsetType = UNSET


# For each kind of operation, the fields that it does not accept, with their default values.
DISALLOWED_FIELDS: Final = {
    op: [
        (field.name, field.default)
        for field in msgspec.structs.fields(Operation)
        if field.name not in ("op", "key", "sort_key", *taken)
    ]
    for op, taken in {
        # Some clients send ``content_type`` with every operation.
        "get": (*READ_OPTIONS, "content_type"),
        "put": (*PUT_OPTIONS, "value", "content_type", "context", "put_id"),
        "touch": (*TOUCH_OPTIONS, "context", "put_id"),
        "delete": (*DELETE_OPTIONS, "context", "put_id"),
    }.items()
}


class Batch(msgspec.Struct, forbid_unknown_fields=True):
    """The body of a batch request. Its operations are independent and may run in any order."""

    requests: Annotated[list[Operation], documented(minItems=1, maxItems=BATCH_REQUESTS_MAX)]


_batch = msgspec.json.Decoder(Batch)
_object = msgspec.json.Decoder(dict[str, Any])


def decode_batch(body: bytes) -> list[Operation]:
    requests = decode_body(_batch, body).requests
    if not 1 <= len(requests) <= BATCH_REQUESTS_MAX:
        raise HttpProblem(
            "bad_body",
            f"the batch has {len(requests)} requests, but must have 1 to {BATCH_REQUESTS_MAX}",
        )
    return requests


def decode_table(body: bytes) -> tuple[dict[str, Any], list[tuple[str, int]]]:
    """Return the table settings and limits in a request body. An empty body specifies none."""
    settings = decode_body(_object, body) if body else {}
    try:
        limits = msgspec.convert(settings.pop("limits", {}), dict[str, int])
        return checked_options(settings), limit_pairs(limits)
    except msgspec.ValidationError as error:
        raise HttpProblem("bad_body", f"limits: {error}") from None
    except ValueError as error:
        raise HttpProblem("bad_body", str(error)) from None


def decode_body(decoder: "msgspec.json.Decoder[T]", body: bytes) -> T:
    try:
        return decoder.decode(as_utf8(body))
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as error:
        raise HttpProblem("bad_body", str(error)) from None


def json_bytes(field_name: str, content: str | Bytes) -> bytes:
    try:
        if isinstance(content, str):
            return content.encode()
        if isinstance(content.base64, bytes):
            if content.text is not UNSET:
                text = "specify either the field 'text' or the field 'base64', not both"
                raise HttpProblem("bad_body", text)
            return content.base64
        if content.text is UNSET:
            raise HttpProblem(
                "bad_body", f'{field_name} must be a string, {{"text": ...}} or {{"base64": ...}}'
            )
        return content.text.encode()
    except UnicodeEncodeError:
        raise HttpProblem(
            "bad_body", f"{field_name} contains a lone surrogate, which cannot be encoded as UTF-8"
        ) from None


def json_key(field_name: str, content: str | Bytes) -> bytes:
    key = json_bytes(field_name, content)
    if len(key) > KEY_BYTES_MAX:
        raise HttpProblem(
            "too_large", f"{field_name} has {len(key)} bytes; the limit is {KEY_BYTES_MAX}"
        )
    return key


def check_fields(operation: Operation) -> None:
    """Reject an operation that has a field which does not apply to its kind."""
    for name, default in DISALLOWED_FIELDS[operation.op]:
        given = getattr(operation, name)
        # Some clients send ``"replace": false`` with every operation.
        if given != default and not (name == "replace" and given is False):
            raise HttpProblem(
                "bad_body", f"the field {name} is not allowed in a {operation.op} operation"
            )


def operation_options(operation: Operation) -> Options:
    options = Options()
    for name in ("r", "w", "ttl_seconds"):
        number = getattr(operation, name)
        if number == FOREVER:
            options.ttl = NO_EXPIRY
        elif number is not UNSET:
            minimum, maximum = NUMBERS[name]
            if not minimum <= number <= maximum:
                text = f"{name}={number}: expected an integer from {minimum} to {maximum}"
                raise HttpProblem("bad_body", text)
            if name == "ttl_seconds":
                options.ttl = number * 1_000_000
            else:
                setattr(options, name, number)
    if operation.durability is not UNSET:
        options.durability = DURABILITIES[operation.durability]
    if operation.sloppy is not UNSET:
        options.sloppy = int(operation.sloppy)
    if operation.replace is not UNSET:
        options.replace = int(operation.replace)
    return options


def operation_context(operation: Operation) -> bytes:
    if operation.context is UNSET:
        return b""
    return decode_context(_ascii("context", operation.context), "context")


def operation_put_id(operation: Operation) -> PutId | None:
    if operation.put_id is UNSET:
        return None
    return parse_put_id(_ascii("put_id", operation.put_id))


def operation_content_type(operation: Operation) -> bytes:
    content_type = _ascii("content_type", operation.content_type)
    if len(content_type) > CONTENT_TYPE_BYTES_MAX or not is_plain(content_type):
        raise HttpProblem(
            "bad_body",
            f"content_type must consist of at most {CONTENT_TYPE_BYTES_MAX} printable "
            "ASCII characters",
        )
    return content_type


def _ascii(field_name: str, text: str) -> bytes:
    if not text.isascii():
        raise HttpProblem("bad_body", f"{field_name} may contain only ASCII characters")
    return text.encode()
