"""Counts the work of a simulated cluster at its boundaries: network, disks, engines and loops.

The meter does not know the purpose of any work, so it cannot leave some out. It wraps only classes
of the simulator, which is never compiled, so both builds have the same counts.
"""

from collections import Counter
from collections.abc import Callable
from typing import Any, NamedTuple

from kvorum.base.overrides import override
from kvorum.model.keyspace import SPACE_LOG
from kvorum.simulator.observer import SimulationObserver
from kvorum.simulator.runtime.connections import SimulatedConnection
from kvorum.simulator.runtime.disk import Disk, SimulatedFile
from kvorum.simulator.runtime.dynamodb import SimulatedApiRuntime
from kvorum.simulator.runtime.engine import SimulatedEngine
from kvorum.simulator.runtime.process import Process
from kvorum.simulator.simulation import World
from kvorum.storage import wal_replay


class Cost(NamedTuple):
    """An amount of virtual time, and the work of all nodes."""

    ms: float = 0
    messages: float = 0
    bytes: float = 0
    syncs: float = 0
    rows_read: float = 0
    rows_written: float = 0
    raft_entries: float = 0
    timers: float = 0
    iterations: float = 0

    def plus(self, other: "Cost") -> "Cost":
        return Cost(*(ours + theirs for ours, theirs in zip(self, other, strict=True)))

    def minus(self, other: "Cost") -> "Cost":
        return self.plus(other.times(-1))

    def times(self, factor: float) -> "Cost":
        return Cost(*(factor * amount for amount in self))


class Meter(SimulationObserver):
    """The totals of one world. It changes the simulator's classes for the life of the process."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._processes: list[Process] = []
        self._counts = Counter[str]()
        world.observer = self
        self._count(SimulatedConnection, "note", "messages")
        self._count(Disk, "sync", "syncs")
        self._count(Disk, "sync_folder", "syncs")
        self._count(SimulatedEngine, "commit", "syncs")
        self._count(SimulatedEngine, "get", "rows_read")
        # A scan that finds nothing counts as one row, because it is a seek.
        self._count(SimulatedEngine, "scan", "rows_read", lambda rows: len(rows) or 1)
        self._count(SimulatedApiRuntime, "call_later", "timers")
        self._count(Process, "run_turn", "iterations")
        append = SimulatedFile.append

        def counted_append(file: SimulatedFile, data: bytes) -> None:
            append(file, data)
            if data.startswith(wal_replay.FRAME_MAGIC):
                self._count_entries(data)

        SimulatedFile.append = counted_append

    def _count(
        self, owner: type, method: str, column: str, amount: Callable[[Any], int] = lambda _: 1
    ) -> None:
        original, counts = getattr(owner, method), self._counts

        def counted(*arguments: Any, **options: Any) -> Any:
            result = original(*arguments, **options)
            counts[column] += amount(result)
            return result

        setattr(owner, method, counted)

    def _count_entries(self, frame: bytes) -> None:
        """Count the entries in one frame of a write-ahead log."""
        offset = wal_replay.FRAME_HEADER_BYTES
        while offset < len(frame):
            operation, key_bytes, value_bytes = wal_replay.entry_header.unpack_from(frame, offset)
            offset += wal_replay.ENTRY_HEADER_BYTES
            is_raft_entry = operation == wal_replay.PUT and frame.startswith(SPACE_LOG, offset)
            self._counts["raft_entries" if is_raft_entry else "rows_written"] += 1
            offset += key_bytes + value_bytes
        assert offset == len(frame), "the write-ahead log appends one whole frame at a time"

    @override
    def watch(self, process: Process) -> None:
        self._processes.append(process)

    def read(self) -> Cost:
        """Return the totals since the cluster started, including those of stopped nodes."""
        totals = Cost(
            ms=self._world.schedule.now / 1000,
            bytes=self._world.network.sent_bytes,
            timers=sum(process.node.timers.fired for process in self._processes),
        )
        return totals.plus(Cost(**self._counts))
