"""Tombstones and expired records are found through the due index, whatever happens meanwhile."""

from unittest.mock import Mock

import pytest

from kvorum.base.config import NodeConfig
from kvorum.base.thresholds import EXPIRED_DATA_GRACE_US
from kvorum.model.keyspace import BEYOND_DUE, SPACE_DUE
from kvorum.model.records.liveness import is_live
from kvorum.model.records.stored_record import record_offset
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.protocol.replicas.due_index import EXAMINE
from kvorum.storage.engine import MAX_KEY_BYTES, EngineFailed
from kvorum.wire.client_frames import READ_FIRST, TOMBSTONE
from tests.support.due_rows import queued_keys
from tests.support.fakes.recording import OneNode
from tests.support.fakes.wired_nodes import Cluster

SECOND = 1_000_000
MANY = 400  # More rows than are read at once.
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
    """Return each node's number of reap candidates, and of partitions that await a rebuild."""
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
    assert reap_backlog(cluster)[:2] == [(MANY, 0)] * 2
    assert scanned(cluster) == [0] * 3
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
    assert not any(queued_keys(harness.node.records) for harness in cluster.nodes.values())


def test_data_of_expired_values_is_dropped_while_a_region_is_unavailable(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(EXPIRED_DATA_GRACE_US, "value", SECOND)
    cluster = Cluster(2, 1, config=QUICK, regions=("eu", "us"))
    cluster.stop(2)
    for first in (0, MANY):
        fill(cluster, MANY, flags=0, ttl=2 * SECOND, first=first, w=1)
        cluster.live(12)
        rows = cluster[1].store.scan(b"\x01", b"\x02", 10 * MANY)
        assert len(rows) == first + MANY
        assert not any(is_live(stored, record_offset(stored), 0) for _, stored in rows)
    assert not queued_keys(cluster[1].node.records, EXAMINE), "there is nothing left to drop"


def run(harness: OneNode, seconds: int) -> None:
    for _ in range(4 * seconds):
        harness.advance(SECOND // 4)
        harness.sync()


def node_with_expiring_value(config: NodeConfig = QUICK, key: bytes = b"") -> OneNode:
    harness = OneNode(count=1, n=1, config=config)
    harness.put(sort_key=key, ttl=5 * SECOND)
    run(harness, 1)
    return harness


def row_positions(harness: OneNode) -> list[bytes]:
    return [position for position, _ in harness.store.scan(SPACE_DUE, BEYOND_DUE, MANY)]


def assert_emptied(harness: OneNode) -> None:
    assert harness.store.scan(b"\x01", b"\x02", 1)
    run(harness, 10)
    assert harness.store.scan(b"\x01", BEYOND_DUE, 1) == []


@pytest.mark.parametrize("clean", [True, False])
def test_rows_survive_a_restart_and_need_no_rebuild(clean: bool) -> None:
    harness = node_with_expiring_value()
    harness.put(b"deleted", b"", flags=TOMBSTONE)
    harness.sync()
    status = harness.restart(clean).node.status(1)
    assert (status.deletes_noted, status.partitions_unlisted) == (1, 0)
    assert_emptied(harness)


@pytest.mark.parametrize("is_interrupted", [False, True])
def test_rows_are_rebuilt_after_a_start_that_did_not_renew_the_marker(is_interrupted: bool) -> None:
    harness = node_with_expiring_value().restart()
    harness.store.drop_range(SPACE_DUE, BEYOND_DUE)
    harness.sync()
    harness.restart(clean=False)
    if is_interrupted:
        harness.restart()
    assert harness.node.status(1).partitions_unlisted == harness.ring.partitions
    assert_emptied(harness)
    assert harness.restart().node.status(1).partitions_unlisted == 0


def test_queued_tombstones_are_counted_again_after_a_restart() -> None:
    harness = OneNode()  # The peers are not connected.
    for number in range(MANY):
        harness.put(value=b"", sort_key=sort_key(number), flags=TOMBSTONE, w=1)
    run(harness.restart(), 2)
    assert harness.node.status(1).deletes_noted == MANY


def test_longer_lifetime_adds_no_row_and_shorter_lifetime_replaces_it() -> None:
    harness = node_with_expiring_value()
    (first,) = row_positions(harness)
    harness.put(ttl=100 * SECOND, flags=READ_FIRST)
    assert row_positions(harness) == [first]
    run(harness, 6)
    (moved,) = row_positions(harness)
    harness.put(ttl=SECOND, flags=READ_FIRST)
    (earlier,) = row_positions(harness)
    assert first < earlier < moved
    assert_emptied(harness)


def test_rows_of_the_longest_keys_fit_into_every_engine() -> None:
    harness = node_with_expiring_value(key=bytes(1024))
    for last in (b"a", b"b"):
        harness.put(value=b"", sort_key=bytes(1023) + last, flags=TOMBSTONE)
    assert [len(position) <= MAX_KEY_BYTES for position in row_positions(harness)] == [True] * 3
    assert_emptied(harness)


def test_damaged_row_is_replaced() -> None:
    harness = node_with_expiring_value()
    harness.damage(*row_positions(harness))
    assert_emptied(harness)
    assert not harness.store.buffer.quarantined()


def test_scrub_restores_and_reports_a_missing_row(monkeypatch: pytest.MonkeyPatch) -> None:
    harness = node_with_expiring_value(NodeConfig(max_clock_skew_ms=100, scrub_interval_s=2))
    monkeypatch.setattr(type(harness.env), "report", report := Mock())
    harness.store.drop_range(SPACE_DUE, BEYOND_DUE)
    assert_emptied(harness)
    assert [call.args[0] for call in report.call_args_list].count("due_rows_restored") == 1


def test_work_resumes_after_an_engine_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    harness = node_with_expiring_value()
    harness.put(b"deleted", b"", flags=TOMBSTONE)
    with monkeypatch.context() as patch:
        patch.setattr(harness.store, "scan", Mock(side_effect=EngineFailed("found by a test")))
        run(harness, 8)
    assert_emptied(harness)


def test_sibling_expires_again_after_the_clock_was_set_back() -> None:
    harness, expiries = node_with_expiring_value(), list[bytes]()
    harness.put(value=b"a sibling that stays")
    harness.node.records.add_observer(DEFAULT_TABLE_ID, expiries.append)
    for count in (1, 2):
        run(harness, 6)
        assert len(expiries) == count
        harness.env.wall -= 6 * SECOND


def test_scrub_reports_no_missing_row_just_after_the_clock_was_set_back() -> None:
    harness = node_with_expiring_value()
    harness.put(value=b"a sibling that stays")
    run(harness, 6)
    harness.env.wall -= 6 * SECOND
    records = harness.node.records
    assert records.restore_missing_rows([(harness.key(), records.get(harness.key()))]) == 0
    run(harness, 1)
    assert len(row_positions(harness)) == 1


def test_rows_are_removed_with_their_record_or_partition() -> None:
    harness = node_with_expiring_value()
    harness.put(sort_key=b"other", ttl=SECOND)
    records = harness.node.records
    records.forget(harness.key(), records.get(harness.key()))
    assert len(row_positions(harness)) == 1
    records.drop(harness.partition_of())
    assert not row_positions(harness)


def test_partition_that_waits_for_the_disk_delays_no_other(monkeypatch: pytest.MonkeyPatch) -> None:
    harness = node_with_expiring_value()
    names = [b"%d" % number for number in range(40)]
    for name in names:
        if harness.partition_of(name) != harness.partition_of():
            harness.put(name, ttl=4 * SECOND)
    cold = harness.key()
    with monkeypatch.context() as patch:
        patch.setattr(type(harness.store.buffer), "prefetch", lambda _, key, *rest: key != cold)
        run(harness, 5)
        assert queued_keys(harness.node.records, EXAMINE) == [cold]
    assert_emptied(harness)
