"""Starts, limits and awaits the nodes of the benchmark, and measures what they use."""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from typing import Final

import psutil

import kvorum
from benchmarks.beyond_memory.memory_limit import MemoryLimit
from benchmarks.harness.clusters import ClusterFailed
from benchmarks.harness.private_memory import PeakMemory
from benchmarks.large.kvorum_steps import STALL_SECONDS
from kvorum.base.retry import ProgressTimeout
from kvorum.local.child_processes import LocalCluster, NodeProcess
from kvorum.wire.messages import StatusAnswer

POLL_SECONDS: Final = 0.2
IDLE_SHARE: Final = 0.03  # A node is idle if it uses less than this share of a core for a second.
SETTLE_SECONDS_MAX: Final = 60.0


@dataclass(slots=True)
class Figures:
    """The cost of one step on all nodes."""

    units: int  # The number of requests, records or seconds, or 1 for a single event.
    seconds: float = 0
    cpu_seconds: float = 0
    read_bytes: int = 0  # From the disk.
    private_bytes: int = 0  # The peak of any one node.
    is_complete: bool = True  # False if the step was ended early, so that only its rate counts.


def counts_for_reads(status: StatusAnswer) -> bool:
    return not status.partitions_not_ready and not status.partitions_behind


class Nodes:
    """The processes of a local cluster."""

    def __init__(self, cluster: LocalCluster) -> None:
        self._cluster = cluster
        self.limits: dict[str, MemoryLimit] = {}  # By name. They apply from a node's next start.

    def __getitem__(self, name: str) -> NodeProcess:
        return self._cluster.processes[name]

    @property
    def running(self) -> list[NodeProcess]:
        return [node for node in self._cluster.processes.values() if node.running]

    def start(self, node: NodeProcess) -> None:
        node.start()
        self.limit(node)

    def limit(self, node: NodeProcess) -> None:
        if self.limits:
            self.limits[node.name].add(node.pid)

    def stop(self, *nodes: NodeProcess) -> None:
        for node in nodes:
            node.request_stop()
        for node in nodes:
            node.wait()

    @contextmanager
    def stopped(self, *nodes: NodeProcess) -> Iterator[None]:
        """Shut nodes down cleanly, and afterwards start them until they count for reads."""
        self.stop(*nodes)
        yield
        for node in nodes:
            self.start(node)
        for node in nodes:
            self.wait_for(node, counts_for_reads)

    def restart(self, *nodes: NodeProcess) -> None:
        with self.stopped(*nodes):
            pass

    def wait_for(self, node: NodeProcess, is_done: Callable[[StatusAnswer], bool]) -> StatusAnswer:
        """Return the first status of a node that satisfies ``is_done``."""
        timeout = ProgressTimeout(STALL_SECONDS)
        with _connect_once_started(node) as client:
            while not is_done(status := client.status(node.name)):
                for other in self._cluster.processes.values():
                    if other.wanted:
                        other.check()  # The kernel kills a node that exceeds its limit.
                scanned = status.counters["records_scanned"]
                if timeout.is_over((status.records, status.partitions_behind, scanned)):
                    raise ClusterFailed(f"node {node.name} makes no progress:\n{node.log_tail()}")
                time.sleep(POLL_SECONDS)
        return status

    def settle(self) -> None:
        """Wait until all nodes are idle."""
        deadline = time.monotonic() + SETTLE_SECONDS_MAX
        while time.monotonic() < deadline:
            before = self._cpu_seconds()
            time.sleep(1)
            if all(used - before[pid] < IDLE_SHARE for pid, used in self._cpu_seconds().items()):
                return

    @contextmanager
    def measuring(self, figures: Figures, settles: bool) -> Iterator[None]:
        """With ``settles``, a complete step's CPU time and reads continue until all are idle."""
        cpu, read, began = self._cpu_seconds(), self._read_bytes(), time.monotonic()
        with PeakMemory(lambda: [node.pid for node in self.running]) as memory:
            yield
            figures.seconds = time.monotonic() - began
            if settles and figures.is_complete:
                self.settle()
        figures.cpu_seconds = sum(now - cpu.get(pid, 0) for pid, now in self._cpu_seconds().items())
        figures.read_bytes = sum(now - read.get(pid, 0) for pid, now in self._read_bytes().items())
        figures.private_bytes = memory.bytes

    def _cpu_seconds(self) -> dict[int, float]:
        return {node.pid: time.clock_gettime(~node.pid << 3 | 2) for node in self.running}

    def _read_bytes(self) -> dict[int, int]:
        pids = [node.pid for node in self.running]
        return {pid: psutil.Process(pid).io_counters().read_bytes for pid in pids}


def _connect_once_started(node: NodeProcess) -> kvorum.Client:
    """Connect to a node, which opens its port before it has opened its store."""
    deadline = time.monotonic() + STALL_SECONDS
    while time.monotonic() < deadline:
        node.check()
        if node.listens():
            with suppress(kvorum.NoNodeReachable):
                return kvorum.connect(node.address, timeout_seconds=120)
        time.sleep(POLL_SECONDS / 10)
    raise ClusterFailed(f"node {node.name} does not start:\n{node.log_tail()}")
