"""Parsing of the request headers that all HTTP APIs need: Accept, ETags, Content-Type and Host."""

import re
from ipaddress import ip_address
from typing import Final

from kvorum.api.http.errors import HttpProblem

# The content types that clients send by default: curl --data, fetch with text, aiohttp with bytes,
# and clients that send no type.
DEFAULT_TYPES: Final = (
    b"application/x-www-form-urlencoded",
    b"text/plain",
    b"application/octet-stream",
    b"",
)
Headers = dict[bytes, bytes]
# The suffix that some proxies append to the ETag when they compress a response. Clients send the
# suffix back in conditional requests, and these proxies do not remove it. Apache behaves this way
# unless DeflateAlterETag is configured.
ETAG_ENCODING_SUFFIX: Final = re.compile(rb'-(?:gzip|br|zstd|deflate)(?="$)')
_AUTHORITY: Final = re.compile(rb"[^/?#]*")


def etag_matches(condition: bytes, etag: bytes) -> bool:
    """Return whether ``If-None-Match`` names ``etag``, compared weakly (RFC 9110, 13.1.2)."""
    if condition.strip() == b"*":
        return True
    opaque = etag.removeprefix(b"W/")
    candidates = [candidate.strip().removeprefix(b"W/") for candidate in condition.split(b",")]
    return any(
        opaque in (candidate, ETAG_ENCODING_SUFFIX.sub(b"", candidate)) for candidate in candidates
    )


def accepts(header: bytes | None, wanted: bytes, over: bytes) -> bool:
    """Return whether an ``Accept`` header is present and prefers ``wanted`` to ``over``."""
    if header is None:
        return False
    qualities = _qualities(header)
    return _quality(qualities, wanted) > _quality(qualities, over)


def names_type(header: bytes | None, media_types: tuple[bytes, ...]) -> bool:
    """Return whether an ``Accept`` header lists one of these types itself, without ``q=0``."""
    if header is None:
        return False
    qualities = _qualities(header)
    return any(qualities.get(media_type, 0.0) > 0 for media_type in media_types)


def accepts_gzip(header: bytes | None) -> bool:
    if header is None or (b"gzip" not in header and b"*" not in header):
        return False
    qualities = _qualities(header)
    return qualities.get(b"gzip", qualities.get(b"*", 0.0)) > 0


def _quality(qualities: dict[bytes, float], media_type: bytes) -> float:
    major = media_type.partition(b"/")[0]
    for name in (media_type, major + b"/*", b"*/*"):
        if name in qualities:
            return qualities[name]
    return 0.0


def _qualities(header: bytes) -> dict[bytes, float]:
    qualities: dict[bytes, float] = {}
    for part in header.lower().split(b","):
        name, *parameters = part.split(b";")
        quality = 1.0
        for parameter in parameters:
            letter, _, number = parameter.strip().partition(b"=")
            if letter == b"q":
                try:
                    quality = min(max(float(number), 0.0), 1.0)
                except ValueError:
                    quality = 0.0
        qualities[name.strip()] = quality
    return qualities


def is_plain(text: bytes) -> bool:
    """Return whether a text is printable ASCII, which is safe in a header line."""
    return text.isascii() and text.decode("ascii").isprintable()


def may_be_json(headers: Headers) -> bool:
    """Return whether the body of a request should be parsed as JSON.

    The content types that clients send by default say nothing about the body, so they are accepted
    as JSON. They are not accepted from browsers, because a web page can send those types to any
    address without a CORS preflight check.
    """
    kind = headers.get(b"content-type", b"").partition(b";")[0].strip().lower()
    from_browser = b"origin" in headers or b"sec-fetch-site" in headers
    return kind == b"application/json" or (kind in DEFAULT_TYPES and not from_browser)


def require_json(headers: Headers) -> None:
    """Reject a body that is not declared as JSON, or that may be a cross-site form submission."""
    if not may_be_json(headers):
        content_type = headers.get(b"content-type", b"").decode("latin-1")
        text = f"Content-Type must be application/json, not {content_type[:50] or 'none'}"
        raise HttpProblem("unsupported_media_type", text)
    if headers.get(b"content-encoding", b"identity").strip().lower() != b"identity":
        raise HttpProblem(
            "unsupported_media_type", "request bodies with a Content-Encoding are not supported"
        )


def without_authority(target: bytes) -> tuple[bytes, bytes]:
    """Split a request target in absolute form into its host and the remaining target.

    Proxies send such targets, and the ``Host`` header must then be ignored (RFC 9112, 3.2.2).
    """
    scheme, separator, rest = target.partition(b"://")
    if not separator or scheme.lower() not in (b"http", b"https"):
        return b"", target
    authority = _AUTHORITY.match(rest)
    # The match cannot fail, because the pattern also matches the empty string.
    assert authority is not None
    host = authority[0]
    path = rest[len(host) :]
    return host, path if path.startswith(b"/") else b"/" + path


def is_local_host(host: bytes) -> bool:
    """Return whether a Host header is an IP address or localhost.

    Any other name is unsafe. Its owner could point it at this machine, and so let a web page in a
    local browser send requests to the node (DNS rebinding).
    """
    name = host_of(host)
    return name == "localhost" or name.endswith(".localhost") or is_address(name)


def host_of(header: bytes) -> str:
    """Return the lowercase host of a ``Host`` header, or an empty string if it is malformed."""
    text = header.decode("latin-1").strip().lower()
    if text.startswith("["):
        name, bracket, rest = text[1:].partition("]")
        if not bracket or (rest and not rest.startswith(":")) or not is_address(name):
            return ""
        port = rest[1:]
    else:
        name, _, port = text.partition(":")
    return name.rstrip(".") if not port or (port.isascii() and port.isdigit()) else ""


def is_address(name: str) -> bool:
    """Return whether a host is a numeric IP address."""
    try:
        ip_address(name)
    except ValueError:
        return False
    return True
