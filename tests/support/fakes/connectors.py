"""Connectors to other members, with attempts and alarms that a test decides on."""

from collections.abc import Callable

from kvorum.protocol.connections.peer_connector import Connector, PeerConnections
from kvorum.protocol.connections.session import SessionConnection
from tests.support.fakes.recording import OneNode


class FakePeers(PeerConnections):
    """The connections of ``one``, each made by a function."""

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
        """Let time pass, and what is due happen."""
        end = self.env.now + duration
        while due := [each for each in self._alarms if each[0] <= end]:
            alarm = min(due, key=lambda each: each[0])
            self._alarms.remove(alarm)
            self.env.now = max(alarm[0], self.env.now)
            alarm[1]()
        self.env.now = end
