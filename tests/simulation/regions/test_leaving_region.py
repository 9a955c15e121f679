"""A region that leaves the cluster hands over the writes that only it has."""

import pytest

from kvorum.protocol.requests.replica_handler import ReplicaHandler
from kvorum.testing import Cluster
from kvorum.wire.batch_client import LATER, UNWRITABLE


class Receiver:
    """Makes the replicas refuse one of two records that only node b has, until ``accept``."""

    def __init__(self, monkeypatch, status):
        on_put, self.on_arrival = ReplicaHandler.on_put, None

        def refuse_or_put(handler, key, *arguments):
            if key.endswith(b"second"):
                if self.on_arrival is None:
                    return status
                self.on_arrival()
                self.accept()
            return on_put(handler, key, *arguments)

        monkeypatch.setattr(ReplicaHandler, "on_put", refuse_or_put)

    def accept(self, on_arrival=lambda: None):
        self.on_arrival = on_arrival


def member_names(cluster):
    return [member.name for member in cluster.client("a").learn_topology().members]


def begin_leave(cluster):
    for name in ("first", "second"):
        cluster.client("b").table("default").put("cart", name.encode(), sort_key=name)
    cluster.client("a").change_member("b", "leave", fewer_copies=True)
    cluster.sleep(10)
    assert member_names(cluster) == ["a", "b"]


def assert_leave_loses_nothing(cluster):
    cluster.sleep(60)
    assert member_names(cluster) == ["a"]
    rows = cluster.client("a").table("default").range("cart")
    assert [row.value for row in rows] == [b"first", b"second"]


@pytest.mark.parametrize("status", [LATER, UNWRITABLE])
def test_region_does_not_leave_before_the_owners_have_accepted_its_records(status, monkeypatch):
    receiver = Receiver(monkeypatch, status)
    with Cluster(nodes=1, regions=("eu", "us")) as cluster:
        begin_leave(cluster)
        receiver.accept()
        assert_leave_loses_nothing(cluster)


@pytest.mark.parametrize("seed", range(16))
def test_handover_is_repeated_if_the_owner_loses_power_before_it_has_synced(seed, monkeypatch):
    receiver = Receiver(monkeypatch, LATER)
    with Cluster(nodes=1, regions=("eu", "us"), seed=seed) as cluster:
        owner, schedule = cluster._machine("a"), cluster._world.schedule

        def interrupt_power():
            schedule.after(300, owner.lose_power)
            schedule.after(100_000, owner.start)

        begin_leave(cluster)
        receiver.accept(interrupt_power)
        assert_leave_loses_nothing(cluster)
