"""The whole cluster, asked over the native protocol by way of this node.

The page and the command line see the same answers because they come the same way. Connections
are made when somebody asks first; a node that asks nothing of others on behalf of people keeps
none. However many pages are open, the cluster is asked for its status once in a while only.
"""

import asyncio
from typing import TYPE_CHECKING, Final

from kvorum.client.async_client import AsyncClient
from kvorum.client.inspection_results import Statuses, answers_in
from kvorum.client.ops.control_requests import ask_status
from kvorum.errors import NotAllowed
from kvorum.model.cluster.topology import Topology

if TYPE_CHECKING:
    from kvorum.server.tls.node_identity import Security

STATUS_TIMEOUT_SECONDS: Final = 1.5  # a node that is there but mute must not hide the others
TIMEOUT_SECONDS: Final = 10.0
FRESH_SECONDS: Final = 0.5


class Cluster:
    """Clients of the cluster, connected when they are first wanted."""

    def __init__(self, address: str, software: str, security: "Security | None" = None) -> None:
        """Without ``security`` there is no TLS."""
        self._address = address
        self._software = software
        self._security = security
        # By how long their answers may take, and the number of the cluster's file: with a new one
        # there are new connections, and what is under way ends on the old ones.
        self._clients: dict[tuple[float, int], AsyncClient] = {}
        self._connecting = asyncio.Lock()
        self._asking: asyncio.Task[tuple[Topology, Statuses]] | None = None
        self._asked_at = 0.0

    async def statuses(self) -> tuple[Topology, Statuses]:
        """Return the status of each node, from now or a moment ago."""
        now = asyncio.get_running_loop().time()
        if self._asking is None or (self._asking.done() and now - self._asked_at > FRESH_SECONDS):
            self._asked_at = now
            self._asking = asyncio.create_task(self._ask())
        # Whoever gives up waiting must not end it for the others.
        return await asyncio.shield(self._asking)

    async def _ask(self) -> tuple[Topology, Statuses]:
        client = await self._connected(STATUS_TIMEOUT_SECONDS)
        statuses = await client.statuses()
        plain_too = self._security is not None and self._security.plain_too
        if plain_too and any(isinstance(each, NotAllowed) for each in statuses.values()):
            # Other nodes may yet be without TLS, as while a cluster changes over.
            async with self._new_client(STATUS_TIMEOUT_SECONDS, "") as plain:
                statuses |= answers_in(await plain.statuses())
        return client.topology, statuses

    async def samples(self, after: int) -> Statuses:
        """Return the status of each node, with its samples of the intervals after this one."""
        client = await self._connected(STATUS_TIMEOUT_SECONDS)
        members = client.topology.members
        asks = [ask_status(member.id, after) for member in members]
        answers = await client._run_many(asks, True)
        return {member.name: answer for member, answer in zip(members, answers, strict=True)}

    async def client(self) -> AsyncClient:
        """Return a client for everything else. Raises ``KvorumError`` if no node can be reached."""
        return await self._connected(TIMEOUT_SECONDS)

    async def _connected(self, timeout_seconds: float) -> AsyncClient:
        security = self._security
        async with self._connecting:
            place = timeout_seconds, 0 if security is None else security.new_files
            if place not in self._clients:
                secure = "" if security is None else str(security.file)
                self._clients[place] = await self._new_client(timeout_seconds, secure).connect()
                # Files are seen 10 s apart at least, so nothing is under way on those before.
                for older in [each for each in self._clients if each[1] < place[1] - 1]:
                    await self._clients.pop(older).close()
            return self._clients[place]

    def _new_client(self, timeout_seconds: float, secure: str) -> AsyncClient:
        return AsyncClient(
            self._address, timeout_seconds=timeout_seconds, software=self._software, secure=secure
        )

    async def close(self) -> None:
        if self._asking is not None:
            self._asking.cancel()
            await asyncio.gather(self._asking, return_exceptions=True)
        for client in self._clients.values():
            await client.close()
