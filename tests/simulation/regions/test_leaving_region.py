"""A region that leaves the cluster hands over the writes that only it has."""

import pytest

from kvorum.protocol.requests.replica_handler import ReplicaHandler
from kvorum.testing import Cluster
from kvorum.wire.batch_client import LATER, UNWRITABLE


@pytest.mark.parametrize("status", [LATER, UNWRITABLE])
def test_region_does_not_leave_before_the_owners_have_accepted_its_records(status, monkeypatch):
    on_put, refused = ReplicaHandler.on_put, [b"second"]

    def refuse_some(self, key, *arguments):
        return status if key.endswith(tuple(refused)) else on_put(self, key, *arguments)

    monkeypatch.setattr(ReplicaHandler, "on_put", refuse_some)
    with Cluster(nodes=1, regions=("eu", "us")) as cluster:
        for name in ("first", "second"):
            cluster.client("b").table("default").put("cart", name.encode(), sort_key=name)
        client = cluster.client("a")
        client.change_member("b", "leave", fewer_copies=True)
        cluster.sleep(30)
        assert [member.name for member in client.learn_topology().members] == ["a", "b"]
        refused.clear()
        cluster.sleep(30)
        assert [member.name for member in client.learn_topology().members] == ["a"]
        assert [row.value for row in client.table("default").range("cart")] == [b"first", b"second"]
