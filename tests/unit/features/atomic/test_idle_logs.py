"""A write costs one sync on each replica, and its Raft log rests until the put's id expires."""

import pytest

from kvorum.features.atomic.feature import AtomicTables
from kvorum.simulator.runtime.disk import Disk
from kvorum.testing import Cluster
from kvorum.wire.messages.changes import NOW


@pytest.fixture
def cluster():
    with Cluster() as cluster:
        cluster.client().create_table("seats", resolution="atomic")
        yield cluster


def nodes(cluster):
    return [process.node for process in cluster._world.running]


def count_calls(monkeypatch, owner, name):
    calls, original = [], getattr(owner, name)
    monkeypatch.setattr(owner, name, lambda *given: calls.append(given) or original(*given))
    return calls


def test_written_log_rests_and_is_compacted_when_its_put_ids_expire(cluster):
    cluster.client().table("seats").set("k", b"1")
    cluster.sleep(3)
    all_groups = [node.feature(AtomicTables).groups for node in nodes(cluster)]
    logs = [groups.loaded(groups.partitions[0]) for groups in all_groups]
    for groups in all_groups:
        assert not groups.active_logs
        groups._known_terms.clear()  # Otherwise the rotation of idle logs would visit this one.
    lifetime_seconds = 2 * nodes(cluster)[0].config.retry_window_ms / 1000
    cluster.sleep(lifetime_seconds - 5)
    assert all(log.index_by_put_id for log in logs)
    cluster.sleep(6)
    assert not any(log.index_by_put_id for log in logs)


def test_compaction_postpones_its_sync_and_causes_no_disk_mark(cluster):
    cluster.client().table("seats").set("k", b"1")
    cluster.sleep(3)
    marks = [dict(node.rollbacks.marks._marks) for node in nodes(cluster)]
    first = nodes(cluster)[0]
    (log,) = first.feature(AtomicTables).groups.logs.values()
    cluster.sleep(2 * first.config.retry_window_ms / 1000 - 5)
    for _ in range(100):
        if log.compacted_index == log.last_index:
            break
        cluster.sleep(0.1)
    assert first.store.buffer.is_sync_postponed
    assert not first.when_durable.all_on_disk
    cluster.sleep(5)
    assert first.when_durable.all_on_disk
    assert [node.rollbacks.marks._marks for node in nodes(cluster)] == marks


def test_applied_records_share_the_sync_of_the_next_write(cluster, monkeypatch):
    table = cluster.client().table("seats")
    table.set("k", b"0")
    cluster.sleep(3)
    syncs = count_calls(monkeypatch, Disk, "sync")
    for _ in range(20):
        table.set("k", b"1")
        cluster.sleep(0.01)
    # The third owner syncs two writes at once. The nodes also store each other's disk marks.
    assert 2 * 20 + 10 <= len(syncs) <= 2 * 22 + 12
    cluster.sleep(2)
    assert all(node.when_durable.all_on_disk for node in nodes(cluster))


def test_applied_record_that_a_power_loss_takes_is_applied_again(cluster):
    table = cluster.client().table("seats")
    table.set("k", b"1")
    cluster.sleep(0.01)
    assert any(node.store.buffer.is_sync_postponed for node in nodes(cluster))
    cluster.lose_power("abc", at_once=True)
    cluster.start("abc")
    assert table["k"] == b"1"


def test_idle_cluster_does_not_sync_its_disks(cluster, monkeypatch):
    client = cluster.client()
    client.create_table("latest", resolution="lww")
    client.table("latest").set("k", b"1")
    cluster.sleep(20)
    syncs = count_calls(monkeypatch, Disk, "sync")
    cluster.sleep(30)
    assert not syncs
    client.table("latest").set("k", b"2")
    assert client.table("latest")["k"] == b"2"
    assert not any(node.env.counters.puts_refused for node in nodes(cluster))


@pytest.mark.parametrize("from_now", [False, True])
def test_reading_the_end_of_a_change_feed_does_not_activate_idle_logs(cluster, from_now):
    cluster.client().table("seats").set_many({f"k{number}": b"1" for number in range(20)})
    cluster.sleep(5)
    node = nodes(cluster)[0]
    tables, table_id = node.feature(AtomicTables), node.registry.by_name("seats").id
    groups = tables.groups
    logs = map(groups.loaded, range(node.ring.partitions))
    end = [log.applied_index if log else 0 for log in logs]
    active = set(groups.active_logs)
    assert active < set(groups.logs)
    response = tables.requests.feeds.read(0, table_id, [NOW] * len(end) if from_now else end)
    assert (response.position, response.changes, response.uncertain) == (end, [], [])
    assert set(groups.active_logs) == active
