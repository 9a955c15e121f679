"""A simulated cluster with two regions, and network partitions between them."""

import pytest

from kvorum.testing import Cluster

EU_US = ("eu", "us")


@pytest.mark.parametrize("engine", ["lmdb", "memory"])
def test_both_regions_accept_writes_during_a_network_partition_and_converge(engine: str) -> None:
    with Cluster(regions=EU_US, engine=engine) as cluster:
        eu, us = (cluster.client(node).table("default") for node in "ad")
        first = eu.put("alice", b"book")
        assert us.get("alice", after=first.context).values == (b"book",)
        cluster.cut("us")
        eu.put("alice", b"pen", context=first.context)
        us.put("alice", b"cup", context=first.context)
        assert (eu.get("alice").values, us.get("alice").values) == ((b"pen",), (b"cup",))
        cluster.heal()
        assert sorted(eu.get("alice").values) == [b"cup", b"pen"]
        assert eu.get("alice").context == us.get("alice").context


def test_client_uses_the_other_region_only_while_its_own_is_down() -> None:
    with Cluster(1, regions=EU_US) as cluster, cluster.client("b") as client:
        table = client.table("default")
        assert table.put("alice", b"book").coordinator == 2
        cluster.kill("b")
        assert table.put("alice", b"pen").coordinator == 1


def test_invalid_region_arguments_are_rejected() -> None:
    for options, text in (
        ({"regions": "eu"}, "as \\('eu', 'us'\\)"),
        ({"regions": ("eu", "eu")}, "different names"),
        ({"regions": ("eu", "U S")}, "different names"),
        ({"nodes": 14, "regions": EU_US}, "from 1 to 13 in each region"),
    ):
        with pytest.raises(ValueError, match=text):
            Cluster(**options)
    with Cluster(1, regions=EU_US) as cluster:
        for regions in ((), ("asia",), EU_US):
            with pytest.raises(ValueError, match="some of the regions eu, us"):
                cluster.cut(*regions)
    with Cluster(1) as cluster, pytest.raises(ValueError, match="some of the regions home"):
        cluster.cut("home")


def test_values_expire_during_a_long_network_partition_unless_touched() -> None:
    """A value whose TTL is extended in one region survives in both after the network heals."""
    with Cluster(1, regions=EU_US) as cluster:
        eu, us = (cluster.client(node).table("default") for node in "ab")
        eu.put("alice", b"session", ttl_seconds=3600)
        eu.put("bob", b"session", ttl_seconds=3600)
        cluster.cut("us")
        cluster.later(1800)
        assert us.touch("alice", ttl_seconds=4 * 3600)
        cluster.later(2 * 3600)
        cluster.sleep(60)
        assert eu.get("alice").values == ()
        cluster.heal()
        for table in (eu, us):
            assert table.get("alice").values == (b"session",)
            assert table.get("bob").values == ()
