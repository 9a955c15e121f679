"""Runs code that needs the blocking client, such as a backup, on the simulator's clock.

While a call waits, it runs the simulation's events. It must therefore not be made from an event.
"""

from typing import Any

from kvorum.base.overrides import override
from kvorum.client.core.session import ClientSession
from kvorum.client.ops.requests import Call
from kvorum.client.runtime.interface import Runtime
from kvorum.client.runtime.turns import Signal
from kvorum.client.sync_client import Client
from kvorum.simulator.progress import Progress
from kvorum.simulator.runtime.client_io import SimulatedIoAdapter, SimulatedRuntimeBase


class ClientKilled(Exception):
    """The simulated process of a blocking client was killed while it was waiting."""


class BlockingClient(Client):
    """One simulated process with a blocking client, which is killed at the time ``killed_at``.

    If ``killed_at`` is the progress of its work, the process is killed when that work stalls.
    """

    def __init__(self, io: SimulatedIoAdapter, timeout: int, killed_at: int | Progress) -> None:
        # The constructor of ``Client`` is skipped, because it opens real connections.
        self.runtime = KillableRuntime(io, timeout, killed_at)
        self.runtime.client = self


class KillableRuntime(SimulatedRuntimeBase, Runtime):
    def __init__(self, io: SimulatedIoAdapter, timeout: int, killed_at: int | Progress) -> None:
        super().__init__(io, timeout, "blocking")
        self._end = killed_at

    @property
    def _killed_at(self) -> int:
        return self._end if isinstance(self._end, int) else self._end.stalls_at()

    @override
    def close(self) -> None:
        self._io.call_session(lambda session: session.close())

    @override
    def submit(self, batch: list[Any], call: Call) -> None:
        def submit(session: ClientSession) -> None:
            for request in batch:
                request.on_done = call.settled
                call.open += 1
                session.submit(request)

        self._io.call_session(submit)

    @override
    def wait(self, call: Call, batch: list[Any]) -> None:
        if call.open > call.enough:
            self._schedule.run_until(self._killed_at, lambda: call.open <= call.enough)
        if call.open > call.enough:
            raise ClientKilled

    @override
    def sleep(self, duration: int) -> None:
        self._schedule.run_until(min(self._schedule.now + duration, self._killed_at))
        if self._schedule.now >= self._killed_at:
            raise ClientKilled

    @override
    def wait_for(self, signal: Signal, duration: int | None) -> None:
        if signal.is_set:
            return
        end = self._killed_at if duration is None else self._schedule.now + max(0, duration)
        self._schedule.run_until(min(end, self._killed_at), lambda: signal.is_set)
        if self._schedule.now >= self._killed_at:
            raise ClientKilled
