"""An always-writable, replicated key-value store, based on Amazon's Dynamo.

``connect`` returns a blocking client for a running cluster, and ``aconnect`` an asyncio client:

    with kvorum.connect() as client:
        carts = client.table("default")
        carts["alice"] = b"book"

A failed request raises a subclass of ``KvorumError``. Indexing a table with a key that has no value
raises ``KeyError``.
"""

__version__ = "0.10.0.dev0"

from importlib import import_module
from typing import TYPE_CHECKING, Any, Final

# This import decides whether the other modules load as pure Python or as compiled extension
# modules, so it must come first.
from kvorum.base import libraries as libraries
from kvorum.base import variables
from kvorum.errors import (
    BadContext,
    BadRequest,
    BatchFailed,
    BatchInterrupted,
    ChangesLost,
    IncompleteReadWarning,
    InternalError,
    KvorumError,
    Later,
    LockLost,
    LockTimeout,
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
    TriggerFailed,
    UndecodableValue,
    UnknownTable,
)

if TYPE_CHECKING:
    from kvorum import errors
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
    from kvorum.client.arguments import DELETE, FOREVER, JSON, TEXT, Codec, Delete
    from kvorum.client.async_client import AsyncClient, AsyncTable
    from kvorum.client.async_feed import AsyncChangeFeed
    from kvorum.client.changes import Change
    from kvorum.client.feed import ChangeFeed
    from kvorum.client.follow.async_iterator import AsyncFollower
    from kvorum.client.follow.iterator import Follower
    from kvorum.client.follow.results import ConsumerDescription, LatestChange
    from kvorum.client.inspection_results import AsideCopy, LocalCopy, TableDescription
    from kvorum.client.listing import Record
    from kvorum.client.locks.async_lock import AsyncLock
    from kvorum.client.locks.lock import Lock
    from kvorum.client.results import Ack, Found, Sibling, Stored
    from kvorum.client.sync_client import Client, Table
    from kvorum.client.telemetry.spans import Spans

    # The type of ``found`` is declared here, because ``Found`` depends on ``errors.py``.
    class Conflict(errors.Conflict):
        """The condition of a write does not hold, so nothing was written."""

        found: Found[Any]  # The current state of the key.

else:
    from kvorum.errors import Conflict

# Maps each lazily imported public name to its module. Lazy imports keep a program that uses one
# client from loading the dependencies of the other, and let commands that need no client start
# faster.
_LAZY_IMPORTS: Final = {
    "AsyncTable": "kvorum.client.async_client",
    "AsyncClient": "kvorum.client.async_client",
    "Client": "kvorum.client.sync_client",
    "Table": "kvorum.client.sync_client",
    "Change": "kvorum.client.changes",
    "ChangeFeed": "kvorum.client.feed",
    "AsyncChangeFeed": "kvorum.client.async_feed",
    "Lock": "kvorum.client.locks.lock",
    "AsyncLock": "kvorum.client.locks.async_lock",
    "Follower": "kvorum.client.follow.iterator",
    "AsyncFollower": "kvorum.client.follow.async_iterator",
    **dict.fromkeys(("ConsumerDescription", "LatestChange"), "kvorum.client.follow.results"),
    "Record": "kvorum.client.listing",
    **dict.fromkeys(("Counter", "ElementTable", "Map", "Set"), "kvorum.client.api.crdt_types"),
    **dict.fromkeys(
        ("AsyncCounter", "AsyncElementTable", "AsyncMap", "AsyncSet"),
        "kvorum.client.api.crdt_types",
    ),
    **dict.fromkeys(
        ("DELETE", "FOREVER", "JSON", "TEXT", "Codec", "Delete"), "kvorum.client.arguments"
    ),
    **dict.fromkeys(("Ack", "Found", "Sibling", "Stored"), "kvorum.client.results"),
    **dict.fromkeys(
        ("AsideCopy", "LocalCopy", "TableDescription"), "kvorum.client.inspection_results"
    ),
}

# Factories that ``connect`` and ``aconnect`` call instead of each client class. Each cluster of
# ``kvorum.testing`` registers its own here.
made_by: dict[type, Any] = {}


# Hide ``__getattr__`` from type checkers, which would otherwise accept every misspelled name.
if not TYPE_CHECKING:

    def __getattr__(name):
        if name not in _LAZY_IMPORTS:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        value = globals()[name] = getattr(import_module(_LAZY_IMPORTS[name]), name)
        return value


def __dir__() -> list[str]:
    return sorted({*globals(), *_LAZY_IMPORTS})


def connect(
    addresses: str | list[str] | None = None,
    *,
    timeout_seconds: float = 10.0,
    only_given: bool = False,
    secure: str | None = None,
    zone: str | None = None,
    region: str | None = None,
    tracing: object = None,
) -> "Client":
    """Connect to a cluster, and return a blocking client that threads may share.

    ``addresses`` names one or more nodes as ``host:port``. The client discovers the other nodes.
    The default is the comma-separated list in the environment variable ``KVORUM_NODES``, or else
    127.0.0.1:7401 to 7403, where ``kvorum up`` starts its nodes.

    ``timeout_seconds`` limits the total time of one request, including retries on other nodes.

    The client normally sends each request to an owner of its key. With ``only_given``, it connects
    only to ``addresses``, and those nodes forward requests for keys that they do not own.

    To connect with TLS, pass a ``kvorum://`` connection URL as the address, or set ``secure`` to a
    file with the cluster's CA certificate. The default for ``secure`` is ``KVORUM_SECURE``.

    ``zone`` is the zone in which the application runs, by default ``KVORUM_ZONE``. Reads prefer a
    responsive owner in that zone.

    ``region`` is the region that receives the requests, by default ``KVORUM_REGION``, or else the
    region of the first address. Other regions are used only while no node of that region responds.

    With ``tracing=True``, the client creates an OpenTelemetry span for each operation. Pass a
    ``TracerProvider`` to use it instead of the global one. By default, tracing is on only if
    ``KVORUM_TRACING`` is 1.

    Raises ``NoNodeReachable`` if no node responds, ``NotAllowed`` if TLS or authentication fails,
    and ``BadRequest`` if an argument is invalid.
    """
    from kvorum.client.sync_client import Client

    client_class: type[Client] = made_by.get(Client, Client)
    spans = _spans(tracing)
    options = _options(timeout_seconds, only_given, secure, zone, region)
    client = client_class(_nodes(addresses), **options)
    if spans is not None:
        spans.instrument(client.runtime)
    return client


def aconnect(
    addresses: str | list[str] | None = None,
    *,
    timeout_seconds: float = 10.0,
    only_given: bool = False,
    secure: str | None = None,
    zone: str | None = None,
    region: str | None = None,
    tracing: object = None,
) -> "AsyncClient":
    """Return an asyncio client. The arguments are the same as for ``connect``.

    Use it as ``async with kvorum.aconnect() as client``. Alternatively, write
    ``client = await kvorum.aconnect()`` and call ``await client.close()`` when you are done.
    """
    from kvorum.client.async_client import AsyncClient

    client_class: type[AsyncClient] = made_by.get(AsyncClient, AsyncClient)
    spans = _spans(tracing)
    options = _options(timeout_seconds, only_given, secure, zone, region)
    client = client_class(_nodes(addresses), **options)
    if spans is not None:
        spans.instrument_async(client.runtime)
    return client


def _nodes(addresses: str | list[str] | None) -> str | list[str]:
    if addresses is not None:
        return addresses
    from kvorum.client.net.addresses import DEFAULT_NODES

    return variables.variable(variables.NODES_VARIABLE) or DEFAULT_NODES


def _options(
    timeout_seconds: float, only_given: bool, secure: str | None, zone: object, region: object
) -> dict[str, Any]:
    return {
        "timeout_seconds": timeout_seconds,
        "only_given": only_given,
        "software": f"kvorum {__version__}",
        "secure": variables.variable(variables.SECURE_VARIABLE) if secure is None else secure,
        "zone": _place("zone", zone, variables.ZONE_VARIABLE),
        "region": _place("region", region, variables.REGION_VARIABLE),
    }


def _place(kind: str, name: object, default_variable: str) -> str:
    if name is None:
        return variables.variable(default_variable)
    if not isinstance(name, str):
        raise BadRequest(f"{kind} must be the name of a {kind}, as a str, not {name!r}")
    return name


def _spans(tracing: object) -> "Spans | None":
    if tracing is None:
        setting = variables.variable(variables.TRACING_VARIABLE).lower()
        if setting not in ("", "0", "false", "1", "true"):
            raise BadRequest(
                f"KVORUM_TRACING={setting}: must be 1 to enable tracing, or 0 to disable it"
            )
        tracing = setting in ("1", "true")
    if tracing is False:
        return None
    try:
        from kvorum.client.telemetry.spans import Spans
    except ModuleNotFoundError as error:
        raise BadRequest(
            "tracing is switched on by the tracing argument or by KVORUM_TRACING, but "
            "OpenTelemetry is not installed: run `pip install opentelemetry-sdk`, or switch "
            "tracing off"
        ) from error
    return Spans(None if tracing is True else tracing, __version__)


__all__ = [
    "DELETE",
    "FOREVER",
    "JSON",
    "TEXT",
    "Ack",
    "AsideCopy",
    "AsyncChangeFeed",
    "AsyncClient",
    "AsyncCounter",
    "AsyncElementTable",
    "AsyncFollower",
    "AsyncLock",
    "AsyncMap",
    "AsyncSet",
    "AsyncTable",
    "BadContext",
    "BadRequest",
    "BatchFailed",
    "BatchInterrupted",
    "Change",
    "ChangeFeed",
    "ChangesLost",
    "Client",
    "Codec",
    "Conflict",
    "ConsumerDescription",
    "Counter",
    "Delete",
    "ElementTable",
    "Follower",
    "Found",
    "IncompleteReadWarning",
    "InternalError",
    "KvorumError",
    "Later",
    "LatestChange",
    "LocalCopy",
    "Lock",
    "LockLost",
    "LockTimeout",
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
    "TriggerFailed",
    "UndecodableValue",
    "UnknownTable",
    "aconnect",
    "connect",
]
