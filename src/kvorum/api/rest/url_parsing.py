"""Parses request targets into a route, a table, a key and query parameters.

The path is split at slashes before it is percent-decoded, so a key may contain any byte, including
a slash written as ``%2F``. Paths are not normalized, so ``..`` is an ordinary key. Parsing is
strict: incomplete percent escapes, unknown parameters and repeated parameters are rejected.
"""

from typing import TYPE_CHECKING, Final

from kvorum.api.http.errors import HttpProblem
from kvorum.api.http.query_string import int_parameter, parse_query, percent_decoded, printable_path
from kvorum.model.quorum import Durability
from kvorum.model.table_options import LONGEST_TTL_SECONDS, QUORUM_MAX
from kvorum.wire.client_frames import DEFAULT, NO_EXPIRY

if TYPE_CHECKING:
    from kvorum.api.http.connection import HttpConnection
    from kvorum.api.http.headers import Headers
    from kvorum.api.rest.api import RestApi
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

# The longest time that a get can wait for a change. Longer waits are not useful, because proxies
# close idle connections.
WAIT_SECONDS_MAX: Final = 300
# The numeric options, with their minimum and maximum values.
NUMBERS: Final = {
    "r": (1, QUORUM_MAX), "w": (1, QUORUM_MAX), "timeout_ms": (1, 86_400_000),
    "wait": (0, WAIT_SECONDS_MAX), "ttl_seconds": (1, LONGEST_TTL_SECONDS),
}  # fmt: skip
FOREVER: Final = "forever"  # The ``ttl_seconds`` of a value that never expires.
DURABILITIES: Final = {durability.name.lower(): int(durability) for durability in Durability}
_FLAGS: Final = {"true": 1, "1": 1, "false": 0, "0": 0}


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
        self.api: RestApi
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


class Options:
    """The options of a request on a key."""

    __slots__ = ("durability", "r", "replace", "sloppy", "timeout_ms", "ttl", "w", "wait")

    def __init__(self) -> None:
        self.r = 0
        self.w = 0
        self.durability = DEFAULT
        self.sloppy = DEFAULT
        self.ttl = 0  # In the form of the native protocol.
        self.timeout_ms = 0
        self.wait = 0  # How many seconds a get may wait for a change.
        # Whether a put without a context replaces all values that the coordinator finds: 1, 0, or
        # ``DEFAULT`` if the request does not say.
        self.replace = DEFAULT


READ_OPTIONS: Final = ("r", "sloppy", "timeout_ms", "wait")
PUT_OPTIONS: Final = ("replace", "w", "durability", "sloppy", "timeout_ms", "ttl_seconds")
TOUCH_OPTIONS: Final = ("w", "durability", "sloppy", "timeout_ms", "ttl_seconds")
DELETE_OPTIONS: Final = ("w", "durability", "sloppy", "timeout_ms")
# Shared by all requests without a query string, so it must not be modified.
NO_OPTIONS: Final = Options()


def parse_options(query: bytes, known: tuple[str, ...]) -> Options:
    if not query:
        return NO_OPTIONS
    parameters = parse_query(query, known)
    options = Options()
    for name in parameters:
        if name == "ttl_seconds":
            options.ttl = _ttl(parameters)
        elif name in NUMBERS:
            setattr(options, name, int_parameter(name, parameters, *NUMBERS[name], 0))
        elif name == "durability":
            options.durability = _choice(name, parameters, DURABILITIES)
        elif name == "sloppy":
            options.sloppy = flag(name, parameters, DEFAULT)
        else:
            options.replace = flag(name, parameters, DEFAULT)
    return options


def _ttl(parameters: dict[str, bytes]) -> int:
    if parameters["ttl_seconds"] == FOREVER.encode():
        return NO_EXPIRY
    return int_parameter("ttl_seconds", parameters, *NUMBERS["ttl_seconds"], 0) * 1_000_000


def flag(name: str, parameters: dict[str, bytes], otherwise: int) -> int:
    """Return a boolean query parameter as 1 or 0, or ``otherwise`` if it is absent."""
    return _choice(name, parameters, _FLAGS) if name in parameters else otherwise


def _choice(name: str, parameters: dict[str, bytes], choices: dict[str, int]) -> int:
    text = parameters[name].decode("latin-1")
    chosen = choices.get(text)
    if chosen is None:
        raise HttpProblem("bad_query", f"{name}={text[:50]}: expected one of {', '.join(choices)}")
    return chosen
