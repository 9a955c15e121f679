"""Parses request targets into a route, a table, a key and a query string.

The path is split at slashes before it is percent-decoded, so a key may contain any byte, including
a slash written as ``%2F``. Paths are not normalized, so ``..`` is an ordinary key. Parsing is
strict: incomplete percent escapes, unknown parameters and repeated parameters are rejected.
"""

from typing import TYPE_CHECKING, Final

from kvorum.api.http.errors import HttpProblem
from kvorum.api.http.query_string import percent_decoded, printable_path

if TYPE_CHECKING:
    from kvorum.api.http.connection import HttpConnection
    from kvorum.api.http.headers import Headers
    from kvorum.api.rest.port import RestPort
    from kvorum.protocol.connections.authorization import Caller

# The routes, each named by its path.
INDEX: Final = "/"
OPENAPI: Final = "/openapi.json"
TABLES: Final = "/tables"
TABLE: Final = "/tables/{table}"
KEYS: Final = "/tables/{table}/keys"
KEY: Final = "/tables/{table}/keys/{key}"
BATCH: Final = "/tables/{table}/batch"
CHANGES: Final = "/tables/{table}/changes"
SERVER: Final = "*"  # The target of ``OPTIONS *``, which refers to the server as a whole.


class RequestHead:
    """The head of a request: its parsed target, its headers and the authenticated caller.

    ``query`` is the raw query string, which has not been parsed yet.
    """

    __slots__ = (
        "api", "caller", "connection", "headers", "key", "method", "query", "route", "sort_key",
        "table",
    )  # fmt: skip

    def __init__(
        self,
        route: str,
        table: bytes = b"",
        key: bytes = b"",
        sort_key: bytes = b"",
        query: bytes = b"",
    ) -> None:
        self.route = route
        self.table = table
        self.key = key
        self.sort_key = sort_key
        self.query = query
        # The remaining attributes do not come from the target. ``RestApi.exchange`` sets them.
        self.api: RestPort
        self.connection: HttpConnection
        self.method: bytes
        self.headers: Headers
        # The authenticated caller, or None if the request needs no authentication.
        self.caller: Caller | None = None


def parse_target(target: bytes) -> RequestHead:
    """Parse a request target. Raises ``HttpProblem`` if it matches no route."""
    if target[:1] != b"/":
        if target == b"*":
            return RequestHead(SERVER)
        raise HttpProblem("bad_path", "the request target must start with a slash")
    if b"#" in target:
        raise HttpProblem(
            "bad_path", "the request target must not contain a fragment; write # as %23"
        )
    path, _, query = target.partition(b"?")
    parts = path.split(b"/")
    if b"%" in path:
        parts = [percent_decoded(part) for part in parts]
    match parts:
        case [_, b"tables", table, b"keys", key] if table and key:
            return RequestHead(KEY, table, key, b"", query)
        case [_, b"tables", table, b"keys", key, sort_key] if table and key and sort_key:
            return RequestHead(KEY, table, key, sort_key, query)
        case [_, b"tables", table, b"keys", _] | [_, b"tables", table, b"keys", _, _] if table:
            text = (
                "the key or sort key is empty; if the record has no sort key, leave out the "
                "last slash of the path"
            )
            raise HttpProblem("bad_path", text)
        case [_, b"tables", table, b"keys" | b"batch" | b"changes" as below] if table:
            return RequestHead(f"{TABLE}/{below.decode()}", table, query=query)
        case [_, b"tables", table] if table:
            return RequestHead(TABLE, table, query=query)
        case [_, b"" | b"tables" | b"openapi.json" as name]:
            return RequestHead(f"/{name.decode()}", query=query)
    text = f"no route matches {printable_path(path)}; if a key contains a slash, write it as %2F"
    raise HttpProblem("no_route", text)
