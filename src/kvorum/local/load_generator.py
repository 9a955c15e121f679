"""One process of the load generator of ``kvorum bench``, and its measurements.

The generator is a closed loop: each connection keeps a fixed number of requests in flight, and
sends the next request when a response arrives. A slow response therefore delays later requests
instead of adding to their measured latency (coordinated omission).

Each process has its own keys, never has two requests in flight for one key, and writes with the
latest context that it received. As a result, the load creates no siblings.
"""

import asyncio
import os
import random
import time
from bisect import bisect
from collections import Counter
from collections.abc import Callable, Iterable
from contextlib import suppress
from itertools import accumulate
from math import ceil
from multiprocessing.connection import Connection
from typing import Any, Final, NamedTuple

from kvorum.base.operating_system import accept_interrupts, new_event_loop
from kvorum.base.variables import REGION_VARIABLE, SECURE_VARIABLE, ZONE_VARIABLE, variable
from kvorum.client.async_client import AsyncClient, AsyncTable
from kvorum.errors import KvorumError
from kvorum.model.quorum import DurabilityName

REPORT_SECONDS: Final = 0.25
FILL_BATCH_KEYS: Final = 2_000  # The number of keys per batch when the table is filled.
# The timeout is long, so that a slow request is recorded with its latency and does not count as a
# failure.
REQUEST_TIMEOUT_SECONDS: Final = 60.0
ZIPF_EXPONENT: Final = 0.99


class Load(NamedTuple):
    """The parameters of a load, which are sent to each generator process."""

    addresses: str | list[str]
    table: str
    keys: int
    value_bytes: int
    read_share: float
    distribution: str
    connections: int  # The number of clients in each process.
    pipeline: int
    processes: int
    seconds: float
    # The durability of every put, or None for the table's default.
    durability: DurabilityName | None
    levels: tuple[float, ...] = (1.0,)  # The fractions of the full load to run, one after another.
    # Whether each client sends all requests to one node instead of to each key's owners.
    through_one: bool = False


class Histogram(Counter[int]):
    """Counts how often each latency, in whole microseconds, was measured."""

    @property
    def mean(self) -> float:
        return sum(latency * count for latency, count in self.items()) / max(1, self.total())

    def percentile(self, percent: float) -> int:
        """Return the latency at the given percentile, or 0 if the histogram is empty."""
        remaining = ceil(self.total() * percent / 100)
        for latency in sorted(self):
            remaining -= self[latency]
            if remaining <= 0:
                return latency
        return 0


def merge_histograms(parts: Iterable[Histogram]) -> Histogram:
    """Merge several histograms into one."""
    merged = Histogram()
    for part in parts:
        merged.update(part)
    return merged


class Report(NamedTuple):
    """The progress of one process since its previous report."""

    phase: str  # Either "load" or "run".
    operations: int
    errors: int


class Measured(NamedTuple):
    """The final measurements of one process."""

    # The latencies of gets and of puts at each load level.
    levels: list[tuple[Histogram, Histogram]]
    errors: Counter[str]
    not_found: int
    siblings: int
    seconds: float
    cpu_seconds: float

    @property
    def gets(self) -> Histogram:
        return merge_histograms(gets for gets, _ in self.levels)

    @property
    def puts(self) -> Histogram:
        return merge_histograms(puts for _, puts in self.levels)


def key_chooser(distribution: str, keys: int, rng: random.Random) -> Callable[[], int]:
    """Return a function that picks random key indexes with a uniform or Zipfian distribution."""
    if distribution == "uniform":
        return lambda: rng.randrange(keys)
    weights = list(accumulate((rank + 1) ** -ZIPF_EXPONENT for rank in range(keys)))
    total = weights[-1]
    # Shuffle the ranks so that the popular keys are spread over the ring.
    order = list(range(keys))
    rng.shuffle(order)
    return lambda: order[min(bisect(weights, rng.random() * total), keys - 1)]


class LoadGenerator:
    """One generator process, with its clients, its keys and their contexts, and its histograms."""

    def __init__(self, load: Load, number: int, pipe: Connection) -> None:
        self.load = load
        self.pipe = pipe
        self.keys = [f"key{index:012d}" for index in range(number, load.keys, load.processes)]
        self.contexts: dict[int, bytes] = {}
        self.busy: set[int] = set()
        self.rng = random.Random(number + 1)
        self.choose = key_chooser(load.distribution, len(self.keys), self.rng)
        self.gets = Histogram()
        self.puts = Histogram()
        self.errors = Counter[str]()
        self.not_found = 0
        self.siblings = 0
        self.operations = 0  # The operations and failures since the last report.
        self.failures = 0
        self.ends_at = 0.0

    async def run(self) -> Measured:
        load = self.load
        clients = [self.client(number) for number in range(load.connections)]
        reporter = asyncio.create_task(self.report_periodically("load"))
        try:
            async with AsyncClient(load.addresses, secure=variable(SECURE_VARIABLE)) as filler:
                await self.fill(filler.table(load.table))
            for client in clients:
                await client.connect()
            tables = [client.table(load.table) for client in clients]
            reporter.cancel()
            self.send_report("load")
            self.pipe.send(Report("run", 0, 0))
            # Wait for the start signal, so that all processes measure the same period.
            await asyncio.to_thread(self.pipe.recv)
            reporter = asyncio.create_task(self.report_periodically("run"))
            return await self.measure(tables)
        finally:
            reporter.cancel()
            for client in clients:
                await client.close()

    def client(self, number: int) -> AsyncClient:
        addresses = self.load.addresses
        if self.load.through_one:
            addresses = addresses[number % len(addresses)]
        return AsyncClient(
            addresses,
            timeout_seconds=REQUEST_TIMEOUT_SECONDS,
            only_given=self.load.through_one,
            secure=variable(SECURE_VARIABLE),
            zone=variable(ZONE_VARIABLE),
            region=variable(REGION_VARIABLE),
        )

    async def fill(self, table: AsyncTable) -> None:
        """Write every key once, so that gets find a value and puts have a context."""
        for start in range(0, len(self.keys), FILL_BATCH_KEYS):
            keys = self.keys[start : start + FILL_BATCH_KEYS]
            contexts = [found.context for found in await table.get_many(keys)]
            puts = (
                (key, self.value(), context) for key, context in zip(keys, contexts, strict=True)
            )
            await table.put_many(puts, durability=self.load.durability, retry=True)
            # Read the keys to get their contexts. The context that a put returns is not enough: a
            # retried put can create a second version (a sibling), which that context would not
            # replace.
            for index, found in enumerate(await table.get_many(keys), start):
                self.contexts[index] = found.context
            self.operations += len(keys)

    def value(self) -> bytes:
        return os.urandom(self.load.value_bytes)

    async def measure(self, tables: list[AsyncTable]) -> Measured:
        cpu = time.process_time()
        start = self.ends_at = time.perf_counter()
        slots = [table for _ in range(self.load.pipeline) for table in tables]
        levels = []
        for level in self.load.levels:
            self.gets, self.puts = Histogram(), Histogram()
            levels.append((self.gets, self.puts))
            self.ends_at += self.load.seconds / len(self.load.levels)
            working = slots[: max(1, round(level * len(slots)))]
            await asyncio.gather(*[self.work(table) for table in working])
        seconds = time.perf_counter() - start
        self.send_report("run")
        cpu_seconds = time.process_time() - cpu
        return Measured(levels, self.errors, self.not_found, self.siblings, seconds, cpu_seconds)

    async def work(self, table: AsyncTable) -> None:
        """Send requests one at a time until the time is up. Several such tasks run at once."""
        read_share = self.load.read_share
        while time.perf_counter() < self.ends_at:
            index = self.free_key()
            self.busy.add(index)
            start = time.perf_counter()
            try:
                if self.rng.random() < read_share:
                    await self.get(table, index)
                    histogram = self.gets
                else:
                    await self.put(table, index)
                    histogram = self.puts
            except KvorumError as error:
                self.errors[type(error).__name__] += 1
                self.failures += 1
                # Back off to avoid flooding a cluster that is rejecting requests.
                await asyncio.sleep(0.01)
            else:
                histogram[int((time.perf_counter() - start) * 1_000_000)] += 1
                self.operations += 1
            finally:
                self.busy.discard(index)

    def free_key(self) -> int:
        index = self.choose()
        while index in self.busy:
            index = (index + 1) % len(self.keys)
        return index

    async def get(self, table: AsyncTable, index: int) -> None:
        found = await table.get(self.keys[index])
        self.contexts[index] = found.context
        if not found.values:
            self.not_found += 1
        elif len(found.values) > 1:
            self.siblings += 1

    async def put(self, table: AsyncTable, index: int) -> None:
        stored = await table.put(
            self.keys[index],
            self.value(),
            context=self.contexts.get(index),
            durability=self.load.durability,
        )
        self.contexts[index] = stored.context

    async def report_periodically(self, phase: str) -> None:
        while True:
            await asyncio.sleep(REPORT_SECONDS)
            self.send_report(phase)

    def send_report(self, phase: str) -> None:
        self.pipe.send(Report(phase, self.operations, self.failures))
        self.operations = 0
        self.failures = 0


def generate(load: Load, number: int, pipe: Connection) -> None:
    """Run one process's share of the load."""
    result: Any
    # A closed pipe means that the parent process has exited or no longer needs the result.
    with suppress(EOFError, KeyboardInterrupt, ConnectionError), pipe:
        # Start handling Ctrl-C. The parent process blocked the signal while this process was
        # starting.
        accept_interrupts()
        try:
            with asyncio.Runner(loop_factory=new_event_loop) as runner:
                result = runner.run(LoadGenerator(load, number, pipe).run())
        except KvorumError as error:
            result = f"{type(error).__name__}: {error}"
        pipe.send(result)
