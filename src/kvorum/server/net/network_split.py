"""Cuts between the regions of a cluster on one machine, for people who try what happens then.

A node that ``kvorum up --regions`` has started looks at a file that names the regions which are cut
off. Between these and the others nothing arrives any more, as if a cable was broken: connections
stand and are silent, and no new ones come about. What was on its way arrives after the cut, as TCP
repeats it. All that two nodes say to each other goes over connections that one of them has opened,
so each node holds up its own.
"""

import asyncio
from contextlib import suppress
from pathlib import Path
from typing import Any, Final, cast

from kvorum.model.cluster.regions import region_name
from kvorum.model.cluster.topology import Member
from kvorum.overrides import override
from kvorum.server.net.outbound import Outgoing, OutgoingPeers
from kvorum.server.node_driver import Turns

LOOK_SECONDS: Final = 0.2


class HeldTransport(asyncio.Transport):
    """Takes the place of a connection's transport in a cut, and keeps what is written."""

    def __init__(self, transport: asyncio.Transport) -> None:
        super().__init__()
        self.transport = transport
        self._kept: list[bytes] = []
        transport.pause_reading()

    @override
    def write(self, data: Any) -> None:
        self._kept.append(data)

    @override
    def get_write_buffer_size(self) -> int:
        return self.transport.get_write_buffer_size() + sum(map(len, self._kept))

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

    def go_on(self) -> None:
        """Write what was kept, and read what has come in the meantime."""
        if not self.transport.is_closing():
            self.transport.write(b"".join(self._kept))
            self.transport.resume_reading()


class Cuts:
    """The regions that are cut off now, and this node's connections to the other side."""

    def __init__(self, file: Path, turns: Turns, peers: OutgoingPeers) -> None:
        self._file = file
        self._turns = turns
        self._peers = peers
        self._regions: list[str] = []

    def look(self) -> None:
        """Hold up and let go what the file says, now and from time to time."""
        text = ""
        with suppress(FileNotFoundError):
            text = self._file.read_text()
        self._regions = text.split()
        for connection in self._peers.connections:
            outgoing = cast(Outgoing, connection)
            transport = outgoing.transport
            is_held = isinstance(transport, HeldTransport)
            if transport is None or is_held == self._is_cut_off(outgoing.connector.member):
                continue
            if isinstance(transport, HeldTransport):
                outgoing.transport = transport.transport
                transport.go_on()
            else:
                outgoing.transport = HeldTransport(transport)
        self._turns.loop.call_later(LOOK_SECONDS, self.look)

    def _is_cut_off(self, member: Member) -> bool:
        there, here = region_name(member.region), region_name(self._turns.node.ring.region)
        return (there in self._regions) != (here in self._regions)

    async def end_for(self, member: Member) -> None:
        """Return once no cut stands between this node and a member."""
        while self._is_cut_off(member):
            await asyncio.sleep(LOOK_SECONDS)
