"""The steps of the benchmark, on one cluster with one amount of data."""

import os
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from random import Random
from typing import Final, NamedTuple
from unittest.mock import patch

import kvorum
from benchmarks.beyond_memory.copied_records import add_copies
from benchmarks.beyond_memory.data_sets import DATA_SETS
from benchmarks.beyond_memory.memory_limit import MemoryLimit
from benchmarks.beyond_memory.nodes import Figures, Nodes, counts_for_reads
from benchmarks.harness.clusters import NODES, Cluster, local_topology
from benchmarks.large.kvorum_steps import disk_bytes
from benchmarks.large.plan import check_count
from benchmarks.requests.dynamodb_client import Servers
from kvorum.base.config import NodeConfig
from kvorum.client.net.addresses import Address
from kvorum.local.child_processes import LocalCluster, NodePorts, free_ports
from kvorum.model.cluster.topology import DEFAULT_PARTITIONS
from kvorum.model.quorum import Durability
from kvorum.server.disk.engine_benchmark import evict_page_cache
from kvorum.server.disk.engine_registry import default_engine
from kvorum.wire.messages import StatusAnswer

VICTIM: Final = "c"
NEWCOMER: Final = "d"
# The write buffer may use this fraction of the memory. With 600 MB, that is its default size.
FLUSH_FRACTION: Final = 8
# So many records are written through the API, in order to have one to copy in every partition.
ORIGINALS_PER_PARTITION: Final = 20
STATUS_CALLS: Final = 5
STEPS: Final = (
    "idle", "status", "small table", "get", "put", "restart", "verification", "catch-up",
    "repair", "one record", "backup", "second backup", "refill", "join", "drop",
)  # fmt: skip


class Plan(NamedTuple):
    """The parameters of the benchmark."""

    records: int = 12_000_000
    memory_megabytes: int = 600  # The limit of each node, or 0 for none.
    data_set: str = "native"
    engine: str = default_engine()
    steps: tuple[str, ...] = STEPS
    requests: int = 5000  # The number of gets, of missed writes, and of the small table's records.
    partitions: int = DEFAULT_PARTITIONS
    sample_seconds: float = 30  # How long idle nodes and the verification are observed.
    join_seconds_max: float = 600

    @property
    def flush_bytes(self) -> int:
        limit = self.memory_megabytes * 10**6 // FLUSH_FRACTION
        return min(NodeConfig().flush_bytes, limit) if limit else NodeConfig().flush_bytes


class Run:
    """Fills a cluster without a memory limit, and then runs the steps with that limit."""

    def __init__(self, stack: ExitStack, plan: Plan, folder: Path) -> None:
        self._plan = plan
        self._folder = folder
        self._random = Random(1)
        self._limits = {
            name: stack.enter_context(closing(MemoryLimit(name, plan.memory_megabytes * 10**6)))
            for name in ("a", "b", VICTIM, NEWCOMER)
            if plan.memory_megabytes
        }
        self._topology = topology = local_topology(plan.partitions, Durability.QUORUM)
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
        self._nodes = Nodes(self._cluster)
        self._client = stack.enter_context(
            kvorum.connect(self._cluster.addresses, timeout_seconds=120)
        )
        self._data = DATA_SETS[plan.data_set](self._client, Servers(Cluster([], [], (api,))))
        self.records = plan.records
        self.file_bytes = 0
        self.figures: dict[str, Figures] = {}

    def load(self, on_progress: Callable[[str], None]) -> None:
        """Create the records, and restart the nodes under their limits, with a cold cache."""
        nodes = self._nodes
        everyone = nodes.running
        self._data.create()
        self._client.create_table("small", resolution="lww")
        small = {f"key {number}": os.urandom(200) for number in range(self._plan.requests)}
        self._client.table("small").put_many(small)
        originals = ORIGINALS_PER_PARTITION * self._plan.partitions
        self.records = max(self.records, originals)
        self._data.write(range(originals))
        for node in everyone:
            nodes.wait_for(node, lambda status: status.records >= originals + len(small))
        nodes.settle()
        with nodes.stopped(
            *everyone
        ):  # A start flushes the write-ahead log, and deletes its files.
            segments = list(self._folder.glob("*/store/log-*.kvl"))
        nodes.wait_for(everyone[0], lambda _: not any(file.exists() for file in segments))
        with nodes.stopped(*everyone):
            directories = [node.data for node in everyone]
            copies = range(originals, self.records)
            add_copies(self._topology, directories, self._data, copies, on_progress)
        for node in everyone:
            nodes.wait_for(node, self._has_all_records)
        with nodes.stopped(*everyone):
            for node in everyone:
                evict_page_cache(node.data)
            nodes.limits = self._limits
        nodes.settle()
        self.file_bytes = max(disk_bytes(node.data) for node in everyone)

    def run(self, step: str) -> None:
        getattr(self, "_" + step.replace(" ", "_").replace("-", "_"))()

    # Requests.

    def _idle(self) -> None:
        with self._measuring("idle", 1, settles=False):
            time.sleep(self._plan.sample_seconds)

    def _status(self) -> None:
        with self._measuring("status", STATUS_CALLS):
            for _ in range(STATUS_CALLS):
                self._command("status")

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

    # Outages. A clean restart ends the verification that follows a crash, so that later steps do
    # not pay for it.

    def _restart(self) -> None:
        node = self._nodes[VICTIM]
        node.kill()
        with self._measuring("restart", 1, settles=False):
            self._nodes.start(node)
            self._nodes.wait_for(node, counts_for_reads)
        self._end_verification()

    def _verification(self) -> None:
        node = self._nodes[VICTIM]
        node.kill()
        self._nodes.start(node)
        before = _verified(self._nodes.wait_for(node, counts_for_reads))
        deadline = time.monotonic() + self._plan.sample_seconds
        with self._measuring("verification", 0, settles=False) as figures:
            status = self._nodes.wait_for(
                node, lambda one: _verified(one) >= self.records or time.monotonic() >= deadline
            )
            figures.units = max(1, _verified(status) - before)
            figures.is_complete = _verified(status) >= self.records
        self._end_verification()

    def _catch_up(self) -> None:
        self._nodes[VICTIM].kill()
        self._add_records(self._plan.requests)
        self._return_victim("catch-up", self._plan.requests)
        self._end_verification()

    def _repair(self, step: str = "repair", count: int = 0) -> None:
        """The peers restart too, and so forget which keys the victim has missed."""
        count = count or self._plan.requests
        self._nodes.stop(self._nodes[VICTIM])
        self._add_records(count)
        self._nodes.restart(*self._nodes.running)
        self._return_victim(step, count)

    def _one_record(self) -> None:
        self._repair("one record", 1)

    def _add_records(self, count: int) -> None:
        self._data.write(range(self.records, self.records + count))
        self.records += count

    def _return_victim(self, step: str, missed: int) -> None:
        self._nodes.settle()
        with self._measuring(step, missed, settles=False):
            self._nodes.start(self._nodes[VICTIM])
            self._nodes.wait_for(self._nodes[VICTIM], self._has_all_records)

    def _end_verification(self) -> None:
        self._nodes.restart(self._nodes[VICTIM])
        self._nodes.settle()

    # Bulk work.

    def _backup(self) -> None:
        with self._measuring("backup", self.records):
            self._command("backup", str(self._folder / "backup"))
        if "second backup" not in self._plan.steps:
            shutil.rmtree(self._folder / "backup")

    def _second_backup(self) -> None:
        folder = self._folder / "backup"
        if not folder.exists():
            self._command("backup", str(folder))
        numbers = self._sample(2 * self._plan.requests)
        self._data.write(numbers)
        self._nodes.settle()
        with self._measuring("second backup", len(numbers)):
            self._command("backup", str(folder))
        shutil.rmtree(folder)

    def _refill(self) -> None:
        node = self._nodes[VICTIM]
        node.kill()
        shutil.rmtree(node.data)
        with self._measuring("refill", self.records):
            self._nodes.start(node)
            self._nodes.wait_for(node, self._has_all_records)

    def _join(self) -> None:
        nodes, total = self._nodes, self.records + self._plan.requests
        share = self._plan.partitions * NODES // (NODES + 1)
        deadline = time.monotonic() + self._plan.join_seconds_max
        with self._measuring("join", 0) as figures:
            node = self._cluster.add_node(NEWCOMER, Address("127.0.0.1", self._newcomer_port))
            nodes.limit(node)
            status = nodes.wait_for(
                node, lambda one: one.partitions_owned >= share or time.monotonic() >= deadline
            )
            figures.units, figures.is_complete = status.records, status.partitions_owned >= share
            if figures.is_complete:
                for old in nodes.running:  # The former owners remove what they have handed over.
                    nodes.wait_for(old, lambda one: one.records < total * 0.9)

    def _drop(self) -> None:
        with self._measuring("drop", self.records):
            self._data.drop()
            for node in self._nodes.running:
                self._nodes.wait_for(node, lambda one: one.records <= self._plan.requests + 100)

    # Shared by the steps.

    def _sample(self, count: int) -> list[int]:
        return self._random.sample(range(self.records), min(count, self.records))

    def _has_all_records(self, status: StatusAnswer) -> bool:
        return counts_for_reads(status) and status.records >= self.records + self._plan.requests

    def _command(self, *arguments: str) -> None:
        options = ["--json", "--nodes", ",".join(self._cluster.addresses)]
        command = [sys.executable, "-m", "kvorum", *arguments, *options]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)

    @contextmanager
    def _measuring(self, step: str, units: int, settles: bool = True) -> Iterator[Figures]:
        figures = self.figures[step] = Figures(units)
        with self._nodes.measuring(figures, settles):
            yield figures


def _verified(status: StatusAnswer) -> int:
    return status.counters["records_scanned"]
