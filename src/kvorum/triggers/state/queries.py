"""Reads the state tables for monitoring, with the blocking and the asyncio client alike.

The module does no I/O: its generators yield requests, and receive the responses or errors in the
same order.
"""

from collections.abc import Generator
from typing import Any, Final, TypeVar

from kvorum.client.listing import Listing
from kvorum.client.ops.requests import Request, make_get
from kvorum.client.results import Found
from kvorum.errors import KvorumError

TIMEOUT_US: Final = 2_000_000  # Short, because a status is most needed during an outage.

T = TypeVar("T")
Steps = Generator[list[Request[Any]], list[Any], T]


def run(request: Request[Any]) -> Steps[Any]:
    request.timeout = TIMEOUT_US
    (result,) = yield [request]
    if isinstance(result, KvorumError):
        raise result
    return result


def get(table: str, key: str, sort_key: str = "") -> Steps[Found[bytes]]:
    found: Found[bytes] = yield from run(make_get(table, key, sort_key, None, None))
    return found


def list_keys(table: str, prefix: str = "") -> Steps[list[tuple[str, str]]]:
    """Return the keys and sort keys of a table. The result can be slightly out of date."""
    listing = Listing(table, prefix)
    keys: list[tuple[bytes, bytes]] = []
    while not listing.done:
        keys += listing.read_page((yield from run(listing.next_page())))
    return [(key.decode(errors="replace"), sort.decode(errors="replace")) for key, sort in keys]
