"""Status and the admin page name the regions in which atomic tables are unavailable."""

from contextlib import nullcontext

import pytest

from kvorum import KvorumError
from kvorum.cli.cluster.node_statuses import tables_of
from kvorum.status.availability import atomic_outages
from kvorum.status.fault_tolerance import margin_of
from kvorum.testing import Cluster
from tests.support.mentions import assert_mentions

OUTAGE = ("Outage", "atomic", "DynamoDB")


def outages_seen_at(cluster: Cluster, node: str) -> list[str]:
    with cluster.client(node) as client:
        return atomic_outages(client.learn_topology(), client.statuses(), tables_of(client, {}))


def test_outage_is_reported_only_in_the_region_that_cannot_reach_the_primary() -> None:
    with Cluster(regions=("eu", "us")) as cluster:
        cluster.client().create_table("seats", resolution="atomic")
        assert outages_seen_at(cluster, "d") == []
        cluster.cut("us")
        assert outages_seen_at(cluster, "a") == []
        [outage] = outages_seen_at(cluster, "d")
        assert_mentions(
            outage, *OUTAGE, "region us", "cannot reach", "eu", "kvorum region failover --help"
        )
        assert "partitions" not in outage
        cluster.heal()
        assert outages_seen_at(cluster, "d") == []


def test_no_outage_is_reported_without_atomic_tables() -> None:
    with Cluster(regions=("eu", "us")) as cluster:
        cluster.cut("us")
        assert outages_seen_at(cluster, "d") == []


def test_lost_majority_in_the_primary_region_is_an_outage_in_every_region() -> None:
    with Cluster(regions=("eu", "us")) as cluster:
        cluster.client().create_table("seats", resolution="atomic")
        cluster.kill("ef")
        assert outages_seen_at(cluster, "a") == []
        cluster.kill("bc")
        for region, outage in zip(("eu", "us"), outages_seen_at(cluster, "a"), strict=True):
            assert_mentions(outage, *OUTAGE, f"region {region}", "majority", "primary region")
            assert "partitions" not in outage
            assert "failover" not in outage


def test_partial_outage_report_includes_the_number_of_affected_partitions() -> None:
    with Cluster(5) as cluster:
        cluster.client().create_table("seats", resolution="atomic")
        cluster.kill("de")
        topology = cluster.client().learn_topology()
        affected = sum({4, 5} <= set(entry.owners) for entry in topology.partitions)
        [outage] = outages_seen_at(cluster, "a")
        assert f"for the keys of {affected} of {topology.ring_size} partitions" in outage


@pytest.mark.parametrize("is_wiped", [False, True])
def test_owner_with_a_new_disk_does_not_count_while_another_owner_is_down(is_wiped: bool) -> None:
    with Cluster() as cluster, cluster.client(timeout_seconds=2) as client:
        client.create_table("seats", resolution="atomic")
        seats = client.table("seats")
        seats["1a"] = b"taken"
        cluster.kill("bc", at_once=True)
        if is_wiped:
            cluster._machine("b").wipe()
        cluster.start("b", at_once=True)
        cluster.sleep(3)
        with pytest.raises(KvorumError) if is_wiped else nullcontext():
            assert seats["1a"] == b"taken"
        outages = outages_seen_at(cluster, "a")
        assert len(outages) == is_wiped
        margin = margin_of(client.topology, tables_of(client, {}), [1, 2], bool(outages))
        assert ("remain available" in margin.text) != is_wiped
        cluster.start("c", at_once=True)
        cluster.sleep(3)
        assert (outages_seen_at(cluster, "a"), seats["1a"]) == ([], b"taken")


def test_fault_tolerance_report_of_a_secondary_region_omits_atomic_tables() -> None:
    with Cluster(regions=("eu", "us")) as cluster, cluster.client() as client:
        client.create_table("seats", resolution="atomic")
        client.set_table("default", r=1, w=1)
        topology, tables = client.learn_topology(), client.tables()
        assert "seats" in margin_of(topology, tables, [1, 2, 4, 5, 6]).text
        assert "seats" not in margin_of(topology, tables, [1, 2, 3, 4, 5]).text
