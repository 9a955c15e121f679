"""Opens TCP connections to other nodes for ``protocol/connections/peer_connector.py``."""

import asyncio
import contextlib
import socket
from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from kvorum.base.durations import HANDSHAKE_TIMEOUT
from kvorum.base.overrides import override
from kvorum.client.net.addresses import Address
from kvorum.client.net.resolver import Unreachable
from kvorum.model.cluster.topology import Member
from kvorum.protocol.connections.outbound import open_session
from kvorum.protocol.connections.peer_connector import Connector, PeerConnections
from kvorum.protocol.connections.session import SessionConnection
from kvorum.server.net.connect import connect
from kvorum.server.net.connection import FrameConnection
from kvorum.server.node_driver import NodeDriver

if TYPE_CHECKING:
    from kvorum.server.net.network_split import NetworkSplits
    from kvorum.server.tls.node_identity import Security

RECEIVE_BYTES: Final = 1 << 18
TCP_INFO: Final = getattr(socket, "TCP_INFO", None)  # Available only on Linux.
# Offset of ``tcpi_retransmits`` in TCP_INFO: the number of consecutive retransmissions.
RETRANSMITS_OFFSET: Final = 2


class OutboundConnection(FrameConnection):
    """An outbound connection to one member, for one kind of traffic (its role)."""

    __slots__ = ("connected", "connecting", "connector")

    def __init__(self, driver: NodeDriver, connector: Connector) -> None:
        super().__init__(driver, driver.node.config.peer_queue_bytes_max)
        self.connector = connector
        self.session = open_session(self, connector)
        self.connected: socket.socket | None = None
        self.connecting: asyncio.Task[None] | None = None

    @override
    def connection_lost(self, error: Exception | None) -> None:
        if error is not None and not self.closed:
            self.driver.begin()
            self._read_rest()
        super().connection_lost(error)

    def _read_rest(self) -> None:
        """After a failed write, process the responses that had already arrived.

        These responses are still valid.
        """
        assert self.transport is not None
        decrypt = self.transport.get_extra_info("decrypt")
        with contextlib.suppress(OSError), self.transport.get_extra_info("socket").dup() as rest:
            while not self.closed and (data := rest.recv(RECEIVE_BYTES)):
                self.process_input(data if decrypt is None else decrypt(data))

    @property
    @override
    def is_retransmitting(self) -> bool:
        if TCP_INFO is None or self.connected is None:
            return False
        try:
            info = self.connected.getsockopt(socket.IPPROTO_TCP, TCP_INFO, RETRANSMITS_OFFSET + 1)
        except OSError:
            return False  # The socket is closed, and the event loop will report that shortly.
        return bool(info[RETRANSMITS_OFFSET])

    @override
    def pause_writing(self) -> None:
        """Keep reading even though the output buffer is full.

        Pausing could deadlock, because the peer can stop reading our requests until we read its
        responses.
        """
        self.paused = True

    @override
    def resume_writing(self) -> None:
        self.paused = False

    @override
    def flush(self) -> None:
        super().flush()
        self.bound_unread("the peer does not read the data that is sent to it")

    @override
    def on_closed(self) -> None:
        if self.connecting is not None:
            self.connecting.cancel()
        super().on_closed()


class OutgoingPeers(PeerConnections):
    """All outbound connections of this node to other members."""

    def __init__(
        self, driver: NodeDriver, moved: dict[int, Member], security: "Security | None" = None
    ) -> None:
        """Create the connections.

        ``moved`` holds the members whose address was changed by editing the topology file.
        """
        super().__init__(driver.node)
        # Simulated network partitions, or None if they are not enabled.
        self.cuts: NetworkSplits | None = None
        self._driver = driver
        self._security = security  # None if TLS is not configured.
        # The peers to which the next connection attempt is unencrypted, because TLS failed and is
        # optional.
        self._plain: dict[Connector, None] = {}
        self._connecting: dict[asyncio.Task[None], None] = {}
        ring = driver.node.ring
        self._moved = {
            (member.id, member.address): moved[member.id]
            for member in ring.topology.members
            if member.id in moved
        }
        self.keep([member for member in ring.topology.members if member.id != driver.node.me])

    @override
    def keep(self, others: Sequence[Member]) -> None:
        super().keep([self._moved.get((member.id, member.address), member) for member in others])

    @override
    def dial(self, connector: Connector) -> SessionConnection:
        attempt = OutboundConnection(self._driver, connector)
        attempt.connecting = task = self._driver.loop.create_task(self._connect(connector, attempt))
        self._connecting[task] = None
        task.add_done_callback(self._connecting.pop)
        return attempt

    async def _connect(self, connector: Connector, attempt: OutboundConnection) -> None:
        member = connector.member
        # A compiled coroutine keeps its variables after it ends. If one held the TLS session, its
        # buffers would stay until a full garbage collection, which can be minutes away.
        make_protocol = partial(self._protocol_of, attempt, connector in self._plain)
        self._plain.pop(connector, None)
        try:
            async with asyncio.timeout(HANDSHAKE_TIMEOUT.us / 1_000_000):
                if self.cuts is not None:
                    await self.cuts.wait_until_reachable(member)
                address, pause = (
                    Address(member.host, member.port),
                    self.backoff_limit_us / 1_000_000,
                )
                attempt.connected = connected = await connect(address, pause)
                await self._driver.loop.create_connection(make_protocol, sock=connected)
        except (Unreachable, OSError, TimeoutError) as error:
            self._driver.begin()
            refused = isinstance(error, Unreachable) and error.refused
            reason = str(error) or "the connection attempt timed out"
            connector.on_failed(attempt, reason, refused)
        else:
            self._driver.begin()
            connector.on_connected(attempt)

    def _protocol_of(self, attempt: OutboundConnection, is_plain: bool) -> Any:
        """Return the event loop's protocol. It does not inherit from ``asyncio.Protocol``."""
        if self._security is None or is_plain:
            return attempt
        fall_back = partial(self._fall_back, attempt.connector)
        return self._security.open(attempt, attempt.connector.member.name, fall_back)

    def _fall_back(self, connector: Connector) -> None:
        """Reconnect immediately without TLS."""
        self._plain[connector] = None
        connector.call()

    async def stop(self) -> None:
        self.keep([])
        await asyncio.gather(*self._connecting, return_exceptions=True)
