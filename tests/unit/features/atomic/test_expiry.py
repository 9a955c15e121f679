"""Expired values of atomic tables are deleted without any request, and tombstones are reaped."""

import pytest

from kvorum.features.atomic.requests import AtomicRequests
from kvorum.testing import Cluster

LEASES = 20


@pytest.mark.long
def test_expiry_events_arrive_on_time_while_a_node_is_down():
    with Cluster(nodes=3) as cluster:
        client = cluster.client("a")
        client.create_table("leases", resolution="atomic")
        leases = client.table("leases")
        feed = leases.changes(timeout_seconds=0.5)
        for number in range(LEASES):
            leases.put(f"lease{number}", b"held", ttl_seconds=10)
        cluster.kill("c")
        cluster.sleep(12)
        assert sum(change.expired for change in feed) == LEASES


def counter(cluster, name, nodes="abc"):
    return sum(getattr(cluster._machine(one).process.node.env.counters, name) for one in nodes)


def delete_leases(cluster):
    client = cluster.client("a")
    client.create_table("leases", resolution="atomic")
    leases, keys = client.table("leases"), [f"lease{number}" for number in range(LEASES)]
    leases.put_many(dict.fromkeys(keys, b"held"))
    leases.delete_many(keys)
    return leases


@pytest.mark.long
@pytest.mark.pure
@pytest.mark.parametrize("restarts", [False, True])
def test_tombstones_are_not_read_while_they_wait_for_log_compaction(monkeypatch, restarts):
    reads, may_reap = [], AtomicRequests.may_reap
    monkeypatch.setattr(
        AtomicRequests, "may_reap", lambda *arguments: reads.append(1) or may_reap(*arguments)
    )
    with Cluster(nodes=3) as cluster:
        delete_leases(cluster)
        if restarts:  # The logs then keep their entries for another two minutes.
            cluster.sleep(100)
            cluster.kill("abc")
            cluster.start("abc")
        cluster.sleep(135)
        assert counter(cluster, "reaped_records") == 3 * LEASES
        # The coordinator chooses each tombstone, and the three owners report on it.
        assert len(reads) <= (4 + 3 * restarts) * LEASES


@pytest.mark.long
def test_tombstones_are_reaped_soon_after_the_return_of_the_node_that_delayed_compaction():
    with Cluster(nodes=3) as cluster:
        cluster.kill("c")
        delete_leases(cluster)
        cluster.sleep(200)
        assert counter(cluster, "reaped_records", "ab") == 0
        cluster.start("c")
        cluster.sleep(140)
        assert counter(cluster, "reaped_records") == 3 * LEASES
