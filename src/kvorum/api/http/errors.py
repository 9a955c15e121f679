"""The exception with which the HTTP server and its APIs reject a request."""

from typing import Final

from kvorum.errors import FAILURES

RETRY_AFTER_SECONDS: Final = 1


class HttpProblem(Exception):
    """Rejects a request with a code from ``FAILURES``. Each API formats its own error response."""

    def __init__(self, code: str, detail: str, allow: str = "", wait_ms: int = 0) -> None:
        super().__init__(detail)
        self.code = code
        self.detail = detail
        self.allow = allow  # The methods that the path supports, for the Allow header.
        # How long the client should wait before it retries, or 0 if unknown.
        self.wait_ms = wait_ms


def error_headers(code: str, allow: str = "", wait_ms: int = 0) -> bytes:
    """Return the header lines of an error response with the given code."""
    fields = b"Content-Type: application/problem+json\r\n"
    if allow:
        fields += b"Allow: %b\r\n" % allow.encode()
    if code == "login_required":
        fields += b'WWW-Authenticate: Basic realm="kvorum"\r\n'
    if FAILURES[code].status in (429, 503):
        fields += b"Retry-After: %d\r\n" % max(RETRY_AFTER_SECONDS, -(-wait_ms // 1000))
    return fields
