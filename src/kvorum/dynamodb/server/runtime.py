"""Runs the DynamoDB API on the server's event loop."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from time import perf_counter
from typing import Any

from kvorum.base.overrides import override
from kvorum.dynamodb.operations.native_port import NativePort
from kvorum.dynamodb.operations.runtime import ApiRuntime
from kvorum.protocol.connections.authorization import Access
from kvorum.server.net.connection import Connection
from kvorum.server.node_driver import NodeDriver


class _DeferredJobs(Connection):
    """A connection without a socket, because the driver defers work only for connections."""

    def __init__(self, driver: NodeDriver) -> None:
        super().__init__(driver, 0)
        self.jobs: list[Callable[[], None]] = []

    @override
    def run_deferred(self) -> None:
        self.is_deferred = False
        jobs, self.jobs = self.jobs, []
        for job in jobs:
            job()

    @override
    def on_open(self) -> None:
        pass

    @override
    def process_input(self, data: bytes) -> None:
        pass

    @override
    def on_closed(self) -> None:
        pass


class ServerRuntime(ApiRuntime):
    """The event loop and the worker thread of a real node."""

    def __init__(self, driver: NodeDriver) -> None:
        super().__init__(driver.node)
        self._driver = driver
        self._deferred = _DeferredJobs(driver)
        # The thread starts only when it gets its first work.
        self._threads = ThreadPoolExecutor(1, thread_name_prefix="dynamodb")

    @override
    def access(self) -> Access | None:
        return self._driver.accepted.access

    @override
    def defer(self, job: Callable[[], None]) -> None:
        self._driver.begin()
        self._deferred.jobs.append(job)
        self._deferred.schedule_held_frames()

    @override
    def call_later(self, seconds: float, job: Callable[[], None]) -> None:
        self._driver.loop.call_later(seconds, self._run, job)

    @override
    def in_thread(self, work: Callable[[], Any], then: Callable[[Any], None]) -> None:
        loop = self._driver.loop
        self._threads.submit(work).add_done_callback(
            lambda future: loop.call_soon_threadsafe(self._run, then, future.result())
        )

    @override
    def stopwatch(self) -> float:
        return perf_counter()

    def _run(self, job: Callable[..., None], *arguments: Any) -> None:
        self._driver.begin()
        job(*arguments)

    def close(self) -> None:
        """Wait for the worker thread to end."""
        self._threads.shutdown()


def add_native_port(driver: NodeDriver, as_emulator: bool = False) -> None:
    """Let a node that has no connections yet serve DynamoDB operations on its native port."""
    runtime = ServerRuntime(driver)
    runtime.started_as_emulator = as_emulator
    NativePort.add_to(runtime)
