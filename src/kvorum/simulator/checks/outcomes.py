"""An observer that checks request outcomes for every kind of table and workload."""

from typing import TYPE_CHECKING

from kvorum.simulator.checks.refused_writes import RefusedWrites
from kvorum.simulator.checks.request_counts import RequestCounts
from kvorum.simulator.observer import Witness

if TYPE_CHECKING:
    from kvorum.simulator.runtime.connections import Accepted
    from kvorum.simulator.runtime.process import Process
    from kvorum.simulator.simulation import World


class OutcomeWitness(Witness):
    """Passes events to the checkers of refused writes and of request counters."""

    def __init__(self, world: "World") -> None:
        self.refused_writes = RefusedWrites(world)
        self.request_counts = RequestCounts(world)

    def watch(self, process: "Process") -> None:
        self.refused_writes.watch(process)
        self.request_counts.watch(process)

    def on_client_frame(self, port: "Accepted", payload: bytes) -> None:
        self.request_counts.on_request(port, payload)

    def on_frames_leave(self, port: "Accepted", frames: list[bytes]) -> None:
        self.request_counts.on_responses(port, frames)
