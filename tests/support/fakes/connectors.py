"""Fake peer connections, whose connection attempts and timers the test controls."""

from collections.abc import Callable

from kvorum.protocol.connections.peer_connector import Connector, PeerConnections
from kvorum.protocol.connections.session import SessionConnection
from tests.support.fakes.recording import OneNode


class FakePeers(PeerConnections):
    """The peer connections of a node. Each connection attempt calls ``make``."""

    def __init__(self, one: OneNode, make: Callable[[Connector], SessionConnection]) -> None:
        super().__init__(one.node)
        self._make = make
        self._alarms: list[tuple[int, Callable[[], None]]] = []
        self.dialled: list[SessionConnection] = []

    def dial(self, connector: Connector) -> SessionConnection:
        self.dialled.append(self._make(connector))
        return self.dialled[-1]

    def later(self, delay: int, job: Callable[[], None]) -> None:
        self._alarms.append((self.env.now + max(delay, 0), job))

    def wait(self, duration: int) -> None:
        """Advance the clock by ``duration`` microseconds, and fire the timers that become due."""
        end = self.env.now + duration
        while due := [timer for timer in self._alarms if timer[0] <= end]:
            alarm = min(due, key=lambda timer: timer[0])
            self._alarms.remove(alarm)
            self.env.now = max(alarm[0], self.env.now)
            alarm[1]()
        self.env.now = end
