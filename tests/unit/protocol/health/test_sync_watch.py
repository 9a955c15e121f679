"""A disk whose syncs hang is reported, loses its leaderships, and fails the restart check."""

from kvorum.status.node_states import faults_of
from kvorum.status.restart_check import temporary_obstacles
from kvorum.testing import Cluster
from tests.support.mentions import assert_mentions

VALUES = {f"seat-{number}": b"taken" for number in range(20)}


def test_hung_disk_is_named_and_leads_nothing_until_it_resumes(monkeypatch):
    with Cluster() as cluster:
        client = cluster.client()
        client.create_table("seats", resolution="atomic")
        seats = client.table("seats")
        seats.set_many(VALUES)
        cluster.sleep(1)
        assert client.status("c").partitions_led
        monkeypatch.setattr(cluster._machine("c"), "sync_delay", lambda: 15_000_000)
        seats.set_many(VALUES)
        cluster.sleep(7)
        seats.set_many(VALUES)
        statuses = client.statuses()
        assert [name for name, status in statuses.items() if status.sync_hung] == ["c"]
        assert statuses["c"].partitions_led == 0
        (fault,) = faults_of(statuses["c"])
        assert_mentions(fault, "a disk that hangs", "6 s")
        obstacles = temporary_obstacles(client.topology, statuses)
        assert any(text.startswith("node c has a disk that hangs") for text in obstacles)
        monkeypatch.undo()
        cluster.sleep(12)
        assert temporary_obstacles(client.topology, client.statuses()) == []
        assert client.status("c").partitions_led
        assert (cluster.trace.count("disk_hung"), cluster.trace.count("disk_resumed")) == (1, 1)


def test_slow_disk_is_not_hung(monkeypatch):
    with Cluster() as cluster:
        monkeypatch.setattr(cluster._machine("c"), "sync_delay", lambda: 3_000_000)
        table = cluster.client().table("default")
        for _ in range(10):
            table.set("key", b"value")
            cluster.sleep(1)
        assert "disk_hung" not in cluster.trace
