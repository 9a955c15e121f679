"""A cluster with each node in its own network namespace, and clients that observe it.

    with network_cluster(3) as cluster:
        wanted = cluster.fill(1000)
        with cluster.probing() as probes:
            cluster.hosts.isolate("c", "a", "b")
            ...
            cluster.hosts.heal()
            cluster.wait_until_alike(wanted | probes.wanted(), 10.0)
        probes.requests                   # The outcome and time of each request.

There are two client hosts, so that both sides of a network partition can have clients. With two
regions, each client host is in one region, and its clients know only the nodes of that region.
"""

import json
import os
import subprocess
import sys
import time
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from itertools import pairwise
from pathlib import Path
from tempfile import TemporaryDirectory

from kvorum.local.child_processes import LocalCluster
from kvorum.model.cluster.topology import ENTROPY_BYTES, Member, make_topology
from kvorum.model.quorum import Durability
from tests.support.network.hosts import Hosts
from tests.support.processes.cluster import ON_DISK
from tests.support.processes.traffic import Program, Request
from tests.support.replica_comparison import Wanted
from tests.support.waiting import FairClock, Stopwatch, wait_until

PORT = 7401
CLIENT = "client"
OTHER_CLIENT = "other"  # The second client host.
NAMES = "abcdefghi"
READY_SECONDS = 60.0


class Probes(Program):
    """Clients that continuously put and get from one host, and the outcomes of their requests."""

    def __init__(self, command: list[str], file: Path, clock: FairClock) -> None:
        super().__init__(command, file)
        self.clock = clock

    def wait_for_first(self) -> None:
        """Wait for the first successful request, because the clients take a moment to start."""
        wait_until(self._has_success, "no probe request succeeded")

    def _has_success(self) -> bool:
        assert self._process.poll() is None, (
            f"the probe process exited with code {self._process.returncode}"
        )
        self.look()
        return len(self.failed) < len(self.requests)

    def wait_until_served(self, since: float, kinds: Iterable[str] = ("put", "get")) -> None:
        """Wait for a successful request of each kind that began after a wall-clock time."""

        def is_served() -> bool:
            self.look()
            later = (request for request in self.requests if request.began > since)
            return {request.kind for request in later if not request.error} >= set(kinds)

        wait_until(is_served, "the clients are not served", READY_SECONDS)

    def wanted(self) -> Wanted:
        """Return the expected values of the keys written so far.

        After a failed put any value is acceptable, as long as all owners agree.
        """
        self.look()
        return {
            request.key: None if request.error else [request.key]
            for request in self.requests
            if request.kind == "put"
        }

    def during(self, start: float, end: float) -> list[Request]:
        """Return the requests that began between two wall-clock times, timed by the ``FairClock``.

        The bounds are wall-clock times, because on a busy machine the fair clock may not advance at
        all.
        """
        return [
            request._replace(began=began, seconds=self.clock.at(request.ended) - began)
            for request in self.requests
            if start <= request.began < end
            for began in (self.clock.at(request.began),)
        ]

    def longest_gap(self, start: float, end: float) -> float:
        """Return the longest ``FairClock`` time without a successful request between two times."""
        times = sorted(request.ended for request in self.requests if not request.error)
        within = [start, *(time for time in times if start < time < end), end]
        moments = map(self.clock.at, within)
        return max(later - earlier for earlier, later in pairwise(moments))


def share_within(operations: list[Request], seconds: float) -> float:
    """Return the share of the operations that succeeded within ``seconds``."""
    successes = sum(not request.error and request.seconds <= seconds for request in operations)
    return successes / len(operations)


class NetworkCluster(LocalCluster):
    """A cluster of node processes, each on its own host."""

    hosts: Hosts

    def enter(self, hosts: Hosts) -> None:
        """Make each node start in the network namespace of its host from now on."""
        self.hosts = hosts
        for name, node in self.processes.items():
            node._command[:0] = hosts.enter(name)

    def near(self, host: str) -> list[str]:
        """Return the node addresses that the clients on a host know."""
        regions = self.topology.regions
        region = regions[0 if host == CLIENT else -1]
        nodes = self.processes.values()
        if host in self.processes or len(regions) == 1:
            return self.addresses
        return [node.address for node in nodes if node.member.region == region]

    def ask(
        self,
        *question: str,
        about: Mapping[str, list[str] | None] | None = None,
        host: str = CLIENT,
    ) -> str:
        """Run a query of ``remote_queries.py`` on a host, and return its output."""
        done = subprocess.run(
            [
                *self.hosts.enter(host),
                sys.executable,
                "-m",
                "tests.support.network.remote_queries",
                *question,
                *self.near(host),
            ],
            input=json.dumps(about),
            capture_output=True,
            text=True,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    def wait_until_caught_up(self) -> None:
        """Wait until every node responds, is connected to all others, and has caught up."""
        watch = Stopwatch()
        while True:
            problem = self.ask("problem")
            if not problem:
                return
            assert not watch.is_past(READY_SECONDS), problem
            for node in self.processes.values():
                node.check()
            time.sleep(0.2)

    @contextmanager
    def probing(
        self, host: str = CLIENT, threads: int = 4, sloppy: bool = False
    ) -> Iterator[Probes]:
        """Run clients on a host that keep writing and reading keys prefixed with its name.

        Only ``sloppy`` reads are available on a side that has fewer than ``r`` of a key's owners.
        """
        command = [*self.hosts.enter(host), sys.executable, "-m", "tests.support.processes.traffic"]
        command += [",".join(self.near(host)), host, str(threads), "sloppy" if sloppy else ""]
        with FairClock() as clock, Probes(command, self.folder / f"{host}.told", clock) as probes:
            probes.wait_for_first()
            yield probes

    def put(self, wanted: Wanted, host: str = CLIENT) -> None:
        """Put every value of every key, without a context."""
        self.ask("put", about=wanted, host=host)

    def get(self, keys: Iterable[str], host: str = CLIENT) -> dict[str, list[str]]:
        """Get the values of these keys, with the table's read quorum."""
        values: dict[str, list[str]] = json.loads(
            self.ask("get", about=dict.fromkeys(keys), host=host)
        )
        return values

    def delete(self, seen: dict[str, list[str]], host: str = CLIENT) -> None:
        """Delete keys, using the contexts returned by ``contexts``."""
        self.ask("delete", about=seen, host=host)

    def contexts(self, keys: Iterable[str]) -> dict[str, list[str]]:
        """Return the current context of each key, which is needed to delete it."""
        contexts: dict[str, list[str]] = json.loads(self.ask("contexts", about=dict.fromkeys(keys)))
        return contexts

    def hints(self, host: str = CLIENT) -> int:
        """Return the number of hints on the nodes that this host can reach."""
        return int(self.ask("hints", host=host))

    def fill(self, count: int) -> Wanted:
        """Put ``count`` keys, and return their expected values."""
        wanted: Wanted = {f"key-{number}": [f"value {number}"] for number in range(count)}
        self.put(wanted)
        return wanted

    def wait_until_alike(self, wanted: Wanted, patience_seconds: float) -> float:
        """Wait until all owners have the expected values, and return the time of convergence."""
        output = self.ask("alike", str(patience_seconds), about=wanted)
        at, unlike, problem = json.loads(output)
        assert not problem, problem
        assert not unlike, (
            f"{len(unlike)} of {len(wanted)} keys have not converged after {patience_seconds} s, "
            f"for example {unlike[0]}"
        )
        return float(at)


@contextmanager
def network_cluster(
    nodes: int = 3, n: int = 3, zones: Sequence[str] = ("",), regions: Sequence[str] = ("",)
) -> Iterator[NetworkCluster]:
    """Yield a ready cluster with data on disk, and two hosts for clients.

    Nodes are assigned to zones and regions round-robin.
    """
    names = list(NAMES[:nodes])
    with (
        Hosts([*names, CLIENT, OTHER_CLIENT]) as hosts,
        TemporaryDirectory(prefix="kvorum-test-") as temporary,
    ):
        members = tuple(
            Member(
                index + 1,
                name,
                hosts.address[name],
                PORT,
                zones[index % len(zones)],
                region=regions[index % len(regions)],
            )
            for index, name in enumerate(names)
        )
        topology = make_topology(
            members, n, 64, os.urandom(ENTROPY_BYTES), default_durability=Durability.ONE
        )
        options = ["--allow-insecure-network"]
        with NetworkCluster(topology, Path(temporary), ON_DISK, options) as cluster:
            cluster.enter(hosts)
            cluster.start()
            try:
                cluster.wait_until_caught_up()
                yield cluster
            except BaseException:
                for node in cluster.processes.values():
                    sys.stdout.write(f"--- log of {node.name}\n{node.log_tail()}\n")
                raise
