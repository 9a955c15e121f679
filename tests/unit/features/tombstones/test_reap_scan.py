"""Scans find tombstones and expired records that did not fit into the list of reap candidates."""

from collections.abc import Callable

import pytest

from kvorum.config import NodeConfig
from kvorum.features.tombstones.feature import TombstoneReaper
from kvorum.features.tombstones.reap_scan import FREE_CANDIDATES_MIN, SCAN_PAUSE_MIN_US
from kvorum.model.records.liveness import is_live
from kvorum.model.records.stored_record import record_offset
from kvorum.protocol.replicas import record_store
from kvorum.protocol.replicas.catch_up import decode_checkpoint
from kvorum.protocol.replicas.record_store import NOW, REAP_CANDIDATES_MAX
from kvorum.storage.engine import EngineFailed
from kvorum.wire.client_frames import TOMBSTONE
from tests.support.fakes.recording import OneNode
from tests.support.fakes.wired_nodes import Cluster

SECOND = 1_000_000
MANY = REAP_CANDIDATES_MAX + 150
QUICK = NodeConfig(max_clock_skew_ms=100)


def sort_key(number: int) -> bytes:
    return b"%05d" % number


def fill(
    cluster: Cluster, count: int, flags: int = TOMBSTONE, ttl: int = 0, first: int = 0, w: int = 2
) -> None:
    """Write ``count`` tombstones or expiring values to a single partition."""
    for number in range(first, first + count):
        cluster[1].put(b"alice", b"", sort_key=sort_key(number), flags=flags, ttl=ttl, w=w)
        cluster.settle()
    cluster.sync()


def record_counts(cluster: Cluster) -> list[int]:
    """Return the number of records on each node."""
    return [
        len(harness.store.scan(b"\x01", b"\x02", 10 * MANY)) for harness in cluster.nodes.values()
    ]


def reap_backlog(cluster: Cluster) -> list[tuple[int, int]]:
    """Return each node's number of reap candidates, and of partitions whose list overflowed."""
    statuses = [harness.node.status(1) for harness in cluster.nodes.values()]
    return [(status.deletes_noted, status.partitions_unlisted) for status in statuses]


def scanned(cluster: Cluster) -> list[int]:
    return [harness.env.counters.records_scanned for harness in cluster.nodes.values()]


def test_tombstone_backlog_is_removed_only_after_an_outage_ends() -> None:
    cluster = Cluster()
    cluster.stop(3)
    fill(cluster, MANY)
    cluster.live(20)
    assert record_counts(cluster)[:2] == [MANY] * 2
    assert reap_backlog(cluster)[:2] == [(REAP_CANDIDATES_MAX, 1)] * 2
    assert scanned(cluster) == [0] * 3, "no scan runs while the candidate list is full"
    for other in (1, 2):
        cluster.join(other, 3)
        cluster.join(3, other)
    for _ in range(24):
        cluster.live(5)
        if record_counts(cluster) == [0] * 3:
            break
    assert record_counts(cluster) == [0] * 3
    assert reap_backlog(cluster) == [(0, 0)] * 3


def test_all_expired_records_are_removed() -> None:
    cluster = Cluster(config=QUICK)
    fill(cluster, MANY, flags=0, ttl=2 * SECOND)
    assert reap_backlog(cluster) == [(0, 0)] * 3
    cluster.live(1)
    assert scanned(cluster) == [0] * 3
    cluster.live(30)
    assert record_counts(cluster) == [0] * 3
    assert not any(harness.node.records.due for harness in cluster.nodes.values())


def test_data_of_expired_values_is_dropped_while_a_region_is_unavailable(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Twice, more records expire than the candidate list can hold."""
    monkeypatch.setattr(record_store, "EXPIRED_DATA_GRACE_US", SECOND)
    cluster = Cluster(2, 1, config=QUICK, regions=("eu", "us"))
    cluster.stop(2)
    for first in (0, MANY):
        fill(cluster, MANY, flags=0, ttl=2 * SECOND, first=first, w=1)
        cluster.live(12)
        rows = cluster[1].store.scan(b"\x01", b"\x02", 10 * MANY)
        assert len(rows) == first + MANY
        assert not any(is_live(stored, record_offset(stored), 0) for _, stored in rows)
    before = scanned(cluster)
    cluster.live(20)
    assert scanned(cluster) == before, "there is nothing left to drop"


def test_expiry_scans_pause_between_runs() -> None:
    """When records expire continuously, each scan collects a batch of them."""
    cluster = Cluster(config=QUICK)
    for harness in cluster.nodes.values():
        harness.node.records.expiring.bytes_max = 0
    for number in range(40):
        fill(cluster, 1, flags=0, ttl=SECOND, first=number)
        cluster.live(0.5)
    scans = 20 * SECOND // SCAN_PAUSE_MIN_US + 1
    assert all(0 < count <= scans * 40 // 2 for count in scanned(cluster))
    cluster.live(20)
    assert record_counts(cluster) == [0] * 3


def test_tombstone_scan_schedule_survives_a_clean_restart() -> None:
    harness = OneNode(count=1, n=1)
    for number in range(MANY):
        harness.put(b"alice", b"", sort_key=sort_key(number), flags=TOMBSTONE)
    harness.put(b"bob", b"", ttl=50 * SECOND)
    harness.sync()
    due = dict(harness.node.records.due)
    assert sorted(due.values())[0] == NOW
    queued = harness.node.records.expiring.items()
    assert len(due) == len(queued) == 1
    harness.restart()
    assert harness.node.records.expiring.items() == queued
    assert harness.node.records.due == due
    for _ in range(200):
        harness.advance(SECOND // 2)
        harness.sync()
    assert harness.store.scan(b"\x01", b"\x02", MANY) == []


def test_checkpoint_of_an_earlier_release_schedules_scans_for_expiring_values() -> None:
    harness = OneNode(count=1, n=1, config=QUICK)
    harness.put(b"bob", b"", ttl=SECOND)
    checkpoint = decode_checkpoint(harness.node.checkpoint())
    checkpoint.expiry = None
    harness.node.records.expiring.remove_earliest(1)
    harness.node.records.restore_candidates(checkpoint)
    for _ in range(20):
        harness.advance(SECOND // 2)
        harness.sync()
    assert harness.store.scan(b"\x01", b"\x02", MANY) == []


def test_full_expiry_queue_keeps_the_earliest_keys_and_scans_for_the_others() -> None:
    cluster = Cluster(config=QUICK)
    for harness in cluster.nodes.values():
        harness.node.records.expiring.bytes_max = 1_000
    fill(cluster, 20, flags=0, ttl=10 * SECOND)
    fill(cluster, 2, flags=0, ttl=SECOND, first=20)
    cluster.live(8)
    assert (record_counts(cluster), scanned(cluster)) == ([20] * 3, [0] * 3)
    cluster.live(20)
    assert record_counts(cluster) == [0] * 3


def node_with_paused_scan() -> tuple[OneNode, int]:
    """Return a node whose scan is paused because its candidate list is full, and the partition."""
    harness = OneNode()  # The peers are not connected.
    for number in range(MANY + REAP_CANDIDATES_MAX):
        harness.put(b"alice", b"", sort_key=sort_key(number), flags=TOMBSTONE, w=1)
    (partition,) = harness.node.records.due
    candidates = harness.node.records.unreaped[partition]
    for key in list(candidates)[: FREE_CANDIDATES_MIN + 1]:
        del candidates[key]
    harness.advance(5 * SECOND)
    assert list(harness.node.feature(TombstoneReaper).scan.scanners) == [partition]
    assert harness.node.records.candidate_capacity(partition) < FREE_CANDIDATES_MIN
    return harness, partition


def make_room(harness: OneNode, partition: int) -> None:
    del harness.node.records.unreaped[partition]
    harness.advance(2 * SECOND)


@pytest.mark.long
def test_paused_tombstone_scan_resumes_where_it_stopped() -> None:
    harness, partition = node_with_paused_scan()
    position = harness.node.feature(TombstoneReaper).scan.scanners[partition][0].at
    make_room(harness, partition)
    assert harness.node.feature(TombstoneReaper).scan.scanners[partition][0].at > position


def failing_scan(*_: object) -> list[tuple[bytes, bytes]]:
    raise EngineFailed("found by a test")


def break_engine(harness: OneNode, partition: int) -> None:
    harness.store.scan_runs = failing_scan


def lose_partition(harness: OneNode, partition: int) -> None:
    harness.node.partitions.owned[partition] = -1


@pytest.mark.parametrize("trouble", [break_engine, lose_partition])
def test_failed_tombstone_scan_is_restarted_later(
    trouble: Callable[[OneNode, int], None],
) -> None:
    harness, partition = node_with_paused_scan()
    scan, owned = harness.store.scan_runs, harness.node.partitions.owned[partition]
    trouble(harness, partition)
    make_room(harness, partition)
    assert harness.node.feature(TombstoneReaper).scan.scanners == {}
    assert harness.node.records.due == {partition: NOW}
    harness.store.scan_runs = scan
    harness.node.partitions.owned[partition] = owned
    harness.advance(2 * SECOND)
    assert harness.node.records.unreaped[partition]
