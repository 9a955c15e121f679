"""How the engine, or an API on it, refuses a request."""

from typing import Final

from kvorum.errors import FAILURES

RETRY_AFTER_SECONDS: Final = 1


class HttpProblem(Exception):
    """A request that is answered with one of ``FAILURES``; the API decides how that looks."""

    def __init__(self, code: str, detail: str, allow: str = "", wait_ms: int = 0) -> None:
        super().__init__(detail)
        self.code = code
        self.detail = detail
        self.allow = allow  # the methods of the path
        self.wait_ms = wait_ms  # before it is of use to come back, where that is known


def refusal_fields(code: str, allow: str = "", wait_ms: int = 0) -> bytes:
    """Return the header lines of a refusal, but for its type."""
    fields = b"Content-Type: application/problem+json\r\n"
    if allow:
        fields += b"Allow: %b\r\n" % allow.encode()
    if code == "login_required":
        fields += b'WWW-Authenticate: Basic realm="kvorum"\r\n'
    if FAILURES[code].status in (429, 503):
        fields += b"Retry-After: %d\r\n" % max(RETRY_AFTER_SECONDS, -(-wait_ms // 1000))
    return fields
