"""Starts the cluster of a soak run, and injects one fault at a time."""

import os
import shutil
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import count
from pathlib import Path
from random import Random

from kvorum.cli.local.scale import node_name
from kvorum.cli.node.child_processes import NodePorts
from kvorum.client.net.addresses import Address
from kvorum.model.cluster.topology import ENTROPY_BYTES, Member, make_topology
from tests.cluster.test_rebalancing import wait_until_settled
from tests.support.processes.cluster import NodeFailed, NodeProcess, RunningCluster
from tests.support.processes.ports import free_port_range
from tests.support.soak.journal import TIMEOUT_SECONDS, Journal
from tests.support.soak.workloads import retrying
from tests.support.waiting import Stopwatch, wait_for

# This node is never killed and never leaves, because a new process would hide a leak.
SURVIVOR = "a"
HOST = "127.0.0.1"
PARTITIONS = 64
# With the default size, the write buffer and the log would grow for most of an hour.
SETTINGS = "flush_bytes = 1_048_576\n"


def _free_ports() -> tuple[int, NodePorts]:
    first = free_port_range(3)
    return first, NodePorts(http=first + 1, dynamodb=first + 2)


def wait_until_ready(cluster: RunningCluster) -> None:
    """Wait until all nodes have caught up. The cluster's own timeout ignores a busy machine."""
    watch = Stopwatch()
    while True:
        try:
            return cluster.wait_until_ready(whole=True)
        except NodeFailed:
            has_exited = not all(node.running for node in cluster.processes.values())
            if has_exited or watch.is_past(TIMEOUT_SECONDS):
                raise


@contextmanager
def secure_cluster(folder: Path, nodes: int, cluster_file: Path) -> Iterator[RunningCluster]:
    """Yield a ready cluster, whose logs and data remain in ``folder`` afterwards."""
    folder.mkdir()
    settings = folder / "settings.toml"
    settings.write_text(SETTINGS)
    native, ports = zip(*(_free_ports() for _ in range(nodes)), strict=True)
    members = tuple(Member(at + 1, node_name(at), HOST, port) for at, port in enumerate(native))
    topology = make_topology(members, 3, PARTITIONS, os.urandom(ENTROPY_BYTES))
    options = ["--config", str(settings)]
    with RunningCluster(topology, folder, "lmdb", options, ports, str(cluster_file)) as cluster:
        cluster.start()
        wait_until_ready(cluster)
        yield cluster


class Faults:
    """``pause_seconds`` is both the pause before each fault and the longest outage of a node."""

    def __init__(
        self, cluster: RunningCluster, journal: Journal, random: Random, pause_seconds: float
    ) -> None:
        self._cluster = cluster
        self._journal = journal
        self._random = random
        self._pause_seconds = pause_seconds
        self._names = map(node_name, count(len(cluster.processes)))
        self.counts: Counter[str] = Counter()

    def run_cycle(self) -> None:
        """Inject each kind of fault once, in random order, but the join before the leave."""
        faults = [self.join, self.leave]
        for fault in (self.kill, self.freeze):
            faults.insert(self._random.randint(0, len(faults)), fault)
        for fault in faults:
            time.sleep(self._pause_seconds)
            self._journal.raise_if_aborted()
            fault()
            wait_until_ready(self._cluster)
            self.counts[fault.__name__] += 1

    def _victim(self) -> NodeProcess:
        nodes = self._cluster.processes
        return nodes[self._random.choice([name for name in nodes if name != SURVIVOR])]

    def _outage_seconds(self) -> float:
        return self._random.uniform(0.1, 1) * self._pause_seconds

    def kill(self) -> None:
        node, seconds = self._victim(), self._outage_seconds()
        self._journal.say(f"killing {node.name} for {seconds:.1f} s")
        node.check()
        node.kill()
        time.sleep(seconds)
        node.start()

    def freeze(self) -> None:
        node = self._random.choice(list(self._cluster.processes.values()))
        seconds = self._outage_seconds()
        self._journal.say(f"freezing {node.name} for {seconds:.1f} s")
        node.pause()
        time.sleep(seconds)
        node.resume()

    def join(self) -> None:
        name, (port, ports) = next(self._names), _free_ports()
        self._journal.say(f"{name} joins")
        self._cluster.add_node(name, Address(HOST, port), ports)
        self._wait_for_rebalancing()

    def leave(self) -> None:
        node = self._victim()
        self._journal.say(f"{node.name} leaves")
        node.wanted = False
        with self._cluster.connect(SURVIVOR, timeout_seconds=TIMEOUT_SECONDS) as client:
            retrying(client.change_member, node.name, "leave")
        wait_for(f"the exit of {node.name}", lambda: not node.running, TIMEOUT_SECONDS)
        assert node.wait() == 0, node.log_tail()
        del self._cluster.processes[node.name]
        self._wait_for_rebalancing()
        shutil.rmtree(node.data)

    def _wait_for_rebalancing(self) -> None:
        cluster = self._cluster
        retrying(wait_until_settled, cluster, *cluster.processes, timeout_seconds=TIMEOUT_SECONDS)
        cluster.save_topology()
