"""Scans find tombstones and expired records that did not fit into the list of reap candidates."""

from collections.abc import Callable

import pytest

from kvorum.config import NodeConfig
from kvorum.features.tombstones.feature import TombstoneReaper
from kvorum.features.tombstones.reap_scan import FREE_CANDIDATES_MIN, SCAN_PAUSE_MIN_US
from kvorum.model.records.record import holds_value
from kvorum.model.records.stored_record import record_offset
from kvorum.protocol.replicas import record_store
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


def held(cluster: Cluster) -> list[int]:
    """Return the number of records on each node."""
    return [len(one.store.scan(b"\x01", b"\x02", 10 * MANY)) for one in cluster.nodes.values()]


def waiting(cluster: Cluster) -> list[tuple[int, int]]:
    """Return each node's number of reap candidates, and of partitions whose list overflowed."""
    answers = [one.node.status(1) for one in cluster.nodes.values()]
    return [(answer.deletes_noted, answer.partitions_unlisted) for answer in answers]


def scanned(cluster: Cluster) -> list[int]:
    return [one.env.counters.records_scanned for one in cluster.nodes.values()]


def test_deletes_of_a_long_absence_all_go_and_nothing_is_read_meanwhile() -> None:
    cluster = Cluster()
    cluster.stop(3)
    fill(cluster, MANY)
    cluster.live(20)
    assert held(cluster)[:2] == [MANY] * 2
    assert waiting(cluster)[:2] == [(REAP_CANDIDATES_MAX, 1)] * 2
    assert scanned(cluster) == [0] * 3, "there is no room for what would be found"
    for other in (1, 2):
        cluster.join(other, 3)
        cluster.join(3, other)
    for _ in range(24):
        cluster.live(5)
        if held(cluster) == [0] * 3:
            break
    assert held(cluster) == [0] * 3
    assert waiting(cluster) == [(0, 0)] * 3


def test_all_that_expires_goes() -> None:
    cluster = Cluster(config=QUICK)
    fill(cluster, MANY, flags=0, ttl=2 * SECOND)
    assert waiting(cluster) == [(0, 0)] * 3
    cluster.live(1)
    assert scanned(cluster) == [0] * 3
    cluster.live(30)
    assert held(cluster) == [0] * 3
    assert not any(one.node.records.due for one in cluster.nodes.values())


def test_data_of_all_that_has_expired_goes_while_another_region_is_away(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Twice, more records expire than the candidate list can hold."""
    monkeypatch.setattr(record_store, "EXPIRED_DATA_GRACE_US", SECOND)
    cluster = Cluster(2, 1, config=QUICK, regions=("eu", "us"))
    cluster.stop(2)
    for first in (0, MANY):
        fill(cluster, MANY, flags=0, ttl=2 * SECOND, first=first, w=1)
        cluster.live(12)
        kept = cluster[1].store.scan(b"\x01", b"\x02", 10 * MANY)
        assert len(kept) == first + MANY
        assert not any(holds_value(copy, record_offset(copy), 0) for _, copy in kept)
    before = scanned(cluster)
    cluster.live(20)
    assert scanned(cluster) == before, "there is nothing left to drop"


def test_walks_for_expiry_rest_between() -> None:
    """When records expire continuously, each scan collects a batch of them."""
    cluster = Cluster(config=QUICK)
    for number in range(40):
        fill(cluster, 1, flags=0, ttl=SECOND, first=number)
        cluster.live(0.5)
    walks = 20 * SECOND // SCAN_PAUSE_MIN_US + 1
    assert all(each <= walks * 40 // 2 for each in scanned(cluster))
    cluster.live(20)
    assert held(cluster) == [0] * 3


def test_what_is_due_is_known_after_a_clean_stop() -> None:
    one = OneNode(count=1, n=1)
    for number in range(MANY):
        one.put(b"alice", b"", sort_key=sort_key(number), flags=TOMBSTONE)
    one.put(b"bob", b"", ttl=50 * SECOND)
    one.sync()
    due = dict(one.node.records.due)
    assert sorted(due.values())[0] == NOW
    assert len(due) == 2
    one.restart()
    assert one.node.records.due == due
    for _ in range(200):
        one.advance(SECOND // 2)
        one.sync()
    assert one.store.scan(b"\x01", b"\x02", MANY) == []


def walking() -> tuple[OneNode, int]:
    """Return a node whose scan is paused because its candidate list is full, and the partition."""
    one = OneNode()  # The peers are not connected.
    for number in range(MANY + REAP_CANDIDATES_MAX):
        one.put(b"alice", b"", sort_key=sort_key(number), flags=TOMBSTONE, w=1)
    (partition,) = one.node.records.due
    noted = one.node.records.unreaped[partition]
    for key in list(noted)[: FREE_CANDIDATES_MIN + 1]:
        del noted[key]
    one.advance(5 * SECOND)
    assert list(one.node.feature(TombstoneReaper).scan.scanners) == [partition]
    assert one.node.records.candidate_capacity(partition) < FREE_CANDIDATES_MIN
    return one, partition


def make_room(one: OneNode, partition: int) -> None:
    del one.node.records.unreaped[partition]
    one.advance(2 * SECOND)


def test_a_walk_goes_on_where_it_stood() -> None:
    one, partition = walking()
    at = one.node.feature(TombstoneReaper).scan.scanners[partition].at
    make_room(one, partition)
    assert one.node.feature(TombstoneReaper).scan.scanners[partition].at > at


def broken(*_: object) -> list[tuple[bytes, bytes]]:
    raise EngineFailed("found by a test")


def break_engine(one: OneNode, partition: int) -> None:
    one.store.scan = broken


def lose_copy(one: OneNode, partition: int) -> None:
    one.node.partitions.owned[partition] = -1


@pytest.mark.parametrize("trouble", [break_engine, lose_copy])
def test_a_walk_that_meets_trouble_is_begun_anew_later(
    trouble: Callable[[OneNode, int], None],
) -> None:
    one, partition = walking()
    scan, owned = one.store.scan, one.node.partitions.owned[partition]
    trouble(one, partition)
    make_room(one, partition)
    assert one.node.feature(TombstoneReaper).scan.scanners == {}
    assert one.node.records.due == {partition: NOW}
    one.store.scan = scan
    one.node.partitions.owned[partition] = owned
    one.advance(2 * SECOND)
    assert one.node.records.unreaped[partition]
