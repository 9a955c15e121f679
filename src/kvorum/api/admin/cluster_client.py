"""The admin port's client for the whole cluster, which uses the native protocol.

The admin page and the command line show the same information because they query the cluster in the
same way. Connections are opened on first use, so a node whose admin page is not used has none.
Statuses are cached briefly, so that many open pages do not multiply the load on the cluster.
"""

import asyncio
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final, NamedTuple

from kvorum.client.async_client import AsyncClient
from kvorum.client.inspection_results import Statuses, answers_in
from kvorum.client.net.credentials import format_connection_url
from kvorum.client.ops.control_requests import make_status_request
from kvorum.errors import NotAllowed
from kvorum.model.cluster.topology import Topology

if TYPE_CHECKING:
    from kvorum.server.tls.node_identity import Security

# The timeout for a status request. It is short, so that one hanging node does not delay the
# statuses of the other nodes.
STATUS_TIMEOUT_SECONDS: Final = 1.5
TIMEOUT_SECONDS: Final = 10.0
STATUS_CACHE_SECONDS: Final = 0.5
# A client is closed when it has not been used for between one and two of these periods. Each user
# has one, and its key may have been revoked meanwhile.
IDLE_SECONDS: Final = 60.0


class _ClientKey(NamedTuple):
    timeout_seconds: float
    credentials: tuple[str, str] | None
    # How often the cluster file (the TLS certificates and keys) has been reloaded. After a reload,
    # new requests use new connections, while requests in flight finish on the old connections.
    reloads: int


@dataclass
class _OpenClient:
    client: AsyncClient
    is_used: bool = True  # Whether the client was used in the current period.


class Cluster:
    """Lazily connected clients for the cluster that this node belongs to."""

    def __init__(self, address: str, software: str, security: "Security | None" = None) -> None:
        """The clients use TLS if ``security`` is given."""
        self._address = address
        self._software = software
        self._security = security
        self._clients: dict[_ClientKey, _OpenClient] = {}
        self._closers: set[asyncio.Task[None]] = set()
        self._connecting = asyncio.Lock()
        self._status_task: asyncio.Task[tuple[Topology, Statuses]] | None = None
        self._status_requested_at = 0.0

    async def statuses(self) -> tuple[Topology, Statuses]:
        """Return the topology and the status of each node, possibly from the cache."""
        now = asyncio.get_running_loop().time()
        if self._status_task is None or (
            self._status_task.done() and now - self._status_requested_at > STATUS_CACHE_SECONDS
        ):
            self._status_requested_at = now
            self._status_task = asyncio.create_task(self._fetch_statuses())
        # Several callers share the task. Shield it, so that canceling one caller does not cancel
        # the task for the others.
        return await asyncio.shield(self._status_task)

    async def _fetch_statuses(self) -> tuple[Topology, Statuses]:
        client = await self._connected(STATUS_TIMEOUT_SECONDS)
        statuses = await client.statuses()
        plain_too = self._security is not None and self._security.plain_too
        if plain_too and any(isinstance(status, NotAllowed) for status in statuses.values()):
            # While a cluster is being converted to TLS, some nodes accept only plaintext.
            async with self._new_client(STATUS_TIMEOUT_SECONDS, "") as plain:
                statuses |= answers_in(await plain.statuses())
        return client.topology, statuses

    async def samples(self, after: int) -> Statuses:
        """Return each node's status, including its request statistics since ``after``."""
        client = await self._connected(STATUS_TIMEOUT_SECONDS)
        members = client.topology.members
        requests = [make_status_request(member.id, after) for member in members]
        answers = await client.runtime.run_many(requests, True)
        return {member.name: answer for member, answer in zip(members, answers, strict=True)}

    async def client(self, credentials: tuple[str, str] | None = None) -> AsyncClient:
        """Return a client with a user's name and key, or else with the node's own credentials.

        Raises ``KvorumError`` if no node is reachable.
        """
        return await self._connected(TIMEOUT_SECONDS, credentials)

    async def _connected(
        self, timeout_seconds: float, credentials: tuple[str, str] | None = None
    ) -> AsyncClient:
        security = self._security
        async with self._connecting:
            key = _ClientKey(timeout_seconds, credentials, security.new_files if security else 0)
            if key not in self._clients:
                secure = "" if security is None else str(security.file)
                client = await self._new_client(timeout_seconds, secure, credentials).connect()
                self._clients[key] = _OpenClient(client)
                self._closers.add(closer := asyncio.create_task(self._close_when_idle(key)))
                closer.add_done_callback(self._closers.discard)
            self._clients[key].is_used = True
            return self._clients[key].client

    def _new_client(
        self, timeout_seconds: float, secure: str, credentials: tuple[str, str] | None = None
    ) -> AsyncClient:
        address = self._address
        if credentials is not None:
            # During a rotation, send a user's key only to nodes with a certificate from the new CA.
            ca = b"" if self._security is None else self._security.ca
            address = format_connection_url(address, ca, *credentials)
        return AsyncClient(
            address, timeout_seconds=timeout_seconds, software=self._software, secure=secure
        )

    async def _close_when_idle(self, key: _ClientKey) -> None:
        entry = self._clients[key]
        while entry.is_used:
            entry.is_used = False
            await asyncio.sleep(IDLE_SECONDS)
        await self._clients.pop(key).client.close()

    async def close(self) -> None:
        tasks = [task for task in (self._status_task, *self._closers) if task is not None]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        for entry in list(self._clients.values()):
            await entry.client.close()
