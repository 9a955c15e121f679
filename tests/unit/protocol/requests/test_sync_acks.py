"""A replica tells the coordinator that a write is on its disk only after the sync."""

import pytest

from kvorum.model.quorum import Durability
from tests.support.fakes.wired_nodes import Cluster


@pytest.mark.parametrize("order", [(1, 2, 3), (3, 2, 1)])
def test_durable_put_is_acknowledged_with_the_sync_of_its_last_replica(order):
    cluster = Cluster()
    for key in (b"alice", b"bob"):
        cluster[1].put(key, w=3, durability=Durability.ALL)
        cluster.settle()
        for member in order:
            assert not cluster[1].client.payloads
            cluster.sync(member)
        assert [ack.level for ack in cluster[1].client.stored().acks] == ["disk"] * 3
