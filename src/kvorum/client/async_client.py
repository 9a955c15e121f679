"""The asyncio client and its tables. ``runtime/event_loop.py`` runs their requests."""

from collections.abc import Generator
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self, overload

from kvorum.client import arguments
from kvorum.client.api.async_admin_methods import AsyncStoreCalls
from kvorum.client.api.async_table_methods import AsyncTableCalls
from kvorum.client.arguments import BYTES, Codec, V
from kvorum.client.results import refer_to_tables
from kvorum.client.runtime.event_loop import EventLoopRuntime
from kvorum.client.runtime.options import ClientOptions


class AsyncTable(AsyncTableCalls[V]):
    """A table of the asyncio client, as returned by ``client.table(name)``.

    It has the methods of ``Table``, as coroutines. ``await table[key]`` returns a key's value.
    Assignment, ``del`` and ``in`` cannot be awaited, so use ``set``, ``delete`` and ``get``
    instead.

    Keys and sort keys are ``bytes`` or ``str``. Any request can raise ``UnknownTable``,
    ``NotAllowed``, ``Throttled``, ``Overloaded``, ``QuorumNotMet`` or ``NoNodeReachable``, and any
    write can raise ``OutcomeUnknown``.
    """

    # Hidden from type checkers, so that they report these operations as errors.
    if not TYPE_CHECKING:

        def __setitem__(self, key, value):
            raise TypeError(
                "an assignment cannot be awaited, so `table[key] = value` does not work with "
                "the async client: write `await table.set(key, value)`"
            )

        def __delitem__(self, key):
            raise TypeError(
                "`del` cannot be awaited, so `del table[key]` does not work with the async "
                "client: write `await table.delete(key)`"
            )

        def __contains__(self, key):
            raise TypeError(
                "`in` cannot be awaited, so `key in table` does not work with the async client: "
                "write `if await table.get(key)`"
            )


class AsyncClient(AsyncStoreCalls):
    """An asyncio client of a cluster. Create one with ``kvorum.aconnect``.

    ``async with`` connects and closes it, and ``await`` only connects it. Use ``table`` to read and
    write keys. All tasks of one event loop can share a client.
    """

    runtime: EventLoopRuntime

    def __init__(
        self,
        addresses: str | list[str],
        *,
        timeout_seconds: float = 10.0,
        only_given: bool = False,
        software: str = "",
        secure: str = "",
        zone: str = "",
        region: str = "",
    ) -> None:
        """Create an unconnected client. See ``kvorum.connect`` for the arguments.

        ``software`` is the name that the client reports to nodes in the handshake.
        """
        options = ClientOptions(
            addresses, timeout_seconds, only_given, software, secure, zone, region
        )
        self.runtime = EventLoopRuntime(options)
        self.runtime.client = self

    async def connect(self) -> Self:
        """Connect to the cluster and return this client. ``async with`` and ``await`` call this.

        Raises ``NoNodeReachable`` if no node responds, ``NotAllowed`` if TLS or the credentials are
        rejected, and ``Refused`` if the client has been connected before.
        """
        await self.runtime.connect()
        return self

    async def close(self) -> None:
        """Save the positions of change feeds, and close all connections.

        Pending requests of other tasks fail: writes that were already sent raise
        ``OutcomeUnknown``. In a forked process, this does not affect the parent's connections.
        """
        await self.runtime.close()

    def __await__(self) -> Generator[Any, None, Self]:
        """Connect, unless the client is connected: ``client = await kvorum.aconnect()``."""
        return self.__aenter__().__await__()

    async def __aenter__(self) -> Self:
        if self.runtime.is_open:
            return self
        return await self.connect()

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self.close()

    @overload
    def table(self, name: str) -> AsyncTable: ...
    @overload
    def table(self, name: str, *, values: Codec[V] | type[V]) -> AsyncTable[V]: ...
    def table(self, name: str, *, values: Codec[Any] | type[Any] = BYTES) -> AsyncTable[Any]:
        """Return the table with this name. The table ``default`` always exists.

        ``values`` is the codec for the table's values: ``kvorum.TEXT``, ``kvorum.JSON`` or your own
        ``kvorum.Codec``. It can also be a dataclass, a ``msgspec.Struct``, a pydantic model, or a
        type such as ``int`` or ``list[str]``, whose instances are then stored as JSON. Without it,
        values are ``bytes``.

        This call sends no request. If the table does not exist, its first use raises
        ``UnknownTable``.
        """
        return AsyncTable(self.runtime, arguments.table_name(name), arguments.codec_of(values))


refer_to_tables(AsyncClient, AsyncTable)
