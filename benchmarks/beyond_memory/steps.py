"""The steps of the benchmark, on one cluster with one amount of data."""

import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from random import Random
from typing import Final, NamedTuple
from unittest.mock import patch

import psutil

import kvorum
from benchmarks.beyond_memory.copied_records import add_copies
from benchmarks.beyond_memory.data_sets import DATA_SETS
from benchmarks.beyond_memory.memory_limit import MemoryLimit
from benchmarks.harness.clusters import NODES, Cluster, ClusterFailed, local_topology
from benchmarks.harness.private_memory import PeakMemory
from benchmarks.large.kvorum_steps import STALL_SECONDS, disk_bytes
from benchmarks.large.plan import check_count
from benchmarks.requests.dynamodb_client import Servers
from kvorum.base.config import NodeConfig
from kvorum.base.retry import ProgressTimeout
from kvorum.client.net.addresses import Address
from kvorum.local.child_processes import LocalCluster, NodePorts, NodeProcess, free_ports
from kvorum.model.cluster.topology import DEFAULT_PARTITIONS
from kvorum.model.quorum import Durability
from kvorum.server.disk.engine_benchmark import evict_page_cache
from kvorum.wire.messages import StatusAnswer

VICTIM: Final = "c"
NEWCOMER: Final = "d"
POLL_SECONDS: Final = 0.2
# The write buffer may use this fraction of the memory. With 600 MB, that is its default size.
FLUSH_FRACTION: Final = 8
IDLE_SHARE: Final = 0.03  # A node is idle if it uses less than this share of a core for a second.
SETTLE_SECONDS_MAX: Final = 60.0
# So many records are written through the API, in order to have one to copy in every partition.
ORIGINALS_PER_PARTITION: Final = 20
STEPS: Final = (
    "small table", "get", "backup", "put", "restart", "catch-up", "refill", "join", "drop",
)  # fmt: skip


class Plan(NamedTuple):
    """The parameters of the benchmark."""

    megabytes: int = 12_000  # The approximate size of a node's files.
    memory_megabytes: int = 600  # The limit of each node, or 0 for none.
    data_set: str = "native"
    engine: str = "lmdb"
    steps: tuple[str, ...] = STEPS
    requests: int = 5000  # The number of gets, of missed writes, and of the small table's records.
    partitions: int = DEFAULT_PARTITIONS
    layout: str = "table"

    @property
    def flush_bytes(self) -> int:
        limit = self.memory_megabytes * 10**6 // FLUSH_FRACTION
        return min(NodeConfig().flush_bytes, limit) if limit else NodeConfig().flush_bytes


class Figures(NamedTuple):
    """The cost of one step on all nodes."""

    units: int  # The number of requests or records, or 1 for a restart.
    seconds: float
    cpu_seconds: float
    read_bytes: int  # From the disk.
    private_bytes: int  # The peak of any one node.


class Run:
    """Fills a cluster without a memory limit, and then runs the steps with that limit."""

    def __init__(self, stack: ExitStack, plan: Plan, megabytes: int, folder: Path) -> None:
        self._plan = plan
        self._folder = folder
        self._random = Random(1)
        self._limits = {
            name: stack.enter_context(closing(MemoryLimit(name, plan.memory_megabytes * 10**6)))
            for name in ("a", "b", VICTIM, NEWCOMER)
            if plan.memory_megabytes
        }
        self._is_limited = False
        self._topology = topology = local_topology(plan.partitions, Durability.ONE)
        used = {member.port for member in topology.members}
        api, self._newcomer_port = [port for port in free_ports(NODES + 2) if port not in used][:2]
        settings = {"FLUSH_BYTES": plan.flush_bytes, "OVERLAY_BYTES_MAX": 4 * plan.flush_bytes}
        variables = {f"KVORUM_{name}": str(value) for name, value in settings.items()}
        stack.enter_context(patch.dict(os.environ, variables))
        ports = [NodePorts(dynamodb=api), NodePorts(), NodePorts()]
        self._cluster = stack.enter_context(
            LocalCluster(topology, folder, plan.engine, ports=ports)
        )
        self._cluster.start()
        self._cluster.wait_until_ready(whole=True)
        self._client = stack.enter_context(
            kvorum.connect(self._cluster.addresses, timeout_seconds=120)
        )
        self._data = DATA_SETS[plan.data_set](self._client, Servers(Cluster([], [], (api,))))
        self.records = max(1, megabytes * 10**6 // self._data.file_bytes[plan.engine])
        self.file_bytes = 0
        self.figures: dict[str, Figures] = {}

    def load(self, on_progress: Callable[[str], None]) -> None:
        """Create the records, and restart the nodes under their limits, with a cold cache."""
        layout = self._plan.layout
        for node in self._nodes:
            self._client.convert_layout(node.name, layout)
            self._wait_for(node, lambda one: one.layout == layout and one.converted_percent < 0)
        self._data.create()
        self._client.create_table("small", resolution="lww")
        small = {f"key {number}": os.urandom(200) for number in range(self._plan.requests)}
        self._client.table("small").put_many(small)
        originals = ORIGINALS_PER_PARTITION * self._plan.partitions
        self.records = max(self.records, originals)
        self._data.write(range(originals))
        for node in self._nodes:
            self._wait_for(node, lambda status: status.records >= originals + len(small))
        self._settle()
        with self._stopped():  # A start flushes the write-ahead log, and then deletes its files.
            segments = list(self._folder.glob("*/store/log-*.kvl"))
        self._wait_for(self._nodes[0], lambda _: not any(file.exists() for file in segments))
        with self._stopped():
            directories = [node.data for node in self._cluster.processes.values()]
            copies = range(originals, self.records)
            add_copies(self._topology, directories, self._data, copies, on_progress)
        for node in self._nodes:
            self._wait_for(node, self._has_all_records)
        with self._stopped():
            for node in self._cluster.processes.values():
                evict_page_cache(node.data)
            self._is_limited = bool(self._limits)
        self._settle()
        self.file_bytes = max(disk_bytes(node.data) for node in self._nodes)

    def run(self, step: str) -> None:
        getattr(self, "_" + step.replace(" ", "_").replace("-", "_"))()

    # The steps.

    def _small_table(self) -> None:
        with self._measuring("small table", self._plan.requests):
            found = sum(1 for _ in self._client.table("small").items())
        check_count("the small table", found, self._plan.requests)

    def _get(self) -> None:
        self._data.read(self._sample(self._plan.requests))  # Fill the page cache.
        numbers = self._sample(self._plan.requests)
        with self._measuring("get", len(numbers)):
            self._data.read(numbers)

    def _put(self) -> None:
        """Replace enough records for a flush, which is much of the cost of a put."""
        numbers = self._sample(self._plan.flush_bytes // self._data.buffered_bytes * 5 // 4)
        with self._measuring("put", len(numbers)):
            self._data.write(numbers)

    def _restart(self) -> None:
        node = self._cluster.processes[VICTIM]
        node.kill()
        with self._measuring("restart", 1, settles=False):
            self._start(node)
            self._wait_for(node, _counts_for_reads)

    def _catch_up(self) -> None:
        node = self._cluster.processes[VICTIM]
        node.kill()
        self._data.write(range(self.records, self.records + self._plan.requests))
        self.records += self._plan.requests
        self._settle()
        with self._measuring("catch-up", self._plan.requests, settles=False):
            self._start(node)
            self._wait_for(node, self._has_all_records)

    def _backup(self) -> None:
        folder = self._folder / "backup"
        command = [sys.executable, "-m", "kvorum", "backup", str(folder), "--json"]
        with self._measuring("backup", self.records):
            addresses = ",".join(self._cluster.addresses)
            subprocess.run([*command, "--nodes", addresses], check=True, stdout=subprocess.DEVNULL)
        shutil.rmtree(folder)

    def _refill(self) -> None:
        node = self._cluster.processes[VICTIM]
        node.kill()
        shutil.rmtree(node.data)
        with self._measuring("refill", self.records):
            self._start(node)
            self._wait_for(node, self._has_all_records)

    def _join(self) -> None:
        total = self.records + self._plan.requests
        share = self._plan.partitions * NODES // (NODES + 1)
        with self._measuring("join", self.records * NODES // (NODES + 1)):
            node = self._cluster.add_node(NEWCOMER, Address("127.0.0.1", self._newcomer_port))
            self._limit(node)
            self._wait_for(node, lambda status: status.partitions_owned >= share)
            for old in self._nodes:  # The former owners remove what they have handed over.
                self._wait_for(old, lambda status: status.records < total * 0.9)

    def _drop(self) -> None:
        with self._measuring("drop", self.records):
            self._data.drop()
            for node in self._nodes:
                self._wait_for(node, lambda status: status.records <= self._plan.requests + 100)

    # Nodes and measurements.

    @property
    def _nodes(self) -> list[NodeProcess]:
        return [node for node in self._cluster.processes.values() if node.running]

    def _sample(self, count: int) -> list[int]:
        return self._random.sample(range(self.records), min(count, self.records))

    def _has_all_records(self, status: StatusAnswer) -> bool:
        return _counts_for_reads(status) and status.records >= self.records + self._plan.requests

    @contextmanager
    def _stopped(self) -> Iterator[None]:
        for node in self._nodes:
            node.request_stop()
        for node in self._cluster.processes.values():
            node.wait()
        yield
        for node in self._cluster.processes.values():
            self._start(node)
        for node in self._nodes:
            self._wait_for(node, _counts_for_reads)

    def _start(self, node: NodeProcess) -> None:
        node.start()
        self._limit(node)

    def _limit(self, node: NodeProcess) -> None:
        if self._is_limited:
            self._limits[node.name].add(node.pid)

    def _wait_for(self, node: NodeProcess, is_done: Callable[[StatusAnswer], bool]) -> None:
        timeout = ProgressTimeout(STALL_SECONDS)
        with _connect_once_started(node) as client:
            while not is_done(status := client.status(node.name)):
                for other in self._cluster.processes.values():
                    if other.wanted:
                        other.check()  # The kernel kills a node that exceeds its limit.
                if timeout.is_over((status.records, status.partitions_behind)):
                    raise ClusterFailed(f"node {node.name} makes no progress:\n{node.log_tail()}")
                time.sleep(POLL_SECONDS)

    def _cpu_seconds(self) -> dict[int, float]:
        return {node.pid: time.clock_gettime(~node.pid << 3 | 2) for node in self._nodes}

    def _read_bytes(self) -> dict[int, int]:
        return {node.pid: psutil.Process(node.pid).io_counters().read_bytes for node in self._nodes}

    def _settle(self) -> None:
        deadline = time.monotonic() + SETTLE_SECONDS_MAX
        while time.monotonic() < deadline:
            before = self._cpu_seconds()
            time.sleep(1)
            if all(used - before[pid] < IDLE_SHARE for pid, used in self._cpu_seconds().items()):
                return

    @contextmanager
    def _measuring(self, step: str, units: int, settles: bool = True) -> Iterator[None]:
        """With ``settles``, the CPU time and the reads continue until the nodes are idle."""
        cpu, read, began = self._cpu_seconds(), self._read_bytes(), time.monotonic()
        with PeakMemory(lambda: [node.pid for node in self._nodes]) as memory:
            yield
            seconds = time.monotonic() - began
            if settles:
                self._settle()
        self.figures[step] = Figures(
            units,
            seconds,
            sum(used - cpu.get(pid, 0) for pid, used in self._cpu_seconds().items()),
            sum(count - read.get(pid, 0) for pid, count in self._read_bytes().items()),
            memory.bytes,
        )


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


def _counts_for_reads(status: StatusAnswer) -> bool:
    return not status.partitions_not_ready and not status.partitions_behind
