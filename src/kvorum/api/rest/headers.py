"""Request headers of the REST API: contexts, put ids, preconditions and content types.

A context is encoded as base64url without padding. A put id consists of the time of the first
attempt in milliseconds since the Unix epoch, a dash, and 16 random bytes in hexadecimal. The time
tells a node how old a retried put is, so that the node can reject a retry whose id it may already
have forgotten.
"""

from binascii import unhexlify
from typing import Final, NamedTuple

from kvorum.api.http.errors import HttpProblem
from kvorum.api.http.headers import ETAG_ENCODING_SUFFIX, Headers, is_plain
from kvorum.base.overrides import override
from kvorum.base.text_encoding import from_base64url
from kvorum.model.records.causal_context import ABSENT, CHECKSUM_BYTES, HEAD_BYTES
from kvorum.model.records.record import CONTENT_TYPE_BYTES_MAX

# Headers that may occur at most once in a request.
SINGLE_HEADERS: Final = (
    b"x-kvorum-after",
    b"x-kvorum-context",
    b"x-kvorum-put-id",
    b"x-kvorum-trace",
)
# The precondition headers that apply to writes. If-Modified-Since and If-Range apply only to reads
# (RFC 9110, section 13.1).
CONDITIONS: Final = (b"if-match", b"if-none-match", b"if-unmodified-since")
# The length of an ETag in an atomic table. The ETag is the key's context, which has a fixed size in
# such tables, encoded as base64url and enclosed in quotes.
ETAG_CHARS: Final = 2 + -(-4 * (HEAD_BYTES + CHECKSUM_BYTES) // 3)


class PutId(NamedTuple):
    """The id with which a node recognizes a retried put, as the three fields of the wire format."""

    client: bytes
    counter: int
    # The time of the first attempt in microseconds, on the clock by which the node measures the age
    # of puts. That clock is close to the wall clock.
    first_sent: int

    @override
    def __str__(self) -> str:
        counter = self.counter.to_bytes(8, "little").hex()
        return f"{self.first_sent // 1000}-{self.client.hex()}{counter}"


def parse_put_id(text: bytes) -> PutId:
    milliseconds, dash, digits = text.partition(b"-")
    try:
        if not dash or not milliseconds.isdigit() or not 1 <= len(milliseconds) <= 15:
            raise ValueError
        if len(digits) != 32:
            raise ValueError
        raw = unhexlify(digits)
    except ValueError:
        raise HttpProblem(
            "bad_header",
            "X-Kvorum-Put-Id must have the form TIME-ID. TIME is the time of the first attempt "
            "in milliseconds since 1970, and ID is 32 hexadecimal digits that are unique to "
            "this put. Example: 1767225600000-8f14e45fceea167a5a36dedd4bea2543",
        ) from None
    return PutId(raw[:8], int.from_bytes(raw[8:], "little"), int(milliseconds) * 1000)


def decode_context(text: bytes, name: str = "X-Kvorum-Context") -> bytes:
    """Decode a context. The node checks later whether it belongs to the key."""
    try:
        context = from_base64url(text)
    except ValueError:
        raise HttpProblem(
            "bad_context",
            f"{name} is not base64url; send the value that a GET or PUT returned, unchanged",
        ) from None
    if not context:
        problem = f"{name} is empty; send the context of a GET, which a 404 has too"
        raise HttpProblem("bad_context", problem)
    return context


def refuse_replace_with_context(replace: bool, context: bytes) -> None:
    """Reject a put that has both ``replace`` and a context."""
    if replace and context:
        raise HttpProblem(
            "bad_request",
            "the parameter 'replace' cannot be combined with a context or a precondition; send "
            "only one of them. 'replace' overwrites all current values, while a context "
            "overwrites only the values that were read",
        )


def wants_trace(headers: Headers) -> bool:
    """Return whether the client asked for a trace of its request."""
    text = headers.get(b"x-kvorum-trace", b"0")
    if text not in (b"0", b"1"):
        raise HttpProblem("bad_header", "X-Kvorum-Trace must be 1 to trace the request, or 0")
    return text == b"1"


def refuse_conditions(headers: Headers, conditions: tuple[bytes, ...] = CONDITIONS) -> None:
    for name in conditions:
        if name in headers:
            raise HttpProblem(
                "conditional_write",
                f"{name.decode()} is not supported for this request. Only atomic tables support "
                "conditional writes: send 'If-None-Match: *', or If-Match with a single ETag "
                "from a GET or PUT. Other tables accept every write and keep concurrent values as "
                "siblings. In those tables, use X-Kvorum-Context to specify which values a "
                "write replaces",
            )


def condition_of(headers: Headers) -> bytes:
    """Return the context that expresses a write's precondition, or b"" if it has none.

    Only atomic tables support preconditions. The ETag of their keys is the context in quotes.
    """
    refuse_conditions(headers, (b"if-unmodified-since",))
    if_match, if_none_match = headers.get(b"if-match"), headers.get(b"if-none-match")
    if if_none_match is not None:
        if if_match is not None or if_none_match.strip() != b"*":
            refuse_conditions(headers)
        return ABSENT
    if if_match is None:
        return b""
    # A proxy that compresses responses may make the ETag weak or append a suffix to it. Such an
    # ETag still identifies the same version.
    text = if_match.strip().removeprefix(b"W/")
    if len(text) > ETAG_CHARS:
        text = ETAG_ENCODING_SUFFIX.sub(b"", text)
    if len(text) < 3 or not text.startswith(b'"') or not text.endswith(b'"') or b"," in text:
        refuse_conditions(headers)
    return decode_context(text[1:-1], "If-Match")


def stored_content_type(headers: Headers) -> bytes:
    """Return the content type to store beside the value."""
    if headers.get(b"content-encoding", b"identity").strip().lower() != b"identity":
        raise HttpProblem(
            "unsupported_media_type",
            "Content-Encoding is not supported, because it is not stored with the value; send "
            "the value unencoded",
        )
    content_type = headers.get(b"content-type", b"").strip()
    if len(content_type) > CONTENT_TYPE_BYTES_MAX:
        raise HttpProblem(
            "bad_header",
            f"Content-Type has {len(content_type)} bytes; the limit is {CONTENT_TYPE_BYTES_MAX}",
        )
    if content_type and not is_plain(content_type):
        raise HttpProblem("bad_header", "Content-Type may contain only printable ASCII characters")
    return content_type
