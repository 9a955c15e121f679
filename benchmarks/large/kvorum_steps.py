"""The steps of the ``large`` benchmark on three kvorum nodes."""

import json
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

from rich.console import Console

import kvorum
from benchmarks.harness.clusters import ClusterFailed, local_topology
from benchmarks.harness.cpu_time import cpu_seconds, settle
from benchmarks.harness.private_memory import PeakMemory
from benchmarks.harness.progress import Progress, reporting
from benchmarks.harness.results import ROOT
from benchmarks.large import client_programs
from benchmarks.large.plan import Plan, Step, check_count, check_export
from benchmarks.large.steady_writer import SteadyWriter
from kvorum.base.retry import ProgressTimeout
from kvorum.local.child_processes import LocalCluster, NodeProcess
from kvorum.model.quorum import Durability
from kvorum.wire.messages import StatusAnswer

VICTIM: Final = "c"  # the node that is killed
POLL_SECONDS: Final = 0.05
STALL_SECONDS: Final = 600.0  # A step fails if a node's status does not change for this long.
# The names of the figures that are not the elapsed time of a step.
DISK: Final = "disk"
LOAD_CPU: Final = "load CPU"
MEMORY: Final = "memory"
SLOWEST_WRITE: Final = "slowest write"

Report = Callable[[str, float], None]  # receives the name and the value of a figure


def measure(plan: Plan, records: int, folder: Path, console: Console, report: Report) -> None:
    """Run the selected steps on a new cluster in ``folder``."""
    backup = folder / "backup"
    with _started(plan, folder / "nodes") as cluster, _peak_memory(cluster) as memory:
        steps = _Steps(cluster, plan, records, console, report)
        steps.load()
        # The recovery comes next, while the write-ahead log still holds the end of the load.
        if Step.RECOVERY in plan.steps:
            steps.restart(Step.RECOVERY)
        if Step.EXPORT in plan.steps:
            steps.export(folder / "export.jsonl")
        if plan.steps & {Step.BACKUP, Step.RESTORE}:
            steps.back_up(backup)
        if Step.REFILL in plan.steps:
            steps.restart(Step.REFILL)
        if Step.REBOOT in plan.steps:  # This step is last, because it adds records.
            steps.reboot()
    peak_bytes = memory.bytes
    if Step.RESTORE in plan.steps:
        with _started(plan, folder / "restored") as cluster, _peak_memory(cluster) as memory:
            _Steps(cluster, plan, records, console, report).restore(backup)
        peak_bytes = max(peak_bytes, memory.bytes)
    report(MEMORY, peak_bytes / 1e6)


@contextmanager
def _started(plan: Plan, folder: Path) -> Iterator[LocalCluster]:
    folder.mkdir()
    topology = local_topology(plan.partitions, Durability.QUORUM)
    with LocalCluster(topology, folder, plan.engine) as cluster:
        cluster.start()
        cluster.wait_until_ready(whole=True)
        yield cluster
    shutil.rmtree(folder)


def _peak_memory(cluster: LocalCluster) -> PeakMemory:
    return PeakMemory(lambda: [node.pid for node in cluster.processes.values()])


class _Steps:
    """The steps on one cluster. Each step reports its figures after it has checked its result."""

    def __init__(
        self, cluster: LocalCluster, plan: Plan, records: int, console: Console, report: Report
    ) -> None:
        self._cluster = cluster
        self._nodes = list(cluster.processes.values())
        self._addresses = ",".join(cluster.addresses)
        self._plan = plan
        self._records = records
        self._console = console
        self._report = report

    def load(self) -> None:
        """Write all records with ``put_many``."""
        pids = [node.pid for node in self._nodes]
        command = [sys.executable, "-m", client_programs.__name__, "load-kvorum", self._addresses]
        command += [str(self._records), str(self._plan.value_bytes), str(self._plan.calls)]
        with self._running(Step.LOAD) as progress:
            cpu_before = cpu_seconds(pids)
            with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE) as client:
                assert client.stdout is not None
                for line in client.stdout:
                    progress.records = int(line)
            seconds = progress.seconds
            check_count("the load", progress.records, self._records)
            # The CPU time includes the work that is left for the third replica and for flushes.
            self._wait_for_all_replicas(progress)
            self._settle()
        self._report(Step.LOAD, seconds)
        self._report(LOAD_CPU, (cpu_seconds(pids) - cpu_before) * 1e6 / self._records)
        self._report(DISK, max(disk_bytes(node.data) for node in self._nodes) / 1e6)

    def restart(self, step: Step) -> None:
        """Kill a node, and time its start until it counts for reads. A refill deletes its data."""
        node = self._cluster.processes[VICTIM]
        self._settle()
        node.kill()
        if step is Step.REFILL:
            shutil.rmtree(node.data)
        with self._running(step) as progress:
            node.start()
            _wait_for(node, progress, _counts_for_reads)
            seconds = progress.seconds
        self._check_directory(node, step)
        self._report(step, seconds)

    def reboot(self) -> None:
        """Kill a node under writes, start it later, and time it until it has the missed writes."""
        node = self._cluster.processes[VICTIM]
        writer = SteadyWriter(self._addresses, self._plan.value_bytes)
        with self._running(Step.REBOOT) as progress, ThreadPoolExecutor(1) as thread:
            writing = thread.submit(writer.run)

            def wait_for_writes(count: int) -> None:
                wanted = writer.written + count
                while writer.written < wanted and not writing.done():
                    time.sleep(POLL_SECONDS)

            try:
                wait_for_writes(1)
                node.kill()
                wait_for_writes(self._plan.missed_writes)
                began = time.monotonic()
                node.start()
                _wait_for(node, progress, _has_caught_up)
                seconds = time.monotonic() - began
            finally:
                writer.stopped.set()
            writing.result()
            self._records += writer.written
            self._wait_for_all_replicas(progress)
        self._check_directory(node, Step.REBOOT)
        self._report(Step.REBOOT, seconds)
        self._report(SLOWEST_WRITE, writer.slowest_seconds)

    def export(self, file: Path) -> None:
        """Run ``kvorum export``."""
        with self._running(Step.EXPORT) as progress:
            _kvorum("export", file, "--nodes", self._addresses)
            seconds = progress.seconds
        check_export(file, self._records, self._plan.value_bytes)
        self._report(Step.EXPORT, seconds)

    def back_up(self, folder: Path) -> None:
        """Run ``kvorum backup``."""
        with self._running(Step.BACKUP) as progress:
            manifest = _kvorum("backup", folder, "--nodes", self._addresses)
            seconds = progress.seconds
        check_count("the backup", manifest["records"], self._records)
        self._report(Step.BACKUP, seconds)

    def restore(self, folder: Path) -> None:
        """Run ``kvorum restore`` on an empty cluster."""
        with self._running(Step.RESTORE) as progress:
            restored = _kvorum("restore", folder, "--nodes", self._addresses)
            seconds = progress.seconds
            check_count("the restore", restored["records"], self._records)
            self._wait_for_all_replicas(progress)
        self._check_directory(self._cluster.processes[VICTIM], Step.RESTORE)
        self._report(Step.RESTORE, seconds)

    @contextmanager
    def _running(self, step: Step) -> Iterator[Progress]:
        self._settle()
        with reporting(self._console, f"{step} of {self._records:,} records") as progress:
            yield progress

    def _settle(self) -> None:
        settle([node.pid for node in self._nodes if node.running])

    def _wait_for_all_replicas(self, progress: Progress) -> None:
        for node in self._nodes:
            _wait_for(node, progress, lambda status: status.records >= self._records)

    def _check_directory(self, node: NodeProcess, step: Step) -> None:
        """Count the records in a node's files, instead of trusting the node's own statistics."""
        with reporting(self._console, f"check of the {step}"):
            node.stop()
            tables = _kvorum("inspect", node.data)["tables"]
            found = sum(table["records"] for table in tables.values())
            check_count(f"after the {step}, node {node.name}", found, self._records)
            node.start()
            self._cluster.wait_until_ready(whole=True)


def _counts_for_reads(status: StatusAnswer) -> bool:
    return not status.partitions_not_ready and not status.partitions_behind


def _has_caught_up(status: StatusAnswer) -> bool:
    is_compared = all(peer.connected and not peer.partitions_uncompared for peer in status.peers)
    return _counts_for_reads(status) and is_compared


def _wait_for(
    node: NodeProcess, progress: Progress, is_done: Callable[[StatusAnswer], bool]
) -> None:
    """Poll a node's status until ``is_done`` accepts it."""
    while not node.listens():
        node.check()
        time.sleep(POLL_SECONDS)
    timeout = ProgressTimeout(STALL_SECONDS)
    with kvorum.connect(node.address, timeout_seconds=60.0) as client:
        while not is_done(status := client.status(node.name)):
            progress.records = status.records
            if timeout.is_over((status.records, status.partitions_behind)):
                raise ClusterFailed(
                    f"node {node.name} makes no progress. It has {status.records:,} records, and "
                    f"is catching up on {status.partitions_behind} partitions.\n{node.log_tail()}"
                )
            time.sleep(POLL_SECONDS)


def _kvorum(*arguments: str | Path) -> Any:
    """Run a command of ``kvorum``, and return its result."""
    command = [sys.executable, "-m", "kvorum", *arguments, "--json"]
    process = subprocess.run(command, capture_output=True, text=True, check=False)
    if process.returncode:
        raise ClusterFailed(f"kvorum {arguments[0]} failed: {process.stdout}{process.stderr}")
    return json.loads(process.stdout)


def disk_bytes(folder: Path) -> int:
    """Return the disk space that the files under ``folder`` occupy."""
    total = 0
    for path in folder.rglob("*"):
        try:
            total += path.stat().st_blocks * 512
        except FileNotFoundError:
            continue  # The node has just removed a log segment or a compacted file.
    return total
