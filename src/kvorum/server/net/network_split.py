"""Simulates network partitions between the regions of a local cluster, for experiments.

A node started by ``kvorum up --regions`` polls a file that lists the isolated regions. No traffic
passes between those regions and the others, as if a cable were unplugged: existing connections stay
open but silent, and new connections cannot be established. Data in transit is delivered when the
partition heals, as it would be by TCP retransmission. All traffic between two nodes uses
connections that one of them has opened, so each node only needs to block its outbound connections.
"""

import asyncio
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, cast

from kvorum.base.overrides import override
from kvorum.model.cluster.regions import region_name
from kvorum.model.cluster.topology import Member
from kvorum.server.net.outbound import OutboundConnection, OutgoingPeers
from kvorum.server.node_driver import NodeDriver

POLL_SECONDS: Final = 0.2


class HeldTransport(asyncio.Transport):
    """Replaces a connection's transport during a network partition, and buffers its output."""

    def __init__(self, transport: asyncio.Transport) -> None:
        super().__init__()
        self.transport = transport
        self._buffered: list[bytes] = []
        transport.pause_reading()

    @override
    def write(self, data: Any) -> None:
        self._buffered.append(data)

    @override
    def get_write_buffer_size(self) -> int:
        return self.transport.get_write_buffer_size() + sum(map(len, self._buffered))

    @override
    def get_extra_info(self, name: str, default: Any = None) -> Any:
        return self.transport.get_extra_info(name, default)

    @override
    def is_closing(self) -> bool:
        return self.transport.is_closing()

    @override
    def close(self) -> None:
        self.transport.abort()

    @override
    def abort(self) -> None:
        self.transport.abort()

    def release(self) -> None:
        """Send the buffered output and resume reading."""
        if not self.transport.is_closing():
            self.transport.write(b"".join(self._buffered))
            self.transport.resume_reading()


class NetworkSplits:
    """Blocks this node's connections to the other side of a simulated network partition."""

    def __init__(self, file: Path, driver: NodeDriver, peers: OutgoingPeers) -> None:
        self._file = file
        self._driver = driver
        self._peers = peers
        self._regions: list[str] = []

    def poll(self) -> None:
        """Block or unblock connections according to the file, and schedule the next poll."""
        text = ""
        with suppress(FileNotFoundError):
            text = self._file.read_text()
        self._regions = text.split()
        for connection in self._peers.connections:
            outgoing = cast(OutboundConnection, connection)
            transport = outgoing.transport
            is_held = isinstance(transport, HeldTransport)
            if transport is None or is_held == self._is_cut_off(outgoing.connector.member):
                continue
            if isinstance(transport, HeldTransport):
                outgoing.transport = transport.transport
                transport.release()
            else:
                outgoing.transport = HeldTransport(transport)
        self._driver.loop.call_later(POLL_SECONDS, self.poll)

    def _is_cut_off(self, member: Member) -> bool:
        peer_region, local_region = (
            region_name(member.region),
            region_name(self._driver.node.ring.region),
        )
        return (peer_region in self._regions) != (local_region in self._regions)

    async def wait_until_reachable(self, member: Member) -> None:
        """Wait until no network partition separates this node from ``member``."""
        while self._is_cut_off(member):
            await asyncio.sleep(POLL_SECONDS)
