"""Request and response types of the admin port, and their encoding and decoding."""

import base64
import binascii
from typing import Annotated, Any, Final, NamedTuple, TypeVar

import msgspec

from kvorum.api.http.errors import HttpProblem, error_headers
from kvorum.api.http.exchange import HttpResponse
from kvorum.api.http.headers import Headers, may_be_json
from kvorum.api.openapi_schemas import Yes, documented
from kvorum.base.text_encoding import as_utf8
from kvorum.errors import FAILURES, BadRequest, KvorumError, Throttled, TooLarge, code_of
from kvorum.model.table_options import LONGEST_TTL_SECONDS
from kvorum.model.tables import DEFAULT_TABLE, TABLE_NAME

JSON: Final = "application/json"
HTML: Final = "text/html; charset=utf-8"
ENCODINGS: Final = ("text", "hex", "base64")
# The largest value that is returned. The admin port is not meant for downloads.
SHOWN_BYTES_MAX: Final = 256 << 10
# Enough for a put of the largest value that the page shows, encoded as base64.
BODY_BYTES_MAX: Final = 512 << 10

# These constraints only appear in the OpenAPI document. The handlers validate the values, because
# they give better error messages than the decoder.
Encoding = Annotated[str, documented(enum=ENCODINGS)]
Key = Annotated[str, documented(minLength=1, examples=["alice"])]
TableName = Annotated[str, documented(pattern=f"^{TABLE_NAME.pattern}$", examples=["default"])]
Lifetime = Annotated[int, documented(minimum=1, maximum=LONGEST_TTL_SECONDS)]

# The admin port keeps its original codes for these errors, because clients may depend on them.
OLDER_NAMES: Final = {
    "misdirected": "forbidden",
    "bad_query": "bad_request",
    "bad_path": "bad_request",
}

T = TypeVar("T")
NUMBER_MAX: Final = 10**18 - 1


class Request(NamedTuple):
    """A parsed request, as it is passed to a handler."""

    headers: Headers
    query: dict[str, str]  # The query parameters by name.
    body: Any = None  # The decoded body, if the operation has one.
    # The name and key with which the user has logged in, or None if the port needs no credentials.
    credentials: tuple[str, str] | None = None


class Live(msgspec.Struct, forbid_unknown_fields=True):
    """The node's event loop is running."""

    live: Yes


class Ready(msgspec.Struct, forbid_unknown_fields=True):
    """Whether the node can serve client requests."""

    ready: bool
    reason: str  # Why the node is not ready. Empty if it is.


class Health(msgspec.Struct, forbid_unknown_fields=True):
    """Whether the node is live and ready."""

    live: Yes
    ready: bool
    reason: str
    node: str


class Problem(msgspec.Struct, forbid_unknown_fields=True):
    """An error response. Its code is stable across releases."""

    status: int
    code: Annotated[str, documented(enum=list(FAILURES))]
    title: str
    detail: str


class PutWish(msgspec.Struct, forbid_unknown_fields=True):
    """The body of ``POST /api/key``: a value, and the context of the versions that it replaces."""

    table: TableName
    key: Key
    value: Annotated[str, documented(examples=["book"])]
    # If omitted, the write replaces the key's current values.
    context: Annotated[str, documented(minLength=1)] | msgspec.UnsetType = msgspec.UNSET
    sort_key: str = ""
    key_encoding: Encoding = "text"
    value_encoding: Encoding = "text"
    content_type: str = ""
    ttl_seconds: Lifetime | None = None  # None selects the table's default.
    # Instead of ``ttl_seconds``: the Unix time of the expiry in microseconds, or 0 for never.
    expiry_us: int | msgspec.UnsetType = msgspec.UNSET
    # In a last-write-wins table, fail with ``conflict`` if the key has changed since the context.
    if_unchanged: bool = False


class RequestedKey(NamedTuple):
    """The key that a request's query parameters specify."""

    table: str
    key: bytes
    sort_key: bytes
    shown: str  # The key as it appeared in the query.


def requested_key(request: Request) -> RequestedKey:
    query = request.query
    encoding = query.get("encoding", "text")
    return RequestedKey(
        query.get("table", DEFAULT_TABLE),
        decoded(query["key"], encoding, "key"),
        decoded(query.get("sort_key", ""), encoding, "sort_key"),
        query["key"],
    )


def check_shown_size(size: int) -> None:
    """Raise ``TooLarge`` if a value of this size is too large for a response."""
    if size > SHOWN_BYTES_MAX:
        raise TooLarge(
            f"a value of this key has {size} bytes, but the admin port shows at most "
            f"{SHOWN_BYTES_MAX}; read it with `kvorum get`"
        )


def answer_of(kind: str, body: bytes, status: int = 200) -> HttpResponse:
    """Return a response with the given media type and body."""
    return HttpResponse(status, b"Content-Type: %b\r\n" % kind.encode(), body, compressible=True)


def json_response(document: Any, status: int = 200) -> HttpResponse:
    return answer_of(JSON, msgspec.json.encode(document), status)


def body_of(headers: Headers, body: bytes, kind: type[T]) -> T:
    """Decode a JSON request body. Raises ``BadRequest``."""
    if not may_be_json(headers):
        raise BadRequest(f"the request body must have the content type {JSON}")
    try:
        return msgspec.json.decode(as_utf8(body), type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise BadRequest(f"invalid request body: {error}") from None


def decoded(text: str, encoding: str, name: str) -> bytes:
    """Decode a key or value that is given as text, hex or base64."""
    if encoding not in ENCODINGS:
        raise BadRequest(f"the encoding must be one of {', '.join(ENCODINGS)}, not {encoding!r}")
    try:
        if encoding == "hex":
            return bytes.fromhex(text)
        if encoding == "base64":
            return base64.b64decode(text.encode(), validate=True)
        return text.encode()
    except (ValueError, binascii.Error):
        raise BadRequest(f"{name} is not valid {encoding}") from None


def problem_of(error: KvorumError) -> HttpProblem:
    """Convert a client error to the corresponding HTTP error."""
    wait_ms = error.wait_ms if isinstance(error, Throttled) else 0
    return HttpProblem(code_of(error), str(error), wait_ms=wait_ms)


def answer_problem(problem: HttpProblem) -> HttpResponse:
    """Return the HTTP response for an error."""
    status = FAILURES[problem.code].status
    code = OLDER_NAMES.get(problem.code, problem.code)
    document = Problem(status, code, code.replace("_", " "), problem.detail)
    fields = error_headers(problem.code, problem.allow, problem.wait_ms)
    return HttpResponse(status, fields, msgspec.json.encode(document))
