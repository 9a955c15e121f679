"""Check that small jobs cost no more in a large store, and that idle change feeds cost little.

Three real nodes run each job beside a small and then beside a large number of other records. CPU
times are summed over all nodes. The nodes use the build that this process has imported, so set
``PYTHONPATH`` to measure the compiled build.

Both stores are read into the page cache first, because the jobs cost several times as much if the
large store is only partly cached.
"""

import http.client
import socket
import statistics
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Annotated, Any, Final, NamedTuple

import psutil
import typer
from rich.console import Console

import kvorum
from benchmarks.harness.clusters import local_topology
from benchmarks.harness.options import Results
from benchmarks.harness.results import RESULTS, append, show
from benchmarks.requests.macro import cpu_seconds, settle
from kvorum.cli.node.child_processes import LocalCluster, NodePorts, free_ports
from kvorum.client.inspection_results import answers_in
from kvorum.storage.engines.lmdb import DATA_FILE

FIGURE: Final = "Small jobs in a small and a large store"
VALUE: Final = bytes(200)
BATCH: Final = 1000
POLL_SECONDS: Final = 0.1
TIMEOUT_SECONDS: Final = 600
TTL_SECONDS: Final = 1
CPU_TICK_SECONDS: Final = 0.01
FEED_REQUEST: Final = b"GET /tables/events/changes?wait=200 HTTP/1.1\r\nHost: localhost\r\n"


class Plan(NamedTuple):
    """The numbers of other records and of idle feeds, and the sizes of the jobs."""

    small: int
    large: int
    feeds: int
    missed: int = 30_000
    listed: int = 20_000
    rounds: int = 3
    idle_seconds: float = 20.0  # Every feed renews its request once in this time.
    partitions: int = 1024


class _Jobs:
    def __init__(self, cluster: LocalCluster, client: kvorum.Client, plan: Plan) -> None:
        self._cluster = cluster
        self._client = client
        self._plan = plan
        for name in ("others", "missed", "listed"):
            client.create_table(name, resolution="lww")
        client.create_table("events", resolution="atomic")
        self.fill("listed", range(plan.listed))
        self.fill("missed", range(plan.missed))

    def fill(self, name: str, numbers: range) -> None:
        table = self._client.table(name)
        for at in range(0, len(numbers), BATCH):
            table.put_many({f"key {n}": VALUE for n in numbers[at : at + BATCH]}, retry=True)

    def _cpu(self) -> float:
        return cpu_seconds([psutil.Process(node.pid) for node in self._cluster.processes.values()])

    def _settle(self) -> None:
        """Wait for idle nodes, and load their files into the page cache.

        A system that evicts idle pages would otherwise add disk reads to the large store alone.
        """
        nodes = self._cluster.processes.values()
        settle([node.pid for node in nodes if node.running])
        for node in nodes:
            with (node.data / "engine" / DATA_FILE).open("rb") as file:
                while file.read(1 << 20):
                    pass

    def measure(self) -> dict[str, float]:
        plan, table = self._plan, self._client.table("listed")
        return {
            f"CPU s to catch up on {plan.missed:,} writes": self._catch_up(),
            f"CPU s to list {plan.listed:,} keys": self._list(table.keys),
            f"CPU s to list {plan.listed:,} records": self._list(table.records),
            "s from an expiry to its event": max(self._expire() for _ in range(plan.rounds)),
        }

    def _catch_up(self) -> float:
        """Return the CPU time from a restarted node's first response until it has caught up."""
        node = self._cluster.processes["c"]
        node.stop()
        self.fill("missed", range(self._plan.missed))
        self._settle()
        node.start()
        while not node.listens():
            node.check()
            time.sleep(CPU_TICK_SECONDS)
        cpu, deadline = self._cpu(), time.monotonic() + TIMEOUT_SECONDS
        while not self._has_converged():
            assert time.monotonic() < deadline, "the node did not catch up"
            time.sleep(POLL_SECONDS)
        return self._cpu() - cpu

    def _has_converged(self) -> bool:
        statuses = answers_in(self._client.statuses()).values()
        equal = {
            frozenset((status.name, peer.name))
            for status in statuses
            for peer in status.peers
            if peer.equal_for >= 0
        }
        return equal >= {frozenset("ac"), frozenset("bc")}

    def _list(self, listing: Callable[[], Iterator[Any]]) -> float:
        self._settle()
        samples = []
        for _ in range(self._plan.rounds):
            cpu = self._cpu()
            assert sum(1 for _ in listing()) == self._plan.listed
            samples.append(self._cpu() - cpu)
        return statistics.median(samples)

    def _expire(self) -> float:
        table = self._client.table("events")
        table.set("session", VALUE)  # The first write has to wait for a leader election.
        with table.changes(timeout_seconds=TIMEOUT_SECONDS) as feed:
            expires_at = time.monotonic() + TTL_SECONDS
            table.set("session", VALUE, ttl_seconds=TTL_SECONDS)
            next(change for change in feed if change.expired)
        return time.monotonic() - expires_at

    def idle_feeds(self) -> float:
        """Return the percentage of a core that waiting HTTP feeds add, and check that they wake."""
        self.fill("events", range(2 * self._plan.partitions))  # Gives most partitions a Raft log.
        port = self._cluster.processes["a"].ports.http
        without = self._idle_percent()
        # Without a position, a feed that a busy node accepts late would begin after the change.
        with closing(http.client.HTTPConnection("127.0.0.1", port)) as first:
            first.request("GET", "/tables/events/changes")
            position = first.getresponse().read().split()[-1]
        with ExitStack() as stack:
            feeds = []
            for _ in range(self._plan.feeds):
                connection = socket.create_connection(("127.0.0.1", port), TIMEOUT_SECONDS)
                feeds.append(stack.enter_context(connection))
                connection.sendall(FEED_REQUEST + b"Last-Event-ID: %b\r\n\r\n" % position)
                time.sleep(CPU_TICK_SECONDS / 2)
            percent = self._idle_percent()
            self._client.table("events").set("news", b"hello")
            assert all(b"hello" in feed.recv(4096) for feed in feeds)
        return max(percent - without, 0)

    def _idle_percent(self) -> float:
        self._settle()
        cpu, began = self._cpu(), time.monotonic()
        time.sleep(self._plan.idle_seconds)
        return 100 * (self._cpu() - cpu) / (time.monotonic() - began)


def run(plan: Plan, console: Console, results: Path) -> list[dict[str, Any]]:
    """Run the benchmark, print and save the results, and return them."""
    ports = [NodePorts(http=port) for port in free_ports(3)]
    with (
        tempfile.TemporaryDirectory(prefix="kvorum-bench-") as folder,
        LocalCluster(local_topology(plan.partitions), Path(folder), "lmdb", ports=ports) as cluster,
    ):
        cluster.start()
        cluster.wait_until_ready()
        with kvorum.connect(cluster.addresses, timeout_seconds=60.0) as client:
            jobs = _Jobs(cluster, client, plan)
            jobs.fill("others", range(plan.small))
            small = jobs.measure()
            jobs.fill("others", range(plan.small, plan.large))
            large = jobs.measure()
            feeds = jobs.idle_feeds()
    rows: list[dict[str, Any]] = [
        {
            "figure": FIGURE,
            "job": job,
            "small": small[job],
            "large": large[job],
            "ratio": large[job] / max(small[job], CPU_TICK_SECONDS),
        }
        for job in small
    ]
    job = f"% of a core for {plan.feeds:,} idle feeds"
    rows.append({"figure": FIGURE, "job": job, "small": "", "large": feeds, "ratio": ""})
    show(f"{FIGURE} ({plan.small:,} and {plan.large:,} other records)", rows, console)
    append("jobs", rows, results)
    return rows


def command(
    small: Annotated[int, typer.Option(min=1, help="Other records at first.")] = 50_000,
    large: Annotated[int, typer.Option(min=1, help="Other records afterwards.")] = 1_000_000,
    feeds: Annotated[int, typer.Option(min=1, help="Idle change feeds.")] = 1_000,
    results: Results = RESULTS,
) -> None:
    """Compare catching up, listing and expiry in a small and a large store; measure idle feeds."""
    run(Plan(small, large, feeds), Console(), results)
