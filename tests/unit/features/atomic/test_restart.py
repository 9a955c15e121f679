"""Atomic tables after a restart, when their logs are opened on demand."""

from kvorum.testing import Cluster
from tests.unit.features.atomic.test_change_feed import KEYS, compact, fill


def test_put_that_opens_a_compacted_log_has_a_known_outcome():
    with Cluster(1) as cluster:
        cluster.client().create_table("orders", resolution="atomic")
        fill(cluster)
        compact(cluster)
        cluster.kill("a")
        cluster.start("a")
        fill(cluster, size=2)
        orders = cluster.client().table("orders")
        assert {orders.get(key).value for key in KEYS} == {bytes(2)}
