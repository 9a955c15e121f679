"""A cluster whose nodes are on hosts of their own, and what its clients there meet.

with network_cluster(3) as cluster:
    wanted = cluster.fill(1000)
    with cluster.probing() as probes:
        cluster.hosts.isolate("c", "a", "b")
        ...
        cluster.hosts.heal()
        cluster.wait_until_alike(wanted | probes.wanted(), 10.0)
    probes.requests                   # how each went, and when

Clients are on two hosts, so that both sides of a cut can have some. With two regions, each host is
in one of them, and its clients know only the nodes there.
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

from kvorum.cli.node.child_processes import LocalCluster
from kvorum.model.cluster.topology import ENTROPY_BYTES, Member, make_topology
from kvorum.model.quorum import Durability
from tests.support.network.hosts import Hosts
from tests.support.processes.traffic import Program, Request
from tests.support.replica_comparison import Wanted
from tests.support.waiting import FairClock, Stopwatch, wait_until

PORT = 7401
CLIENT = "client"
OTHER_CLIENT = "other"  # also a client's, so that both sides of a cut can have one
NAMES = "abcdefghi"
READY_SECONDS = 60.0


class Probes(Program):
    """Clients that put and get on a host of their own, and what they have met so far."""

    def __init__(self, command: list[str], file: Path, clock: FairClock) -> None:
        super().__init__(command, file)
        self.clock = clock

    def wait_for_first(self) -> None:
        """Return when something has succeeded: its threads may take a moment to begin."""
        wait_until(self._has_success, "nobody begins")

    def _has_success(self) -> bool:
        assert self._process.poll() is None, f"they have ended: {self._process.returncode}"
        self.look()
        return len(self.failed) < len(self.requests)

    def wanted(self) -> Wanted:
        """What owners should hold of the puts that have ended; of failed ones the same, if any."""
        self.look()
        return {
            each.key: None if each.error else [each.key]
            for each in self.requests
            if each.kind == "put"
        }

    def during(self, start: float, end: float) -> list[Request]:
        """Those that began between two moments, timed by a clock that stands while processes wait.

        Of a busy machine that clock may stand all the while; so the moments are the wall clock's.
        """
        return [
            each._replace(began=began, seconds=self.clock.at(each.ended) - began)
            for each in self.requests
            if start <= each.began < end
            for began in (self.clock.at(each.began),)
        ]

    def longest_gap(self, start: float, end: float) -> float:
        """The longest time between two moments, by the same clock, without any success."""
        times = sorted(each.ended for each in self.requests if not each.error)
        within = [start, *(time for time in times if start < time < end), end]
        moments = map(self.clock.at, within)
        return max(later - earlier for earlier, later in pairwise(moments))


def share_within(operations: list[Request], seconds: float) -> float:
    """Which share of these succeeded in so many seconds."""
    good = sum(not each.error and each.seconds <= seconds for each in operations)
    return good / len(operations)


class NetworkCluster(LocalCluster):
    """Node processes, each on its host."""

    hosts: Hosts

    def enter(self, hosts: Hosts) -> None:
        """From now on every node starts on its own host."""
        self.hosts = hosts
        for name, node in self.processes.items():
            node._command[:0] = hosts.enter(name)

    def near(self, host: str) -> list[str]:
        """The addresses that clients on a host know."""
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
        """One of ``tests.support.network.remote_queries``, put by a client's host; the answer."""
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

    def wait_until_whole(self) -> None:
        """Every node answers, is connected to all others, and has caught up with them."""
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
    def probing(self, host: str = CLIENT, threads: int = 4) -> Iterator[Probes]:
        """Clients on a host that put and get all the while; keys begin with the host's name."""
        command = [*self.hosts.enter(host), sys.executable, "-m", "tests.support.processes.traffic"]
        command += [",".join(self.near(host)), host, str(threads)]
        with FairClock() as clock, Probes(command, self.folder / f"{host}.told", clock) as probes:
            probes.wait_for_first()
            yield probes

    def put(self, wanted: Wanted, host: str = CLIENT) -> None:
        """Put every value of every key, without a context."""
        self.ask("put", about=wanted, host=host)

    def get(self, keys: Iterable[str], host: str = CLIENT) -> dict[str, list[str]]:
        """What the cluster answers for these keys, with the table's r."""
        found: dict[str, list[str]] = json.loads(
            self.ask("get", about=dict.fromkeys(keys), host=host)
        )
        return found

    def delete(self, seen: dict[str, list[str]], host: str = CLIENT) -> None:
        """Delete keys by the contexts that ``contexts`` has found."""
        self.ask("delete", about=seen, host=host)

    def contexts(self, keys: Iterable[str]) -> dict[str, list[str]]:
        """What a client must have seen of each key to delete it."""
        found: dict[str, list[str]] = json.loads(self.ask("contexts", about=dict.fromkeys(keys)))
        return found

    def hints(self, host: str = CLIENT) -> int:
        """How many hints those nodes keep that this host can ask."""
        return int(self.ask("hints", host=host))

    def fill(self, count: int) -> Wanted:
        """Put so many keys; what owners should hold of them."""
        wanted: Wanted = {f"key-{number}": [f"value {number}"] for number in range(count)}
        self.put(wanted)
        return wanted

    def wait_until_alike(self, wanted: Wanted, patience_seconds: float) -> float:
        """Wait until every owner itself holds what is wanted; the wall clock's time then."""
        said = self.ask("alike", str(patience_seconds), about=wanted)
        at, unlike, problem = json.loads(said)
        assert not problem, problem
        assert not unlike, (
            f"{len(unlike)} of {len(wanted)} keys are unlike after {patience_seconds} s, "
            f"as {unlike[0]}"
        )
        return float(at)


@contextmanager
def network_cluster(
    nodes: int = 3, n: int = 3, zones: Sequence[str] = ("",), regions: Sequence[str] = ("",)
) -> Iterator[NetworkCluster]:
    """A cluster that is ready, with data on disks, and two hosts for clients beside it.

    Its nodes are in zones and regions in turn.
    """
    names = list(NAMES[:nodes])
    with (
        Hosts([*names, CLIENT, OTHER_CLIENT]) as hosts,
        TemporaryDirectory(prefix="kvorum-test-") as temporary,
    ):
        members = tuple(
            Member(
                place + 1,
                name,
                hosts.address[name],
                PORT,
                zones[place % len(zones)],
                region=regions[place % len(regions)],
            )
            for place, name in enumerate(names)
        )
        topology = make_topology(
            members, n, 64, os.urandom(ENTROPY_BYTES), default_durability=Durability.ONE
        )
        options = ["--allow-insecure-network"]
        with NetworkCluster(topology, Path(temporary), "lmdb", options) as cluster:
            cluster.enter(hosts)
            cluster.start()
            try:
                cluster.wait_until_whole()
                yield cluster
            except BaseException:
                for node in cluster.processes.values():
                    sys.stdout.write(f"--- log of {node.name}\n{node.log_tail()}\n")
                raise
