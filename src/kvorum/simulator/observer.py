"""What happens to the nodes of a world is told to a witness, which may judge it.

This one keeps nothing: it is that of a cluster in somebody's tests. ``checks/history.py`` has the
one that knows what the simulator's own clients were told.
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from kvorum.simulator.runtime.connections import Accepted
    from kvorum.simulator.runtime.machine import Machine
    from kvorum.simulator.runtime.process import Process


class Witness:
    """Hears of every start, turn, answer and end, while they happen."""

    def watch(self, process: "Process") -> None:
        """Called before the node of a new process is made."""

    def on_turn(self, process: "Process", overlay_before: int) -> None:
        """Called when a turn's work is done; ``overlay_before`` is the overlay's size before it."""

    def on_put_comes(self, port: "Accepted", payload: bytes) -> None:
        """Called when a client's put arrives; one noted in ``port.puts`` has its answer told."""

    def on_answer_leaves(self, process: "Process", port: "Accepted", frame: bytes) -> None:
        """Called before an answer is sent to a client that has put something."""

    def on_client_frame(self, port: "Accepted", payload: bytes) -> None:
        """Called when a frame arrives from a client, as opposed to a node that forwards."""

    def on_frames_leave(self, port: "Accepted", frames: list[bytes]) -> None:
        """Called before the output of a turn is sent on an accepted connection."""

    def on_start(self, machine: "Machine") -> None:
        """Called when a machine's store is open, before its process begins."""

    def on_death(self, machine: "Machine", power: bool) -> None:
        """Called when a process ends; ``power`` says that its machine lost power."""

    def on_destroyed(self, machine: "Machine", key: bytes = b"", since: int = -1) -> None:
        """Called when a disk has lost a key, or everything written after ``since``."""
