"""An always-writable, replicated key-value store after Amazon's Dynamo.

``connect`` and ``aconnect`` give a client of a running cluster:

    with kvorum.connect() as client:
        carts = client.table("default")
        carts["alice"] = b"book"

What becomes of a request is told by a ``KvorumError``; that a key has no value by a ``KeyError``.
"""

__version__ = "0.2.0.dev0"

import os
from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

from kvorum import libraries as libraries  # Selects the pure or the compiled build, so it is first.
from kvorum.errors import (
    BadContext,
    BadRequest,
    Conflict,
    KvorumError,
    NoNodeReachable,
    NotAllowed,
    OutcomeUnknown,
    Overloaded,
    QuorumNotMet,
    Refused,
    SiblingsError,
    Throttled,
    TooLarge,
    TooManySiblings,
    UndecodableValue,
    UnknownTable,
)
from kvorum.text_encoding import bare

if TYPE_CHECKING:
    from kvorum.client.api.crdt_types import (
        AsyncCounter,
        AsyncElementTable,
        AsyncMap,
        AsyncSet,
        Counter,
        ElementTable,
        Map,
        Set,
    )
    from kvorum.client.arguments import JSON, TEXT, Codec
    from kvorum.client.async_client import AsyncClient, AsyncTable
    from kvorum.client.async_feed import AsyncChangeFeed
    from kvorum.client.changes import Change
    from kvorum.client.feed import ChangeFeed
    from kvorum.client.inspection_results import AsideCopy, LocalCopy, TableDescription
    from kvorum.client.listing import Record
    from kvorum.client.results import Ack, Found, Sibling, Stored
    from kvorum.client.sync_client import Client, Table

# Imported when they are first asked for: who uses one client need not wait for the other's
# libraries, and a command that uses neither waits for none.
_PLACES: Final = {
    "AsyncTable": "kvorum.client.async_client",
    "AsyncClient": "kvorum.client.async_client",
    "Client": "kvorum.client.sync_client",
    "Table": "kvorum.client.sync_client",
    "Change": "kvorum.client.changes",
    "ChangeFeed": "kvorum.client.feed",
    "AsyncChangeFeed": "kvorum.client.async_feed",
    "Record": "kvorum.client.listing",
    **dict.fromkeys(("Counter", "ElementTable", "Map", "Set"), "kvorum.client.api.crdt_types"),
    **dict.fromkeys(
        ("AsyncCounter", "AsyncElementTable", "AsyncMap", "AsyncSet"),
        "kvorum.client.api.crdt_types",
    ),
    **dict.fromkeys(("JSON", "TEXT", "Codec"), "kvorum.client.arguments"),
    **dict.fromkeys(("Ack", "Found", "Sibling", "Stored"), "kvorum.client.results"),
    **dict.fromkeys(
        ("AsideCopy", "LocalCopy", "TableDescription"), "kvorum.client.inspection_results"
    ),
}

# What ``connect`` and ``aconnect`` make in the stead of each kind of client: a test that has a
# cluster of its own (``kvorum.testing``) puts clients of it here.
made_by: dict[type, Any] = {}


if not TYPE_CHECKING:  # Type checkers would otherwise accept every misspelled name.

    def __getattr__(name):
        if name not in _PLACES:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        found = globals()[name] = getattr(import_module(_PLACES[name]), name)
        return found


def __dir__() -> list[str]:
    return sorted({*globals(), *_PLACES})


def connect(
    addresses: str | list[str] | None = None,
    *,
    timeout_seconds: float = 10.0,
    only_given: bool = False,
    secure: str | None = None,
    zone: str | None = None,
    region: str | None = None,
) -> "Client":
    """Connect to a cluster through one or several of its nodes, ``host:port`` each.

    Without an address these are the nodes that the environment variable ``KVORUM_NODES`` names,
    separated by commas; else those at 127.0.0.1:7401 to 7403, as ``kvorum up`` starts them.
    The client may be shared between threads. ``timeout_seconds`` is how long one request may
    take, other nodes and all. Requests go to an owner of their key; with ``only_given`` they go
    to the nodes of ``addresses`` alone, which then forward what is not theirs.

    A cluster with TLS is reached by a ``kvorum://`` address, or with ``secure``, a file with the
    cluster's CA; else with the one that the environment variable ``KVORUM_SECURE`` names.

    ``zone`` is where the program runs, else the one that ``KVORUM_ZONE`` names. Gets then go to an
    owner in that zone, if one answers.

    Requests go to ``region``, or to the one that ``KVORUM_REGION`` names, or else to the region of
    the first address. Other regions are used only while no node of that region responds.
    """
    from kvorum.client.sync_client import Client

    kind: type[Client] = made_by.get(Client, Client)
    return kind(
        _nodes(addresses),
        timeout_seconds=timeout_seconds,
        only_given=only_given,
        software=f"kvorum {__version__}",
        secure=_secure_file(secure),
        zone=_zone(zone),
        region=_region(region),
    )


def aconnect(
    addresses: str | list[str] | None = None,
    *,
    timeout_seconds: float = 10.0,
    only_given: bool = False,
    secure: str | None = None,
    zone: str | None = None,
    region: str | None = None,
) -> "AsyncClient":
    """Return a client for asyncio. The arguments are those of ``connect``.

    Use it as ``async with kvorum.aconnect() as client``, or as ``client = await kvorum.aconnect()``
    with a later ``await client.close()``.
    """
    from kvorum.client.async_client import AsyncClient

    kind: type[AsyncClient] = made_by.get(AsyncClient, AsyncClient)
    return kind(
        _nodes(addresses),
        timeout_seconds=timeout_seconds,
        only_given=only_given,
        software=f"kvorum {__version__}",
        secure=_secure_file(secure),
        zone=_zone(zone),
        region=_region(region),
    )


def _nodes(addresses: str | list[str] | None) -> str | list[str]:
    if addresses is not None:
        return addresses
    from kvorum.client.net.addresses import DEFAULT_NODES

    return bare(os.environ.get("KVORUM_NODES", "")) or DEFAULT_NODES


def _zone(given: str | None) -> str:
    if given is None:
        return bare(os.environ.get("KVORUM_ZONE", ""))
    if not isinstance(given, str):
        raise BadRequest(f"zone is the name that nodes give theirs, a text, not {given!r}")
    return given


def _region(given: str | None) -> str:
    if given is None:
        return bare(os.environ.get("KVORUM_REGION", ""))
    if not isinstance(given, str):
        raise BadRequest(f"region must be the name of a region, as a str, not {given!r}")
    return given


def _secure_file(file: str | None) -> str:
    return bare(os.environ.get("KVORUM_SECURE", "")) if file is None else file


__all__ = [
    "JSON",
    "TEXT",
    "Ack",
    "AsideCopy",
    "AsyncChangeFeed",
    "AsyncClient",
    "AsyncCounter",
    "AsyncElementTable",
    "AsyncMap",
    "AsyncSet",
    "AsyncTable",
    "BadContext",
    "BadRequest",
    "Change",
    "ChangeFeed",
    "Client",
    "Codec",
    "Conflict",
    "Counter",
    "ElementTable",
    "Found",
    "KvorumError",
    "LocalCopy",
    "Map",
    "NoNodeReachable",
    "NotAllowed",
    "OutcomeUnknown",
    "Overloaded",
    "QuorumNotMet",
    "Record",
    "Refused",
    "Set",
    "Sibling",
    "SiblingsError",
    "Stored",
    "Table",
    "TableDescription",
    "Throttled",
    "TooLarge",
    "TooManySiblings",
    "UndecodableValue",
    "UnknownTable",
    "aconnect",
    "connect",
]
