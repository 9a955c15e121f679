"""Resolves a node's address to the endpoints that the client can connect to.

A host name is resolved for each connection, because a node may come back at another IP address. Its
endpoints are tried in order, and a slow attempt continues while the next one starts (Happy
Eyeballs, RFC 8305). So an endpoint that drops packets, such as IPv6 without a route, does not keep
the client from reaching the others.
"""

import os
import socket
import sys

from kvorum.client.net.addresses import Address

FIRST_WINSOCK_CODE = 10000

Endpoint = tuple[int, tuple[object, ...]]  # The address family, and the argument for connect().


class Unreachable(Exception):
    """No endpoint of an address could be connected to. The message lists the reasons."""

    def __init__(self, causes: list[str], refused: bool = False) -> None:
        super().__init__("; ".join(dict.fromkeys(causes)) or "the host name has no address")
        self.refused = refused  # Whether at least one endpoint refused the connection.


def parse_numeric(address: Address) -> list[Endpoint]:
    """Return the endpoint of a numeric address, or an empty list for a host name."""
    try:
        return _look_up(address, socket.AI_NUMERICHOST)
    except (OSError, UnicodeError):
        return []


def resolve(address: Address, rotation: int) -> list[Endpoint]:
    """Resolve a host name, which can take seconds. Raises ``Unreachable`` on failure.

    The list is rotated by ``rotation``, so that successive attempts start with different endpoints.
    """
    try:
        endpoints = _look_up(address, 0)
    except OSError as error:
        cause = f"the host name cannot be resolved: {error.strerror or error}"
        raise Unreachable([cause]) from error
    except UnicodeError as error:
        cause = f"{address.host!r} is not a valid host name: {error}"
        raise Unreachable([cause]) from error
    first = rotation % len(endpoints) if endpoints else 0
    return endpoints[first:] + endpoints[:first]


def _look_up(address: Address, flags: int) -> list[Endpoint]:
    host: str | bytes = address.host
    if flags & socket.AI_NUMERICHOST:
        # Pass the host as bytes, because a str would make Python load the IDNA codec.
        host = address.host.encode()
    endpoints = socket.getaddrinfo(host, address.port, type=socket.SOCK_STREAM, flags=flags)
    return [(family, endpoint) for family, _, _, _, endpoint in endpoints]


def text_of_code(code: int) -> str:
    """Return the operating system's message for the error code of a socket call."""
    if sys.platform == "win32":
        import ctypes

        # os.strerror() returns "Unknown error" for all Windows socket error codes.
        if code >= FIRST_WINSOCK_CODE:
            return ctypes.FormatError(code).rstrip(".")
    return os.strerror(code)


def text_of(error: OSError) -> str:
    # Use the operating system's message, because asyncio's wrapper text adds nothing.
    return text_of_code(error.errno) if error.errno and error.errno > 0 else str(error)
