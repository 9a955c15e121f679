"""Run a job, and attribute its CPU time to the client and to the servers."""

import asyncio
import inspect
import itertools
import resource
import time
from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import Any, Final, NamedTuple, cast

from benchmarks.harness.cpu_time import core_share, cpu_seconds, settle

ROUNDS: Final = 3
LONG_CALL_US: Final = 400_000  # A call that costs more varies little, and gets only one round.
CALLS_MAX: Final = 1000  # In one round.
IDLE_SECONDS: Final = 0.03  # A round ends when the servers have been idle for this long.

# A function that gets the number of the call. It may return an awaitable.
Work = Callable[[int], Any]


class Cost(NamedTuple):
    """The CPU time for one unit of a job."""

    client_us: float
    servers_us: float


@dataclass
class Job:
    """Work to measure. Each call handles ``units`` of ``unit``, for example 1,000 records."""

    name: str
    work: Work
    units: float = 1
    unit: str = "call"
    setup: Callable[[], Any] | None = None  # Runs once, and is not measured.
    before: Callable[[], Any] | None = None  # Runs before each call, and is not measured.
    once: bool = False  # The job is called only once, without a warm-up.
    cost: Cost | None = None  # Kept, because several rows can share one reference.


class Pair(NamedTuple):
    """A job and its reference. With ``servers_only``, the ratio leaves out the clients."""

    job: Job
    reference: Job
    servers_only: bool = False


class Meter:
    """Measures jobs. The client is this process, together with the commands that it has run."""

    def __init__(self, budget_seconds: float, is_quick: bool) -> None:
        """With ``is_quick``, each job is called once, and the meter never waits for the servers."""
        self._budget_seconds = budget_seconds
        self._is_quick = is_quick
        self._servers: list[int] = []
        self._idle_share = 0.0
        self.loop: asyncio.AbstractEventLoop | None = None  # Set by a group whose jobs need one.

    @contextmanager
    def watching(self, pids: Sequence[int]) -> Iterator[None]:
        """Count these processes as servers during the block."""
        earlier = self._servers, self._idle_share
        self._servers = [*self._servers, *pids]
        if not self._is_quick:
            self._settle()
            self._idle_share = min(core_share(self._servers, 0.25) for _ in range(3))
        try:
            yield
        finally:
            self._servers, self._idle_share = earlier

    def cost(self, job: Job) -> Cost:
        """Return the cost of a job in the median round. Only the first call measures it."""
        if job.cost is None:
            job.cost = self._run(self._measure(job))
        return job.cost

    def _run(self, measuring: Coroutine[Any, Any, Cost]) -> Cost:
        if self.loop:
            return self.loop.run_until_complete(measuring)
        # Blocking jobs never suspend, and some of them refuse to run inside an event loop.
        try:
            measuring.send(None)
        except StopIteration as stop:
            return cast(Cost, stop.value)
        raise AssertionError("a job has suspended without an event loop")

    async def _measure(self, job: Job) -> Cost:
        if job.setup and inspect.isawaitable(result := job.setup()):
            await result
        numbers = itertools.count()
        first = await self._round(job, numbers, 1)
        if job.once or self._is_quick:
            return first
        calls_max = 1 if job.before else CALLS_MAX
        costs = [await self._round(job, numbers, calls_max)]
        if min(sum(first), sum(costs[0])) * job.units < LONG_CALL_US:
            costs += [await self._round(job, numbers, calls_max) for _ in range(ROUNDS - 1)]
        return sorted(costs, key=sum)[len(costs) // 2]

    async def _round(self, job: Job, numbers: Iterator[int], calls_max: int) -> Cost:
        """Make calls until one round's share of the budget is spent."""
        if job.before and inspect.isawaitable(result := job.before()):
            await result
        if job.before or job.once:
            self._settle()
        began, client, servers = time.monotonic(), _client_seconds(), cpu_seconds(self._servers)
        limit = client + servers + self._budget_seconds / ROUNDS
        for calls in range(1, calls_max + 1):
            if inspect.isawaitable(result := job.work(next(numbers))):
                await result
            # Reading the clocks costs CPU time too, so it is done only for every eighth call.
            is_due = calls < 8 or calls % 8 == 0
            if is_due and _client_seconds() + cpu_seconds(self._servers) > limit:
                break
        client = _client_seconds() - client
        self._settle()
        idle = self._idle_share * (time.monotonic() - began)
        servers = max(0.0, cpu_seconds(self._servers) - servers - idle)
        scale = 1e6 / calls / job.units
        return Cost(client * scale, servers * scale)

    def _settle(self) -> None:
        if not self._is_quick:
            settle(self._servers, IDLE_SECONDS)


def _client_seconds() -> float:
    commands = resource.getrusage(resource.RUSAGE_CHILDREN)
    return time.process_time() + commands.ru_utime + commands.ru_stime
