"""Runs the real DynamoDB API in a simulated process, which serves it on the native port."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from kvorum.base.overrides import override
from kvorum.dynamodb.operations.native_port import NativePort
from kvorum.dynamodb.operations.runtime import ApiRuntime
from kvorum.dynamodb.operations.tables.maintenance import Maintenance
from kvorum.protocol.connections.authorization import Access
from kvorum.simulator.plans.plan import SECOND

if TYPE_CHECKING:
    from kvorum.simulator.runtime.process import Process

THREAD_DELAY_US: Final = 2_000  # How long any work in a thread takes.


class SimulatedApiRuntime(ApiRuntime):
    """Timers and a worker thread on virtual time. Their jobs pause and die with the process."""

    def __init__(self, process: "Process") -> None:
        super().__init__(process.node)
        self._process = process

    def start(self) -> None:
        """Accept calls, and start the API's background work."""
        NativePort.add_to(self)
        api = self.node.feature(NativePort).calls.api
        Maintenance(api, lambda: self._process.stopping is not None).start()

    @override
    def access(self) -> Access | None:
        return self._process.accepted.access

    @override
    def defer(self, job: Callable[[], None]) -> None:
        self._process.defer(job)

    @override
    def call_later(self, seconds: float, job: Callable[[], None]) -> None:
        self._process.schedule.after(round(seconds * SECOND), self.defer, job)

    @override
    def in_thread(self, work: Callable[[], Any], then: Callable[[Any], None]) -> None:
        self._process.schedule.after(THREAD_DELAY_US, self.defer, lambda: then(work()))

    @override
    def stopwatch(self) -> float:
        return self.node.env.now / SECOND
