"""The query parameters with which a request sets its quorums, durability, waits and expiry."""

from typing import Final

from kvorum.api.http.errors import HttpProblem
from kvorum.api.http.query_string import int_parameter, parse_query
from kvorum.model.quorum import Durability
from kvorum.model.table_options import LONGEST_TTL_SECONDS, QUORUM_MAX
from kvorum.wire.client_frames import DEFAULT, NO_EXPIRY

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
