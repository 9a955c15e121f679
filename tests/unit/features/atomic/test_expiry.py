"""Expired values of atomic tables are deleted without any request for their partitions."""

import pytest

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
