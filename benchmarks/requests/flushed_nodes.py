"""The program that ``instructions.py`` runs under callgrind, to count what servers really do.

Three nodes with default settings have 100,000 records in real LMDB files. They run on the
simulator's clock, so valgrind does not slow down their timers or change their budgets. Their whole
event loop iterations are counted, with timers and read checks, and with the simulator's share in
place of the real event loop. The clients are not counted.

The program writes two profiles for each case: one with the requests, and one of idle nodes during
the same time.
"""

import ctypes
import gc
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from itertools import product
from pathlib import Path
from typing import Any, Final, NamedTuple

from kvorum.base.config import NodeConfig
from kvorum.model.quorum import Durability
from kvorum.simulator.plans.plan import FIRST_CLIENT, SECOND, Plan, TablePlan
from kvorum.simulator.runtime.blocking_client import BlockingClient
from kvorum.simulator.runtime.client_io import SimulatedIoAdapter
from kvorum.simulator.runtime.process import Process
from kvorum.simulator.simulation import World
from kvorum.simulator.trace import Trace
from kvorum.storage.engines.lmdb import LmdbEngine

VALUE: Final = b"v" * 200
RECORDS: Final = 100_000
LARGE_KEY_RECORDS: Final = 1000
# The records that the cases use. Each table has this many small keys, and as many under large keys.
USED_RECORDS: Final = 5000
LOW_RATE: Final = "10 a second"
LOW_RATE_REQUESTS: Final = 50
FULL_LOAD: Final = "full load"
FULL_LOAD_REQUESTS: Final = 1000
MESSAGE_US: Final = 10  # About the CPU time of the compiled build, which limits the request rate.
TIMEOUT_US: Final = 10 * SECOND
AFTERMATH_US: Final = 2 * NodeConfig().retry_window_ms * 1000 + 10 * SECOND


class Case(NamedTuple):
    """One kind of request."""

    operation: str
    table: str
    keys: str
    rate: str

    @property
    def name(self) -> str:
        return ", ".join(self)

    @property
    def requests(self) -> int:
        return LOW_RATE_REQUESTS if self.rate == LOW_RATE else FULL_LOAD_REQUESTS


CASES: Final = [
    Case(*words)
    for words in product(
        ("get", "put"), ("lww", "atomic"), ("small keys", "large keys"), (LOW_RATE, FULL_LOAD)
    )
]


def _keys(kind: str, numbers: range) -> list[tuple[str, str]]:
    if kind == "small keys":
        return [(f"key-{number}", "") for number in numbers]
    return [(f"large-{number // LARGE_KEY_RECORDS}", f"{number:06}") for number in numbers]


class Profiler:
    """Counts the instructions of the nodes' event loop iterations."""

    def __init__(self, library: str) -> None:
        self._callgrind = ctypes.PyDLL(library)
        # An iteration whose CPU time is simulated ends in a second event.
        for name in ("run_turn", "_work_is_done"):
            setattr(Process, name, self._counted(getattr(Process, name)))
        self._depth = 0

    def _counted(self, method: Callable[..., None]) -> Callable[..., None]:
        toggle = self._callgrind.toggle_collection

        def counted(*arguments: Any) -> None:
            self._depth += 1
            if self._depth == 1:
                toggle()
            method(*arguments)
            if self._depth == 1:
                toggle()
            self._depth -= 1

        return counted

    @contextmanager
    def profile(self, label: str) -> Iterator[None]:
        gc.disable()  # A collection would be charged to whichever case it interrupts.
        self._callgrind.start_instrumentation()
        yield
        self._callgrind.dump(label.encode())
        self._callgrind.stop_instrumentation()
        gc.enable()


class FlushedNodes:
    """A filled cluster and its client."""

    def __init__(self, folder: Path, records: int) -> None:
        config = NodeConfig()
        plan = Plan(
            seed=1,
            members=3,
            n=3,
            partitions=1024,
            tables=(TablePlan("default", 2, 2, Durability.ONE),),
            freeze_bytes=config.flush_bytes,
            limit_bytes=config.overlay_bytes_max,
            delay=100,
            disk_delay=500,
            message_cost=MESSAGE_US,
            steady=True,
        )
        self._world = world = World(plan, Trace(), is_judged=False)
        for machine in world.machines.values():
            (folder / machine.name).mkdir()
            machine.engine = LmdbEngine(str(folder / machine.name))
        world.start()
        addresses = [world.address_of(name) for name in "abc"]
        io = SimulatedIoAdapter(world, FIRST_CLIENT, addresses, bytes(8), TIMEOUT_US)
        io.call_session(lambda session: session.start())
        self._sleep(SECOND)
        self._client = client = BlockingClient(io, TIMEOUT_US, killed_at=86_400 * SECOND)
        for name, small in (("lww", records - 3 * USED_RECORDS), ("atomic", USED_RECORDS)):
            client.create_table(name, resolution=name)
            keys = _keys("small keys", range(max(small, USED_RECORDS)))
            keys += _keys("large keys", range(USED_RECORDS))
            client.table(name).put_many(dict.fromkeys(keys, VALUE))
        self._sleep(AFTERMATH_US)

    def _sleep(self, duration_us: int) -> None:
        self._world.schedule.run_until(self._world.schedule.now + duration_us)

    def _flush(self) -> None:
        """Flush the memtables, which also empties the read caches."""
        for process in self._world.running:
            process.store.buffer.flush_requested = True
            process.keep_disk_busy()
        self._sleep(2 * SECOND)
        assert not any(process.store.buffer.frozen for process in self._world.running)

    def _send(self, case: Case, numbers: range) -> None:
        table, keys = self._client.table(case.table), _keys(case.keys, numbers)
        for batch in [[key] for key in keys] if case.rate == LOW_RATE else [keys]:
            if case.operation == "get":
                assert all(found.value == VALUE for found in table.get_many(batch))
            else:
                table.put_many(dict.fromkeys(batch, VALUE))
            if case.rate == LOW_RATE:
                self._sleep(SECOND // 10)

    def run(self, case: Case, profiler: Profiler) -> None:
        schedule = self._world.schedule
        self._flush()
        # Earlier requests use up the budget for read checks that the idle nodes have saved.
        warm = case.requests if case.rate == LOW_RATE else USED_RECORDS - case.requests
        self._send(case, range(warm))
        began = schedule.now
        with profiler.profile(case.name):
            self._send(case, range(warm, warm + case.requests))
        duration_us = schedule.now - began
        if (case.operation, case.table) == ("put", "atomic"):
            self._sleep(AFTERMATH_US)  # Raft logs stay busy for a while after a write.
        self._sleep(SECOND)
        with profiler.profile(f"idle after {case.name}"):
            self._sleep(duration_us)
        assert not self._world.failures, self._world.failures


def main(library: str, folder: str, records: str, *names: str) -> None:
    profiler, nodes = Profiler(library), FlushedNodes(Path(folder), int(records))
    for case in CASES:
        if case.name in names:
            nodes.run(case, profiler)


if __name__ == "__main__":
    main(*sys.argv[1:])
