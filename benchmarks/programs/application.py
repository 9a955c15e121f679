"""Calls the programs, and measures the CPU time of this process and of the servers.

``comparison.py`` runs this module as a process of its own, so that it imports the client of the
measured build. Its argument is a ``Plan`` as JSON, and it prints each ``Sample`` as a line of JSON.
"""

import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import count, product
from typing import Final

import msgspec

import kvorum
from benchmarks.programs import on_kvorum, on_redis

KVORUM: Final = "kvorum"
REDIS: Final = "Redis"
WARM_UP_FRACTION: Final = 4
_numbers: Final = count()


class Plan(msgspec.Struct):
    addresses: str
    redis_port: int  # 0 if Redis is not measured.
    pids: dict[str, list[int]]  # The servers of each store.
    programs: list[str]  # A program is measured if its name contains one of these, in any case.
    clients: list[int]  # Each program is measured with each of these numbers of clients.
    records: int
    rounds: int
    seconds: float


class Sample(msgspec.Struct):
    program: str
    clients: int
    round: int
    store: str
    client_us: float  # CPU time per call.
    server_us: float


def _cpu_seconds(pids: list[int]) -> float:
    """Read the CPU clocks of other processes. The times in ``/proc`` have steps of 10 ms."""
    return sum(time.clock_gettime(~pid << 3 | 2) for pid in pids)  # As clock_getcpuclockid(3).


def _measure(
    pool: ThreadPoolExecutor, calls: list[Callable[[int], object]], pids: list[int], seconds: float
) -> tuple[float, float]:
    """Repeat each call in its own thread. Return the client's and the servers' µs per call."""

    def repeat(call: Callable[[int], object]) -> int:
        made = 0
        while not made or time.monotonic() < end:
            call(next(_numbers))
            made += 1
        return made

    client, servers, end = time.process_time(), _cpu_seconds(pids), time.monotonic() + seconds
    total = sum(pool.map(repeat, calls))
    return (time.process_time() - client) * 1e6 / total, (
        _cpu_seconds(pids) - servers
    ) * 1e6 / total


def samples(plan: Plan) -> Iterator[Sample]:
    """Measure all programs. The stores alternate, and an additional first round warms them up."""
    most = max(plan.clients)
    with ExitStack() as stack:
        owner, *clients = [
            stack.enter_context(kvorum.connect(plan.addresses)) for _ in range(1 + most)
        ]
        stack.enter_context(on_kvorum.prepared(owner, plan.records))
        stores = {KVORUM: [on_kvorum.programs(client) for client in clients]}
        if plan.redis_port:
            connections = [on_redis.connect(plan.redis_port) for _ in range(most)]
            on_redis.prepare(connections[0], plan.records)
            stores[REDIS] = [on_redis.programs(connection) for connection in connections]
        pool = stack.enter_context(ThreadPoolExecutor(most))
        names = [
            name
            for name in stores[KVORUM][0]
            if any(part.lower() in name.lower() for part in plan.programs)
        ]
        for name, threads, number, store in product(
            names, plan.clients, range(1 + plan.rounds), stores
        ):
            calls = [programs[name] for programs in stores[store][:threads]]
            seconds = plan.seconds if number else plan.seconds / WARM_UP_FRACTION
            costs = _measure(pool, calls, plan.pids[store], seconds)
            if number:
                yield Sample(name, threads, number, store, *costs)


if __name__ == "__main__":
    for sample in samples(msgspec.json.decode(sys.argv[1], type=Plan)):
        print(msgspec.json.encode(sample).decode(), flush=True)
