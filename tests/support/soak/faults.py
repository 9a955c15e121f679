"""Starts the cluster of a soak run, and injects one fault at a time."""

import os
import shutil
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, contextmanager
from itertools import count
from pathlib import Path
from random import Random

from kvorum.client.net.addresses import Address
from kvorum.local.child_processes import NodePorts, node_name
from kvorum.model.cluster.topology import ENTROPY_BYTES, Member, make_topology
from tests.cluster.test_rebalancing import wait_until_settled
from tests.support.damage.faults import damage_a_file, read_files
from tests.support.damage.healing import Healing, paused, refills_of
from tests.support.processes.cluster import ON_DISK, NodeFailed, NodeProcess, RunningCluster
from tests.support.processes.ports import free_port_range
from tests.support.processes.shim import Shim
from tests.support.soak.journal import TIMEOUT_SECONDS, Journal
from tests.support.soak.workloads import retrying
from tests.support.waiting import Stopwatch, wait_for

# This node is never killed, damaged or removed, because a new process would hide a leak.
SURVIVOR = "a"
HOST = "127.0.0.1"
PARTITIONS = 64
SETTINGS = (
    # With the default sizes, the write buffer, the log and the cache would grow for most of an
    # hour, which the check of growth could not tell from a leak.
    "flush_bytes = 1_048_576\nrocksdb_cache_bytes = 1_048_576\nrefills_per_day_max = 1000\n"
)
# All exceed the tolerated clock skew, and the last one also exceeds the retention of changes.
CLOCK_ERRORS_SECONDS = (30, 3600, 25 * 3600)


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
    with RunningCluster(topology, folder, ON_DISK, options, ports, str(cluster_file)) as cluster:
        cluster.start()
        wait_until_ready(cluster)
        yield cluster


class Faults:
    """``pause_seconds`` is both the pause before each fault and the longest outage of a node."""

    def __init__(
        self,
        cluster: RunningCluster,
        shim: Shim,
        journal: Journal,
        random: Random,
        pause_seconds: float,
    ) -> None:
        self._cluster = cluster
        self._shim = shim
        self._journal = journal
        self._random = random
        self._pause_seconds = pause_seconds
        self._names = map(node_name, count(len(cluster.processes)))
        self.counts: Counter[str] = Counter()

    def run_cycle(self) -> None:
        """Inject each kind of fault once, in random order, but the join before the leave."""
        faults = [self.join, self.leave]
        for fault in (self.kill, self.freeze, self.damage, self.wrong_clock):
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

    def damage(self) -> None:
        """Damage a file of a running or killed node, and wait until its files are intact again."""
        node, state = self._victim(), self._random.choice(("running", "killed"))
        refills = refills_of(node)
        with paused(node):
            earlier = read_files(node.data)
        time.sleep(self._outage_seconds())  # The files change, so that one can be rolled back.
        node.check()
        if state == "killed":
            node.kill()
        with paused(node):
            # A separate generator keeps the contents of the files from changing the later faults.
            kind, place = damage_a_file(node.data, earlier, Random(self._random.random()))
        self._journal.say(f"damaging the {state} node {node.name}: {kind} {place}")
        time.sleep(self._outage_seconds())
        if refills_of(node) == refills:
            # A start after a crash reads all files, which saves the wait for the weekly scrub.
            node.kill()
        self._wait_until_healed(node)
        self.counts["refill"] += refills_of(node) - refills

    def _wait_until_healed(self, node: NodeProcess) -> None:
        def remaining_damage() -> list[str]:
            values = healing.stored_values(node)
            return [values] if isinstance(values, str) else []

        cluster = self._cluster
        with cluster.connect(SURVIVOR) as client, closing(Healing(cluster, client)) as healing:
            healing.wait_until_solved(node, lambda: healing.obstacles() or remaining_damage())
            healing.wait_for_health(node)

    def wrong_clock(self) -> None:
        node = self._random.choice(list(self._cluster.processes.values()))
        error_seconds = self._random.choice((-1, 1)) * self._random.choice(CLOCK_ERRORS_SECONDS)
        self._journal.say(f"shifting the clock of {node.name} by {error_seconds:+} s")
        self._set_clock(node, error_seconds)
        time.sleep(self._pause_seconds)
        self._set_clock(node, 0)

    def _set_clock(self, node: NodeProcess, ahead_seconds: int) -> None:
        def is_noticed() -> bool:
            offset_seconds = retrying(client.status, node.name).clock_offset / 1_000_000
            return abs(offset_seconds + ahead_seconds) < 1

        self._shim.set_clock(node.pid, ahead_seconds)
        with self._cluster.connect(SURVIVOR) as client:
            wait_for(f"the clock correction of {node.name}", is_noticed, TIMEOUT_SECONDS)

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
