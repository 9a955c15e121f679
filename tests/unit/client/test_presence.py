"""Tests ``key in table``, which must agree with a get and must not transfer the value."""

import pytest

from kvorum.errors import QuorumNotMet
from kvorum.testing import Cluster

LARGE = bytes(2_000_000)


@pytest.mark.parametrize("resolution", ["siblings", "lww", "atomic"])
def test_presence_follows_writes_deletes_and_expiry(resolution):
    with Cluster(3) as cluster, cluster.client() as client:
        client.create_table("files", resolution=resolution)
        table = client.table("files")
        table.set_many({"empty": b"", "large": LARGE, "deleted": LARGE})
        table.set("expiring", LARGE, ttl_seconds=5)
        table.delete("deleted")
        keys = ["empty", "large", "expiring", "deleted", "missing"]
        assert [key for key in keys if key in table] == ["empty", "large", "expiring"]
        cluster.sleep(6)
        assert [key for key in keys if key in table] == ["empty", "large"]


def test_presence_of_sets_counters_and_a_value_beside_a_tombstone():
    with Cluster(3) as cluster, cluster.client() as client:
        client.create_table("tags", resolution="set")
        client.create_table("visits", resolution="counter")
        for key in ("kept", "emptied"):
            client.sets("tags")[key].add(*range(500))
            client.counters("visits")[key].add(1)
        client.sets("tags")["emptied"].discard(*range(500))
        client.table("visits").delete("emptied")
        for table in (client.table("tags"), client.table("visits")):
            assert ("kept" in table, "emptied" in table) == (True, False)
        table = client.table("default")
        first = table.set("key", b"first")
        table.put("key", b"concurrent", context=None)
        table.delete("key", first.context)
        assert "key" in table


@pytest.mark.parametrize("resolution", ["lww", "atomic"])
def test_presence_transfers_the_value_neither_between_nodes_nor_to_the_client(resolution):
    with Cluster(3) as cluster, cluster.client() as client:
        client.create_table("files", resolution=resolution)
        client.table("files").set("large", LARGE)
        cluster.sleep(1)
        network = cluster._world.network
        before = network.sent_bytes
        assert "large" in client.table("files")
        assert network.sent_bytes - before < len(LARGE) // 100


def test_presence_needs_the_read_quorum():
    with Cluster(3) as cluster, cluster.client() as client:
        table = client.table("default")
        table.set("large", LARGE)
        cluster.kill("bc")
        with pytest.raises(QuorumNotMet):
            assert "large" in table
