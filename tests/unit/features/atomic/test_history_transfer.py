"""Stored changes keep all their replicas when partitions move and disks are replaced."""

import pytest

import kvorum
from kvorum.features.atomic.history_transfer import HistoryTransfers
from kvorum.features.atomic.raft.entry import changed_table_of, log_key
from kvorum.features.atomic.raft.history import end_of_spared
from kvorum.simulator.faults.membership_changes import add_member, decommission
from kvorum.storage.space import SpaceLevel
from kvorum.testing import Cluster
from tests.unit.features.atomic.test_change_feed import (
    KEYS,
    all_groups,
    compact,
    drain,
    fill,
    replace_disk,
)


@pytest.fixture
def cluster():
    """A cluster with compacted changes, which the consumer "paused" has not read."""
    with Cluster() as cluster:
        cluster.client().create_table("orders", resolution="atomic")
        assert drain(cluster, "paused") == []
        fill(cluster)
        compact(cluster)
        yield cluster


def copies(cluster, table="orders"):
    """Return the number of a table's changes on each node's disk."""
    counts = {}
    for process in cluster._world.running:
        (table_id,) = [one.id for one in process.node.registry.all_settings() if one.name == table]
        rows = process.store.scan(log_key(0, 0), end_of_spared(0xFFFF), 1 << 30, False, 1 << 30)
        counts[process.machine.name] = sum(changed_table_of(one) == table_id for _, one in rows)
    return counts


def replace_all_nodes(cluster):
    for _ in "def":
        add_member(cluster._world)
        cluster.sleep(0.2)
    for name in "abc":
        decommission(cluster._world, cluster._machine(name))
    cluster.sleep(20)


def stop_copies(monkeypatch):
    monkeypatch.setattr(HistoryTransfers, "start_rounds", lambda self: None)


def test_replaced_disks_get_all_changes(cluster):
    for name in "abc":
        replace_disk(cluster, name)
    assert copies(cluster) == dict.fromkeys("abc", len(KEYS))
    assert drain(cluster, "paused") == drain(cluster, "new") == KEYS


def test_spared_changes_and_real_gaps_move_to_new_nodes(cluster):
    cluster.client().create_table("cache", resolution="atomic")
    assert drain(cluster, "paused", "cache") == []
    fill(cluster, "cache", 20_000)
    compact(cluster, bytes_max=50_000)
    replace_all_nodes(cluster)
    assert copies(cluster) == dict.fromkeys("def", len(KEYS))
    assert drain(cluster, "paused", node="d") == drain(cluster, "new", node="e") == KEYS
    with pytest.raises(kvorum.ChangesLost):
        drain(cluster, "paused", "cache", node="d")


def test_changes_of_a_dropped_table_are_not_copied(cluster):
    cluster.client().drop_table("orders")
    replace_disk(cluster, "a")
    assert copies(cluster) == {"a": 0, "b": len(KEYS), "c": len(KEYS)}
    assert cluster.client().status("a").logs_behind == 0


def test_status_reports_the_copy_which_resumes_after_a_restart(cluster, monkeypatch):
    stop_copies(monkeypatch)
    replace_disk(cluster, "a")
    assert cluster.client().status("a").logs_behind > 0
    cluster.lose_power("ab")
    monkeypatch.undo()
    cluster.start("a")
    cluster.sleep(3)
    assert copies(cluster)["a"] == len(KEYS)
    assert cluster.client().status("a").logs_behind == 0


def test_copy_bridges_entries_that_each_source_lacks(cluster):
    for _ in range(3):
        fill(cluster)
    compact(cluster)
    for groups, offsets in zip(all_groups(cluster)[1:], [(1, 3), (2, 4)], strict=True):
        for log in groups.logs.values():
            for offset in offsets:
                log._store.delete(log_key(log.partition, log.first_stored_index + offset))
    replace_disk(cluster, "a")
    assert copies(cluster)["a"] == 4 * len(KEYS)


def test_partition_moves_only_after_its_changes(cluster, monkeypatch):
    stop_copies(monkeypatch)
    replace_all_nodes(cluster)
    assert drain(cluster, "paused", node="d") == KEYS


def test_move_that_lacks_space_only_for_its_changes_is_reported_as_paused(cluster, monkeypatch):
    stop_copies(monkeypatch)
    add_member(cluster._world)
    cluster.sleep(10)
    node = cluster._machine("d").process.node
    assert not node.partitions.awaiting
    assert not node.status(0).partitions_paused
    node.space.meter.level = SpaceLevel.LOW
    assert node.status(0).partitions_paused > 0


def test_former_owner_keeps_its_log_until_the_owners_have_copied_it(cluster, monkeypatch):
    stop_copies(monkeypatch)
    monkeypatch.setattr(HistoryTransfers, "is_ready", lambda self, partition: True)
    replace_all_nodes(cluster)
    assert copies(cluster) == dict.fromkeys("abc", len(KEYS)) | dict.fromkeys("def", 0)
    for consumer in ("paused", "new"):
        with pytest.raises(kvorum.QuorumNotMet):
            drain(cluster, consumer, node="d")
    monkeypatch.undo()
    cluster.sleep(10)
    assert copies(cluster) == dict.fromkeys("def", len(KEYS))
    assert drain(cluster, "paused", node="d") == drain(cluster, "new", node="d") == KEYS
