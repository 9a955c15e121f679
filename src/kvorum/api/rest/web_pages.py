"""Decides what web pages may do with the REST API.

Without ``http_cors_origins``, responses have no CORS headers, and the browser stops the pages of
other origins. It hides responses from them, and sends no write without a preflight, except for the
POST requests that ``http/headers.py:may_be_json`` rejects. The node itself then ignores ``Origin``,
so that a proxy can apply its own policy. With the setting, the node also refuses other origins.
"""

from typing import Final

from kvorum.api.http.cors import preflight_permissions
from kvorum.api.http.errors import HttpProblem
from kvorum.api.http.exchange import HttpResponse
from kvorum.api.http.headers import Headers

CORS_FIELDS: Final = (
    b"Access-Control-Allow-Origin: %b\r\nAccess-Control-Expose-Headers: *\r\nVary: Origin\r\n"
)
# Browsers remember a preflight this long, so an origin that is no longer allowed can still write
# for ten minutes to a node on which no origin is allowed any more.
PREFLIGHT_FIELDS: Final = b"Access-Control-Max-Age: 600\r\n"
# The values of Sec-Fetch-Dest with which a browser fetches code to run it.
CODE_DESTINATIONS: Final = (
    b"script", b"worker", b"sharedworker", b"serviceworker", b"audioworklet", b"paintworklet",
    b"xslt",
)  # fmt: skip


class WebPages:
    """The policy for the requests that browsers send on behalf of web pages."""

    def __init__(self, origins: list[str]) -> None:
        # The CORS header lines for each allowed origin. The key "*" stands for any origin.
        self._fields = {origin.encode(): CORS_FIELDS % origin.encode() for origin in origins}

    def cors_fields(self, origin: bytes) -> bytes:
        """Return the header lines that let a page read a response, or b"" if it must not."""
        return self._fields.get(origin) or self._fields.get(b"*", b"")

    def check(self, method: bytes, headers: Headers) -> HttpResponse | None:
        """Raise ``HttpProblem`` for a forbidden request. Return the response to a preflight."""
        if headers.get(b"sec-fetch-dest") in CODE_DESTINATIONS:
            raise HttpProblem("page_not_allowed", "a web page must not run stored data as a script")
        origin = headers.get(b"origin")
        if origin is None or not self._fields:
            return None
        if not self.cors_fields(origin):
            if _is_same_origin(origin, headers):
                return None
            shown = origin[:100].decode("ascii", "backslashreplace")
            raise HttpProblem("page_not_allowed", f"the origin {shown} is not in http_cors_origins")
        if method == b"OPTIONS" and b"access-control-request-method" in headers:
            return HttpResponse(204, PREFLIGHT_FIELDS + preflight_permissions(headers))
        return None


def _is_same_origin(origin: bytes, headers: Headers) -> bool:
    """Return whether a page reaches the node through a proxy on the page's own origin."""
    site = headers.get(b"sec-fetch-site")
    if site is not None:
        return site == b"same-origin"
    # Browsers send Sec-Fetch-Site only over HTTPS and to their own machine.
    return origin.partition(b"://")[2] == headers[b"host"].lower()
