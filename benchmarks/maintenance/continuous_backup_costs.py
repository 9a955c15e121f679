"""Measure the cost of a continuous backup and of a point-in-time restore, on three LMDB nodes.

For the cost of a put, two clusters receive the same load in turns, and one of them has a backup
service. For the restores, a cluster is loaded, the service makes a base, and every record is then
overwritten once. The base alone and the base with its log are each restored into a new cluster.
For the gaps, a fourth node joins while an atomic table is written.
"""

import os
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager, suppress
from datetime import UTC, datetime
from itertools import count
from pathlib import Path
from random import Random
from statistics import mean
from threading import Event
from typing import Any, Final, NamedTuple

from rich.console import Console

import kvorum
from benchmarks.harness.clusters import Cluster, ClusterFailed, free_ports, kvorum_cluster
from benchmarks.harness.cpu_time import cpu_seconds, settle
from benchmarks.harness.load import TABLE_DURABILITY, Load, Step
from benchmarks.harness.other_stores import wait_until
from benchmarks.harness.private_memory import PeakMemory
from benchmarks.harness.results import append, show
from kvorum.backup.continuous.service import Intervals
from kvorum.backup.continuous.timeline import Timeline
from kvorum.backup.repository import backups_in
from kvorum.errors import TRANSIENT_ERRORS
from scripts import compiled

FIGURE: Final = "continuous backup and point-in-time restore"
VALUE_BYTES: Final = 200
CONNECTIONS: Final = 64
KEYS_MIN: Final = 2_000  # The load generator needs a key for each request in flight.
GROWTH: Final = 10  # The larger data set has this many times the records of the smaller one.
WRITE_PAUSE_SECONDS: Final = 0.01
SAMPLE_SECONDS: Final = 0.25
SAVE_SECONDS: Final = Intervals().save_us / 1e6
SAVE_TIMEOUT_SECONDS: Final = 300
# A restore has every write that was acknowledged this long before the requested time.
PROMISED_SECONDS: Final = 2


class Plan(NamedTuple):
    """The load and the amount of data."""

    records: int = 150_000  # In the larger data set.
    rate: float = 4_000  # Puts per second.
    seconds: float = SAVE_SECONDS  # Each round then includes exactly one save.
    is_compiled: bool = False
    partitions: int = 1024


class Service(NamedTuple):
    """A running backup service, and a client of its cluster."""

    process: subprocess.Popen[bytes]
    location: Path
    client: kvorum.Client

    def latest(self) -> int:
        """Return the latest restorable time that the cluster reports, or 0 if there is none."""
        if self.process.poll() is not None:
            raise ClusterFailed(f"the backup service exited with {self.process.returncode}")
        period = self.client.status("a").restorable
        return 0 if period is None else period.latest

    def wait_beyond(self, moment: float) -> int:
        deadline = time.monotonic() + SAVE_TIMEOUT_SECONDS
        while (latest := self.latest()) <= moment:
            if time.monotonic() > deadline:
                raise ClusterFailed("the latest restorable time does not advance")
            time.sleep(SAMPLE_SECONDS)
        return latest


class Programs(NamedTuple):
    """Starts the nodes and commands of one build, with their files in ``folder``."""

    folder: Path
    source: Path
    partitions: int

    def cluster(self) -> AbstractContextManager[Cluster]:
        data = Path(tempfile.mkdtemp(dir=self.folder))
        options = "--partitions", str(self.partitions)
        return kvorum_cluster("lmdb", None, data, source=self.source, init_options=options)

    @contextmanager
    def service(self, cluster: Cluster) -> Iterator[Service]:
        location = Path(tempfile.mkdtemp(dir=self.folder))
        with kvorum.connect(_addresses(cluster), secure="") as client:
            # A new cluster soon adds the ids of its disks to the topology. Like a node that is
            # still catching up, that change would make the service replace its first base.
            wait_until(
                lambda: all(member.disk for member in client.learn_topology().members),
                "the topology",
                SAVE_TIMEOUT_SECONDS,
            )
            if len(cluster.ports) > 1:
                self.run(cluster, "status", "--check", "--wait", f"{SAVE_TIMEOUT_SECONDS}s")
            with self.start(cluster, "backup", str(location), "--continuous") as process:
                try:
                    yield Service(process, location, client)
                finally:
                    process.terminate()

    @contextmanager
    def new_node(self, cluster: Cluster) -> Iterator[None]:
        data = Path(tempfile.mkdtemp(dir=self.folder))
        words = ["--name", "new", "--data", str(data), "--join", f"127.0.0.1:{cluster.ports[0]}"]
        words += ["--listen", f"127.0.0.1:{free_ports(1)[0]}"]
        with (
            data.with_suffix(".log").open("w") as log,
            subprocess.Popen(
                [sys.executable, "-m", "kvorum", "serve", *words],
                stdout=log,
                stderr=log,
                env=os.environ | {"PYTHONPATH": str(self.source)},
            ) as process,
        ):
            try:
                yield
            finally:
                process.terminate()

    def run(self, cluster: Cluster, *words: str) -> tuple[float, int]:
        """Run a command, and return its duration and its peak private memory."""
        began = time.monotonic()
        with self.start(cluster, *words) as process, PeakMemory(lambda: [process.pid]) as memory:
            if process.wait():
                raise ClusterFailed(f"kvorum {words[0]} exited with {process.returncode}")
        return time.monotonic() - began, memory.bytes

    def restore(self, *words: str) -> tuple[float, int]:
        with self.cluster() as cluster:
            settle(cluster.pids)
            return self.run(cluster, "restore", *words, "--table", "default", "--as", "restored")

    def write_records(self, cluster: Cluster, records: int, seed: int) -> None:
        random, file = Random(seed), self.folder / "records.csv"
        with file.open("w") as rows:
            rows.write("key,value\n")
            for key in range(records):
                rows.write(f"key{key},{random.randbytes(VALUE_BYTES // 2).hex()}\n")
        self.run(cluster, "import", str(file))

    def start(self, cluster: Cluster, *words: str) -> subprocess.Popen[bytes]:
        return subprocess.Popen(
            [sys.executable, "-m", "kvorum", *words, "--json", "--nodes", _addresses(cluster)],
            stdout=subprocess.DEVNULL,
            env=os.environ | {"PYTHONPATH": str(self.source)},
        )


class History(NamedTuple):
    """A backup with a base, and a log of as many records."""

    base: str
    with_log: tuple[str, ...]  # The arguments that restore the end of the log.
    service_bytes: int


def _addresses(cluster: Cluster) -> str:
    return ",".join(f"127.0.0.1:{port}" for port in cluster.ports)


def ratio_row(measure: str, value: float, baseline: float, ratio_max: float) -> dict[str, Any]:
    ratio = value / baseline
    figures = {"value": value, "relative_to": baseline, "ratio": ratio, "at_most": ratio_max}
    return {"figure": FIGURE, "measure": measure, **figures, "met": ratio <= ratio_max}


def measure_puts(programs: Programs, plan: Plan) -> list[dict[str, Any]]:
    """Return the rows for the CPU time of a put, and for the age of the latest restorable time."""
    step = Step(CONNECTIONS, 1, 100, 0, plan.seconds, plan.rate)
    keys = max(plan.records // GROWTH, KEYS_MIN)
    plain_us, nodes_us, service_us, ages = [], [], [], []
    with (
        programs.cluster() as backed_up,
        programs.service(backed_up) as service,
        programs.cluster() as plain,
        Load(plain, None, keys, VALUE_BYTES, TABLE_DURABILITY) as plain_load,
        Load(backed_up, None, keys, VALUE_BYTES, TABLE_DURABILITY) as load,
        ThreadPoolExecutor(1) as thread,
    ):
        load.fill()
        plain_load.fill()
        service.wait_beyond(0)
        pids = [service.process.pid]
        # The order is plain, backed up, backed up, plain, so that a drift affects both alike.
        for turn in (plain_load, load, load, plain_load):
            before = cpu_seconds(pids)
            running = thread.submit(turn.run, step)
            # Sample the age in every turn, because an idle service saves less often.
            while not running.done():
                ages.append(time.time() - service.latest())
                time.sleep(SAMPLE_SECONDS)
            result = running.result()
            if turn is plain_load:
                plain_us.append(result["server_cpu_us_per_op"])
            else:
                nodes_us.append(result["server_cpu_us_per_op"])
                service_us.append(1e6 * (cpu_seconds(pids) - before) / result["puts"])
    return [
        ratio_row("node CPU per put, µs; without a service", mean(nodes_us), mean(plain_us), 1.15),
        # Only the second round counts, because the first one saves fewer puts than it makes.
        ratio_row("service CPU per put, µs; the nodes'", service_us[-1], nodes_us[-1], 0.2),
        ratio_row("highest age of the restorable time, s; the target", max(ages), 15.0, 1.0),
    ]


def make_history(programs: Programs, records: int) -> History:
    with programs.cluster() as cluster:
        programs.write_records(cluster, records, seed=1)
        with (
            programs.service(cluster) as service,
            PeakMemory(lambda: [service.process.pid]) as peak,
        ):
            service.wait_beyond(0)
            programs.write_records(cluster, records, seed=2)
            latest = service.wait_beyond(time.time() + PROMISED_SECONDS)
    base, *later_bases = backups_in(service.location)
    if later_bases:
        raise ClusterFailed("the service made a second base, so a restore would skip the log")
    at = datetime.fromtimestamp(latest, UTC).isoformat()
    return History(str(base), (str(service.location), "--at", at), peak.bytes)


def measure_restores(programs: Programs, plan: Plan) -> list[dict[str, Any]]:
    """Return the rows for the duration of a restore, and for the growth of memory."""
    small = make_history(programs, plan.records // GROWTH)
    large = make_history(programs, plan.records)
    _, small_bytes = programs.restore(*small.with_log)
    base_seconds, _ = programs.restore(large.base)
    seconds, large_bytes = programs.restore(*large.with_log)
    service_megabytes = large.service_bytes / 1e6, small.service_bytes / 1e6
    return [
        ratio_row("restore with a log, s; the base alone", seconds, base_seconds, 3.0),
        ratio_row("service memory, MB; a tenth of the data", *service_megabytes, 1.5),
        ratio_row(
            "restore memory, MB; a tenth of the data", large_bytes / 1e6, small_bytes / 1e6, 1.5
        ),
    ]


@contextmanager
def _writing_atomically(client: kvorum.Client) -> Iterator[None]:
    client.create_table("seats", resolution="atomic")
    done = Event()

    def write() -> None:
        for number in count():
            with suppress(*TRANSIENT_ERRORS):  # Only the backup is being measured.
                client.table("seats").set(str(number), b"sold")
            if done.wait(WRITE_PAUSE_SECONDS):
                return

    with ThreadPoolExecutor(1) as thread:
        writing = thread.submit(write)
        try:
            yield
        finally:
            done.set()
        writing.result()


def measure_join(programs: Programs, plan: Plan) -> list[dict[str, Any]]:
    """Return the row for the gaps during a join, whatever their causes are."""
    with programs.cluster() as cluster:
        programs.write_records(cluster, plan.records, seed=1)
        with programs.service(cluster) as service, _writing_atomically(service.client):

            def has_joined() -> bool:
                entries = service.client.learn_topology().partitions
                owners = {owner for entry in entries for owner in entry.owners}
                is_moving = any(entry.others or entry.keepers for entry in entries)
                return len(owners) > len(cluster.ports) and not is_moving

            service.wait_beyond(0)
            began = time.time()
            with programs.new_node(cluster):
                wait_until(has_joined, "the join", SAVE_TIMEOUT_SECONDS)
                programs.run(cluster, "status", "--check", "--wait", f"{SAVE_TIMEOUT_SECONDS}s")
                ended = time.time()
                service.wait_beyond(ended)
    seconds = sum(
        max(min(gap.end.timestamp(), ended) - max(gap.start.timestamp(), began), 0)
        for gap in Timeline(service.location).gaps()
    )
    return [ratio_row("gaps during a join, s; the join", float(seconds), ended - began, 0.0)]


def run(plan: Plan, console: Console, results: Path) -> list[dict[str, Any]]:
    """Run the benchmark, print and save the results, and return them."""
    source = compiled.folder() if plan.is_compiled else compiled.SOURCE
    with tempfile.TemporaryDirectory(prefix="kvorum-bench-") as folder:
        programs = Programs(Path(folder), source, plan.partitions)
        rows = measure_puts(programs, plan) + measure_restores(programs, plan)
        rows += measure_join(programs, plan)
    show(FIGURE, rows, console)
    append("continuous", [row | plan._asdict() for row in rows], results)
    return rows
