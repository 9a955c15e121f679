"""Who may talk to the administration port: a person's own browser, and programs, but no website.

Without logins, what protects the port from a page elsewhere that the operator's browser shows is
that browsers say whence a request comes. A request is refused if its ``Host`` is a name that this
node does not go by (a foreign domain can be made to lead here; but proxies that check the health
use names of their own, or none), if its ``Origin`` is another one than the port's own, or if the
browser says that another site made it. Addresses in figures always pass as ``Host``: no domain can
look like one.

In a secure cluster a browser asks for name and key, and the user needs the right for each request.

The answers forbid a browser to load anything from elsewhere, or to show the page in a frame.
"""

import socket
from collections.abc import Iterable
from typing import Final

from kvorum.http.errors import HttpProblem
from kvorum.http.headers import Headers
from kvorum.model.tables import DEFAULT_TABLE
from kvorum.model.users import EVERYTHING, MONITOR, Level
from kvorum.protocol.request_handlers import Need

# Header lines of every answer: a browser may load what this port serves, and nothing inline.
SEAL: Final = (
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
FOREIGN_SITES: Final = (b"cross-site", b"same-site")  # another port of this host is foreign too
HEALTH: Final = "/health"  # open to everybody: whoever restarts nodes has no login
# What shows or changes the data of a table, which the right to monitor does not cover.
KEYED: Final = (
    "/api/key",
    "/api/explain",
    "/api/keys",
    "/api/records",
    "/api/delete",
    "/api/elements",
)


def refuse_other_sites(method: str, path: str, headers: Headers) -> None:
    """Raise ``HttpProblem`` for a request that a page of another site has made."""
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
    """Return the names of this node: those that it was told, and that of the machine."""
    machine = socket.gethostname()
    return frozenset(name.lower().rstrip(".") for name in (machine, *names) if name)


def need_of(method: str, path: str, query: dict[str, str]) -> Need:
    """Return what a request needs. The whole port is for monitoring, but for data."""
    if path not in KEYED:
        return Need(Level.READ, MONITOR)
    if method != "GET":
        return Need(Level.WRITE, EVERYTHING)  # The table stands in the body.
    return Need(Level.READ, query.get("table", DEFAULT_TABLE))
