"""The hooks through which checkers observe the nodes of a simulation.

The base class ignores all events, which is what the in-process cluster of ``kvorum.testing`` needs.
``checks/history.py`` has the observer that records and checks a simulated workload.
"""

from typing import TYPE_CHECKING

from kvorum.simulator.runtime.ledger import Loss

if TYPE_CHECKING:
    from kvorum.simulator.runtime.connections import SimulatedInboundConnection
    from kvorum.simulator.runtime.machine import Machine
    from kvorum.simulator.runtime.process import Process


class SimulationObserver:
    """Receives process starts and stops, event loop iterations, and client traffic."""

    def watch(self, process: "Process") -> None:
        """Called for a new process before its node is constructed."""

    def on_turn(self, process: "Process", buffered_before: int) -> None:
        """Called after an event loop iteration, with the write buffer's size before it."""

    def on_put_received(self, port: "SimulatedInboundConnection", payload: bytes) -> None:
        """Called when a put arrives.

        To be notified of the response, the observer must add the put to ``port.puts``.
        """

    def on_answer_leaves(
        self, process: "Process", port: "SimulatedInboundConnection", frame: bytes
    ) -> None:
        """Called before each frame is sent on a connection that has entries in ``port.puts``."""

    def on_client_frame(self, port: "SimulatedInboundConnection", payload: bytes) -> None:
        """Called when a frame arrives directly from a client, not from a forwarding node."""

    def on_frames_leave(self, port: "SimulatedInboundConnection", frames: list[bytes]) -> None:
        """Called before an event loop iteration's output is sent on an inbound connection."""

    def on_start(self, machine: "Machine") -> None:
        """Called when a machine has opened its store, before its process starts."""

    def on_death(self, machine: "Machine", power: bool) -> None:
        """Called when a process ends. ``power`` is true if its machine lost power."""

    def on_loss(self, machine: "Machine", loss: Loss) -> None:
        """Called when a machine has entered a loss into the ledger."""
