"""The parts of a simulation that a client's connections depend on."""

from typing import Any, Protocol

from kvorum.client.net.addresses import Address
from kvorum.simulator.runtime.network import End, Network
from kvorum.simulator.runtime.scheduler import Schedule


class EventFormatter(Protocol):
    """Describes events in a readable trace. ``TraceFormatter`` implements it."""

    def sent(self, end: End, frame: bytes) -> None:
        """Describe a frame that is being sent."""

    def reported(self, machine: str, event: str, detail: dict[str, Any]) -> None:
        """Describe an event that a node has logged."""


class ClientWorld(Protocol):
    """Virtual time and the network, which are all that a client needs. ``World`` implements it."""

    schedule: Schedule
    network: Network

    @property
    def formatter(self) -> EventFormatter | None:
        """The formatter of the readable trace, or None if no such trace is kept."""

    def member_at(self, address: Address) -> int:
        """Return the id of the current or former member at an address, or 0 if there is none."""
