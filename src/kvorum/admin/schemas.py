"""What comes to the administration port in queries and JSON, and goes out in it."""

import base64
import binascii
from typing import Annotated, Any, Final, NamedTuple, TypeVar

import msgspec

from kvorum.errors import FAILURES, BadRequest, KvorumError, Throttled, code_of
from kvorum.http.errors import HttpProblem, refusal_fields
from kvorum.http.exchange import Answer
from kvorum.http.headers import Headers, may_be_json
from kvorum.http.openapi_schemas import Yes, documented
from kvorum.model.tables import LONGEST_TTL_SECONDS, TABLE_NAME
from kvorum.text_encoding import as_utf8

JSON: Final = "application/json"
HTML: Final = "text/html; charset=utf-8"
ENCODINGS: Final = ("text", "hex", "base64")
BODY_BYTES_MAX: Final = 512 << 10  # of a put: a value that may be shown, in base64

# As requests have them. The decoder takes any text, and whoever is asked says what is wrong.
Encoding = Annotated[str, documented(enum=ENCODINGS)]
Key = Annotated[str, documented(minLength=1, examples=["alice"])]
TableName = Annotated[str, documented(pattern=f"^{TABLE_NAME.pattern}$", examples=["default"])]
Lifetime = Annotated[int, documented(minimum=1, maximum=LONGEST_TTL_SECONDS)]

# Names by which this port has always told of some problems.
OLDER_NAMES: Final = {
    "misdirected": "forbidden",
    "bad_query": "bad_request",
    "bad_path": "bad_request",
}

T = TypeVar("T")
NUMBER_MAX: Final = 10**18 - 1


class Request(NamedTuple):
    """One request, as the functions that answer it are given it."""

    headers: Headers
    query: dict[str, str]  # parameters by name
    body: Any = None  # of the type that the operation takes


class Live(msgspec.Struct, forbid_unknown_fields=True):
    """The node's loop turns."""

    live: Yes


class Ready(msgspec.Struct, forbid_unknown_fields=True):
    """Whether clients may ask the node."""

    ready: bool
    reason: str  # why not


class Health(msgspec.Struct, forbid_unknown_fields=True):
    """Whether the node is live and ready."""

    live: Yes
    ready: bool
    reason: str
    node: str


class Problem(msgspec.Struct, forbid_unknown_fields=True):
    """A failed request, with a code that stays as it is."""

    status: int
    code: Annotated[str, documented(enum=list(FAILURES))]
    title: str
    detail: str


class PutWish(msgspec.Struct, forbid_unknown_fields=True):
    """The body of ``POST /api/key``: what to write, over what its writer has seen."""

    table: TableName
    key: Key
    value: Annotated[str, documented(examples=["book"])]
    context: Annotated[str, documented(minLength=1)] | msgspec.UnsetType = msgspec.UNSET  # blindly
    sort_key: str = ""
    key_encoding: Encoding = "text"
    value_encoding: Encoding = "text"
    content_type: str = ""
    ttl_seconds: Lifetime | None = None  # None: as the table has it


def answer_of(kind: str, body: bytes, status: int = 200) -> Answer:
    """Return an answer with a body of one media type."""
    return Answer(status, b"Content-Type: %b\r\n" % kind.encode(), body, compressible=True)


def json_response(document: Any, status: int = 200) -> Answer:
    return answer_of(JSON, msgspec.json.encode(document), status)


def body_of(headers: Headers, body: bytes, kind: type[T]) -> T:
    """Return what a request's body says. Raises ``BadRequest``."""
    if not may_be_json(headers):
        raise BadRequest(f"the request body must have the content type {JSON}")
    try:
        return msgspec.json.decode(as_utf8(body), type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise BadRequest(f"invalid request body: {error}") from None


def decoded(text: str, encoding: str, name: str) -> bytes:
    """Return the bytes that a text stands for, in JSON or in a query."""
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
    """Return a failed request of the cluster as HTTP refuses it."""
    wait_ms = error.wait_ms if isinstance(error, Throttled) else 0
    return HttpProblem(code_of(error), str(error), wait_ms=wait_ms)


def answer_problem(problem: HttpProblem) -> Answer:
    """Return the answer that tells of a failure."""
    status = FAILURES[problem.code].status
    code = OLDER_NAMES.get(problem.code, problem.code)
    document = Problem(status, code, code.replace("_", " "), problem.detail)
    fields = refusal_fields(problem.code, problem.allow, problem.wait_ms)
    return Answer(status, fields, msgspec.json.encode(document))
