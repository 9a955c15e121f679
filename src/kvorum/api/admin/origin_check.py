"""Protects the admin port against cross-site requests.

A cluster without TLS has no authentication, so a malicious web page in an operator's browser could
otherwise use the port. Browsers reveal where a request comes from, and a request is refused in
these cases:

- Its ``Host`` is neither a name of this node nor in ``http_hosts``. This prevents DNS rebinding. IP
  addresses are always accepted, because no domain can look like one. Health checks are exempt,
  because proxies send their own names or none.
- Its ``Origin`` is not the port's own origin.
- Its ``Sec-Fetch-Site`` says that another site made the request.

Response headers forbid loading resources from other origins and showing the page in a frame.
"""

import socket
from collections.abc import Iterable
from typing import Final

from kvorum.api.http.errors import HttpProblem
from kvorum.api.http.headers import Headers

# Sent with every response. The page may load only resources from this port, and no inline code.
SECURITY_HEADERS: Final = (
    b"Content-Security-Policy: default-src 'none'; script-src 'self'; style-src 'self'; "
    b"connect-src 'self'; img-src data:; base-uri 'none'; form-action 'none'; "
    b"frame-ancestors 'none'\r\n"
    b"X-Content-Type-Options: nosniff\r\n"
    b"X-Frame-Options: DENY\r\n"
    b"Referrer-Policy: no-referrer\r\n"
    b"Cross-Origin-Resource-Policy: same-origin\r\n"
    b"Cross-Origin-Opener-Policy: same-origin\r\n"
    b"Cache-Control: no-store\r\n"
)
# Values of Sec-Fetch-Site that are rejected. "same-site" is rejected because it also covers pages
# that are served from another port of the same host.
FOREIGN_SITES: Final = (b"cross-site", b"same-site")


def refuse_other_sites(method: str, path: str, headers: Headers) -> None:
    """Raise ``HttpProblem`` if a web page from another site made the request."""
    host = headers[b"host"].lower()
    origin = headers.get(b"origin", b"")
    if origin and origin.lower() not in (b"http://" + host, b"https://" + host):
        shown = origin[:100].decode("ascii", "backslashreplace")
        raise HttpProblem(
            "forbidden", f"web pages from {shown} are not allowed to use the admin port"
        )
    if headers.get(b"sec-fetch-site") in FOREIGN_SITES and not (
        method == "GET" and path == "/" and headers.get(b"sec-fetch-mode") == b"navigate"
    ):
        raise HttpProblem(
            "forbidden", "web pages from other sites are not allowed to use the admin port"
        )


def known_names(names: Iterable[str]) -> frozenset[str]:
    """Return the accepted values of ``Host``: the given names and the machine's host name."""
    machine = socket.gethostname()
    return frozenset(name.lower().rstrip(".") for name in (machine, *names) if name)
