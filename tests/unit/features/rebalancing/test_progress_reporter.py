"""A former owner reports a partition as drained only when all owners have its data on disk."""

import pytest

from kvorum.features.rebalancing.feature import Rebalancing
from kvorum.features.rebalancing.progress_reporter import ProgressReporter
from kvorum.model.cluster.topology import encode_topology
from kvorum.model.records.hint import Hint
from kvorum.protocol.replicas.partition_state import Partition
from kvorum.storage.engine import EngineFailed
from tests.support.fakes.wired_nodes import Cluster
from tests.support.members import with_entry

SECOND = 1_000_000


class DrainingReplica:
    """A partition that has moved from members 1, 2 and 3 to 1, 4 and 5. Member 2 is draining it."""

    def __init__(self, value: bytes = b"book", volatile: tuple[int, ...] = ()) -> None:
        cluster = self.cluster = Cluster(count=5, volatile=volatile)
        ring = cluster[1].ring
        self.number = ring.partition_of_engine_key(cluster[1].key())
        topology = with_entry(cluster[1].topology, self.number, owners=(1, 2, 3), fallbacks=(4, 5))
        self.apply_topology(encode_topology(topology))
        if value:
            cluster[1].put(value=value, w=3)
            cluster.sync()
        moved = with_entry(topology, self.number, owners=(1, 4, 5), fallbacks=(), keepers=(2, 3))
        self.apply_topology(encode_topology(moved))
        self.reporter = ProgressReporter(
            cluster[2].node, cluster[2].node.feature(Rebalancing).controller
        )

    def apply_topology(self, document: bytes) -> None:
        for harness in self.cluster.nodes.values():
            harness.node.topology_sync.learn_topology(document)
            harness.node.reconfiguration.apply_newest()
        self.cluster.settle()

    @property
    def partition(self) -> Partition:
        return self.cluster[2].node.partitions.get(self.number)

    def is_drained(self) -> bool:
        """Check whether the partition is drained, then deliver the messages without syncing any
        disk.
        """
        self.reporter.record_puts_in_flight()
        drained = self.reporter.is_drained(self.partition)
        self.cluster.settle()
        return drained


@pytest.mark.parametrize("lost", [True, False])
def test_drain_confirmation_is_retried_after_an_owner_disconnects(lost: bool) -> None:
    draining = DrainingReplica()
    cluster = draining.cluster
    cluster.advance(3 * SECOND)
    assert not draining.is_drained()
    if lost:
        cluster.lose(2, 5)
    cluster.sync()
    assert draining.is_drained() is not lost
    if lost:
        cluster.join(2, 5)
        assert draining.partition.unsynced_owners == (5,)
        cluster.advance(3 * SECOND)
        assert not draining.is_drained()
        cluster.sync()
        assert draining.is_drained()


def test_partition_is_not_drained_while_it_has_undelivered_hints() -> None:
    draining = DrainingReplica()
    cluster, key = draining.cluster, draining.cluster[2].key()
    cluster.advance(3 * SECOND)
    draining.is_drained()
    cluster.sync()
    assert draining.is_drained()
    stored = cluster[2].store.get(key)
    hint = Hint(1, 0, 1, (5,), stored).encode()
    cluster[2].node.hints._write(key, (5,), 1, hint)
    assert not draining.is_drained()


def test_partition_is_not_drained_before_hints_are_loaded() -> None:
    """Scanning for hints instead would crash a node whose engine is unavailable."""
    draining = DrainingReplica()
    node = draining.cluster[2].node
    draining.cluster.advance(3 * SECOND)
    draining.is_drained()
    draining.cluster.sync()
    assert draining.is_drained()
    node.hints.loaded = False

    def fail(*_: object) -> list[tuple[bytes, bytes]]:
        raise EngineFailed("the server is gone")

    node.store.scan = fail
    assert not draining.reporter.is_drained(draining.partition)


def test_drain_confirmation_is_retried_after_an_owner_rejects_it() -> None:
    draining = DrainingReplica()
    cluster = draining.cluster
    cluster.advance(3 * SECOND)
    buffer = cluster[5].store.buffer
    buffer.fail("the disk is full")
    assert not draining.is_drained()
    buffer.failed = None
    cluster.sync()
    assert not draining.is_drained()
    cluster.sync()
    assert draining.is_drained()
