"""An observer that checks request outcomes for every kind of table and workload."""

from typing import TYPE_CHECKING

from kvorum.base.overrides import override
from kvorum.simulator.checks.requests.refused_writes import RefusedWriteChecker
from kvorum.simulator.checks.requests.request_counts import RequestCounts
from kvorum.simulator.observer import SimulationObserver

if TYPE_CHECKING:
    from kvorum.simulator.runtime.connections import SimulatedInboundConnection
    from kvorum.simulator.runtime.process import Process
    from kvorum.simulator.simulation import World


class OutcomeObserver(SimulationObserver):
    """Passes events to the checkers of refused writes and of request counters."""

    def __init__(self, world: "World") -> None:
        self.refused_writes = RefusedWriteChecker(world)
        self.request_counts = RequestCounts(world)

    @override
    def watch(self, process: "Process") -> None:
        self.refused_writes.watch(process)
        self.request_counts.watch(process)

    @override
    def on_client_frame(self, port: "SimulatedInboundConnection", payload: bytes) -> None:
        self.request_counts.on_request(port, payload)

    @override
    def on_frames_leave(self, port: "SimulatedInboundConnection", frames: list[bytes]) -> None:
        self.request_counts.on_responses(port, frames)
