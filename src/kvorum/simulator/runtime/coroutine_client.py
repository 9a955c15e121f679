"""Runs a coroutine of the asyncio client on the simulator's clock, without an event loop."""

import types
from collections.abc import Coroutine, Generator
from typing import Any

from kvorum.base.overrides import override
from kvorum.client.core.session import ClientSession
from kvorum.client.runtime.async_interface import AsyncRuntime
from kvorum.client.runtime.turns import Signal
from kvorum.simulator.runtime.client_io import SimulatedIoAdapter, SimulatedRuntimeBase


@types.coroutine
def _suspend() -> Generator[None, None, None]:
    yield


class CoroutineClient(SimulatedRuntimeBase, AsyncRuntime):
    """One simulated application process, which can be killed at any ``await``."""

    def __init__(self, io: SimulatedIoAdapter, timeout: int) -> None:
        super().__init__(io, timeout, "coroutine")
        self._coroutine: Coroutine[None, None, None] | None = None

    def start(self, coroutine: Coroutine[None, None, None]) -> None:
        self._coroutine = coroutine
        self._resume()

    @property
    def is_running(self) -> bool:
        return self._coroutine is not None

    def kill(self) -> None:
        """End the coroutine. The requests that it has sent may still take effect."""
        if self._coroutine is not None:
            self._coroutine.close()
            self._coroutine = None

    def _resume(self) -> None:
        if self._coroutine is not None:
            try:
                self._coroutine.send(None)
            except StopIteration:
                self._coroutine = None

    @override
    async def close(self) -> None:
        self._io.call_session(lambda session: session.close())

    @override
    def submit(self, batch: list[Any], call: Any) -> None:
        def on_done() -> None:
            call.settled()
            if call.open <= call.enough:
                self._schedule.after(0, self._resume)

        def submit(session: ClientSession) -> None:
            for request in batch:
                request.on_done = on_done
                call.open += 1
                session.submit(request)

        self._io.call_session(submit)

    @override
    async def wait(self, call: Any, batch: list[Any]) -> None:
        while call.open > call.enough:
            await _suspend()

    @override
    async def sleep(self, duration: int) -> None:
        end = self._schedule.now + duration
        self._schedule.at(end, self._resume)
        while self._schedule.now < end:
            await _suspend()

    @override
    async def wait_for(self, signal: Signal, duration: int | None) -> None:
        schedule = self._schedule
        end = None if duration is None else schedule.now + max(0, duration)
        signal.wake = lambda: schedule.after(0, self._resume)
        if end is not None and not signal.is_set:
            schedule.at(end, self._resume)
        while not signal.is_set and (end is None or schedule.now < end):
            await _suspend()
