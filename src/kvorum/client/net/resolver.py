"""What a node's address stands for: one endpoint, or the several that its name resolves to.

A name is resolved for each connection, since a node may come back at another address. Its
endpoints are tried in turn, and the next one beside those before it where they are slow (RFC
8305): one that packets vanish at, as IPv6 without a route, must not keep a client from the others.
"""

import os
import socket
import sys

from kvorum.client.net.addresses import Address

FIRST_WINSOCK_CODE = 10000

Endpoint = tuple[int, tuple[object, ...]]  # address family, and what connect() takes


class Unreachable(Exception):
    """The reasons why no endpoint of an address could be connected to."""

    def __init__(self, causes: list[str], refused: bool = False) -> None:
        super().__init__("; ".join(dict.fromkeys(causes)) or "its name has no address")
        self.refused = refused  # somewhere nobody listens


def parse_numeric(address: Address) -> list[Endpoint]:
    """Return the endpoint of a numeric address; nothing for a name."""
    try:
        return _look_up(address, socket.AI_NUMERICHOST)
    except (OSError, UnicodeError):
        return []


def resolve(address: Address, turn: int) -> list[Endpoint]:
    """Return the endpoints of a name, which may take seconds; raises ``Unreachable``.

    They begin with another one at each ``turn``.
    """
    try:
        found = _look_up(address, 0)
    except OSError as error:
        cause = f"its name cannot be resolved: {error.strerror or error}"
        raise Unreachable([cause]) from error
    except UnicodeError as error:
        cause = f"{address.host!r} cannot be a host's name: {error}"
        raise Unreachable([cause]) from error
    first = turn % len(found) if found else 0
    return found[first:] + found[:first]


def _look_up(address: Address, flags: int) -> list[Endpoint]:
    host: str | bytes = address.host
    if flags & socket.AI_NUMERICHOST:
        host = address.host.encode()  # Text would have Python load all of its rules for names.
    found = socket.getaddrinfo(host, address.port, type=socket.SOCK_STREAM, flags=flags)
    return [(family, endpoint) for family, _, _, _, endpoint in found]


def text_of_code(code: int) -> str:
    """Return the operating system's message for the error code of a socket call."""
    if sys.platform == "win32":
        import ctypes

        if code >= FIRST_WINSOCK_CODE:  # os.strerror() calls all of these "Unknown error".
            return ctypes.FormatError(code).rstrip(".")
    return os.strerror(code)


def text_of(error: OSError) -> str:
    # Asyncio words its own text around the system's; the latter says it all.
    return text_of_code(error.errno) if error.errno and error.errno > 0 else str(error)
