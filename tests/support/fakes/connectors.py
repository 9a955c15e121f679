"""Fake peer connections, whose connection attempts and timers the test controls."""

from collections.abc import Callable

from kvorum.protocol.connections.peer_connector import Connector, PeerConnections
from kvorum.protocol.connections.session import SessionConnection
from kvorum.protocol.timers import Timers
from tests.support.fakes.recording import OneNode


class FakePeers(PeerConnections):
    """The peer connections of a node. Each connection attempt calls ``make``."""

    def __init__(self, one: OneNode, make: Callable[[Connector], SessionConnection]) -> None:
        super().__init__(one.node)
        self._make = make
        self.timers = Timers(self.env)
        self.dialled: list[SessionConnection] = []

    def dial(self, connector: Connector) -> SessionConnection:
        self.dialled.append(self._make(connector))
        return self.dialled[-1]

    def wait(self, duration: int) -> None:
        """Advance the clock by ``duration`` microseconds, and fire the timers that become due."""
        end = self.env.now + duration
        while 0 <= (deadline := self.timers.next_deadline()) <= end:
            self.env.now = max(deadline, self.env.now)
            self.timers.fire(self.env.now)
        self.env.now = end
