"""Moves a cluster with atomic tables to another data center while applications use it."""

import threading
from itertools import takewhile

import kvorum
from kvorum.client.net.addresses import Address
from kvorum.local.child_processes import free_ports
from kvorum.model.cluster.regions import primary_region_of
from tests.support.processes.cluster import ON_DISK, RunningCluster, running_cluster
from tests.support.waiting import wait_until

INCREMENTS_PER_STEP = 20  # The number of successful increments to wait for between steps.


class Counter:
    """A thread that repeatedly increments a counter in an atomic table."""

    def __init__(self, cluster: RunningCluster) -> None:
        self._client = cluster.connect()
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._count, name="counter")
        self.added = 0  # The number of acknowledged increments.
        self.unknown = 0

    def _count(self) -> None:
        with self._client as client:
            table = client.table("stock")
            while not self._over.is_set():
                try:
                    table.add("sold")
                    self.added += 1
                except kvorum.OutcomeUnknown:
                    self.unknown += 1
                except kvorum.KvorumError:
                    pass  # The increment was refused, so it does not count.
                self._over.wait(0.002)

    def __enter__(self) -> "Counter":
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        self._thread.join()

    def wait_for(self, more: int) -> None:
        target = self.added + more
        wait_until(lambda: self.added >= target, "nothing can be added", 60)


def primary_region(client: kvorum.Client) -> str:
    topology = client.learn_topology()
    return primary_region_of(topology.members, topology.voters)


def test_atomic_tables_move_to_another_data_center_while_they_are_used() -> None:
    """Every increment is applied exactly once, and a change feed consumer misses none of them."""
    with running_cluster(3, ON_DISK, partitions=16) as cluster:
        with cluster.connect() as client:
            client.create_table("stock", resolution="atomic")
            client.table("stock").put("first", b"0")
            assert next(client.table("stock").changes("billing")).key == b"first"
        for name in "def":
            cluster.add_node(name, Address("127.0.0.1", free_ports(1)[0]), region="us")
        cluster.wait_until_ready(whole=True)
        with Counter(cluster) as counter, cluster.connect("d") as client:
            counter.wait_for(INCREMENTS_PER_STEP)
            client.change_member("us", "home")
            wait_until(lambda: primary_region(client) == "us", "us does not become home", 60)
            counter.wait_for(INCREMENTS_PER_STEP)
            client.change_member("home", "leave", of_region=True)
            leaving = [cluster.processes.pop(name) for name in "abc"]
            wait_until(
                lambda: not any(node.running for node in leaving), "home does not leave", 120
            )
            counter.wait_for(INCREMENTS_PER_STEP)
        with cluster.connect() as client:
            table = client.table("stock")
            total = int(table.get("sold").value)
            assert counter.added <= total <= counter.added + counter.unknown
            feed_values = (
                int(change.value) for change in table.changes("billing") if change.key == b"sold"
            )
            sums = [*takewhile(lambda value: value != total, feed_values), total]
            assert sorted({*sums}) == list(range(1, total + 1))
