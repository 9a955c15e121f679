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


class Keeping:
    """A partition that has moved from members 1, 2 and 3 to 1, 4 and 5. Member 2 is draining it."""

    def __init__(self, value: bytes = b"book", volatile: tuple[int, ...] = ()) -> None:
        cluster = self.cluster = Cluster(count=5, volatile=volatile)
        ring = cluster[1].ring
        self.number = ring.partition_of_engine_key(cluster[1].key())
        topology = with_entry(cluster[1].topology, self.number, owners=(1, 2, 3), fallbacks=(4, 5))
        self.follow(encode_topology(topology))
        if value:
            cluster[1].put(value=value, w=3)
            cluster.sync()
        moved = with_entry(topology, self.number, owners=(1, 4, 5), fallbacks=(), keepers=(2, 3))
        self.follow(encode_topology(moved))
        self.reporter = ProgressReporter(
            cluster[2].node, cluster[2].node.feature(Rebalancing).controller
        )

    def follow(self, document: bytes) -> None:
        for one in self.cluster.nodes.values():
            one.node.topology_sync.learn_topology(document)
            one.node.reconfiguration.apply_newest()
        self.cluster.settle()

    @property
    def partition(self) -> Partition:
        return self.cluster[2].node.partitions.get(self.number)

    def is_clean(self) -> bool:
        """Check whether the partition is drained, then deliver the messages without syncing any
        disk.
        """
        self.reporter.record_puts_in_flight()
        clean = self.reporter.is_drained(self.partition)
        self.cluster.settle()
        return clean


@pytest.mark.parametrize("lost", [True, False])
def test_an_owner_that_is_lost_meanwhile_is_asked_again(lost: bool) -> None:
    keeping = Keeping()
    cluster = keeping.cluster
    cluster.advance(3 * SECOND)
    assert not keeping.is_clean()
    if lost:
        cluster.lose(2, 5)
    cluster.sync()
    assert keeping.is_clean() is not lost
    if lost:
        cluster.join(2, 5)
        assert not keeping.is_clean()
        cluster.sync()
        assert keeping.is_clean()


def test_a_hint_has_to_go_home_first() -> None:
    keeping = Keeping()
    cluster, key = keeping.cluster, keeping.cluster[2].key()
    cluster.advance(3 * SECOND)
    keeping.is_clean()
    cluster.sync()
    assert keeping.is_clean()
    held = cluster[2].store.get(key)
    hint = Hint(1, 0, 1, (5,), held).encode()
    cluster[2].node.hints._write(key, (5,), 1, hint)
    assert not keeping.is_clean()


def test_a_keeper_is_not_clean_before_it_knows_its_hints() -> None:
    """Scanning for hints instead would crash a node whose engine is unavailable."""
    keeping = Keeping()
    node = keeping.cluster[2].node
    keeping.cluster.advance(3 * SECOND)
    keeping.is_clean()
    keeping.cluster.sync()
    assert keeping.is_clean()
    node.hints.loaded = False

    def fail(*_: object) -> list[tuple[bytes, bytes]]:
        raise EngineFailed("the server is gone")

    node.store.scan = fail
    assert not keeping.reporter.is_drained(keeping.partition)


def test_an_owner_that_refuses_is_asked_again() -> None:
    keeping = Keeping()
    cluster = keeping.cluster
    cluster.advance(3 * SECOND)
    buffer = cluster[5].store.buffer
    buffer.failed = "the disk is full"
    assert not keeping.is_clean()
    buffer.failed = ""
    cluster.sync()
    assert not keeping.is_clean()
    cluster.sync()
    assert keeping.is_clean()
