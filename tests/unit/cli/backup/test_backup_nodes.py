"""The backup service finds its cluster after the nodes that it was given are gone."""

import pytest

from kvorum.cli.backup import nodes as backup_nodes
from kvorum.cli.backup.nodes import ClusterTracker
from kvorum.client.net.credentials import format_connection_url, read_connection_config
from kvorum.errors import NoNodeReachable
from kvorum.testing import Cluster
from tests.support.command_line import connect_commands_to

KEY = "k" * 27


def test_backup_service_discovers_new_members_between_backups(cluster, monkeypatch):
    monkeypatch.setattr(backup_nodes, "REFRESH_SECONDS", 0)
    tracker, fresh = (ClusterTracker(cluster.address("a")) for _ in range(2))
    tracker.refresh()
    cluster.kill("a")
    with pytest.raises(NoNodeReachable):
        fresh.connect()
    with tracker.connect() as client:
        assert client.status("b").name == "b"


def test_backup_service_keeps_its_credentials_when_node_addresses_change(cluster, monkeypatch):
    tried = []

    def connect_to(nodes):
        tried.append(read_connection_config(nodes))
        if len(tried) == 2:
            raise NoNodeReachable("the given node is gone")
        return cluster.client()

    monkeypatch.setattr(backup_nodes, "connect_to", connect_to)
    tracker = ClusterTracker(
        format_connection_url(cluster.address("a"), b"\x30\x00", "backup.1", KEY)
    )
    tracker.connect()
    tracker.connect()
    assert len(tried[-1].addresses) == 3
    assert tried[-1][1:] == (True, b"\x30\x00", "backup.1", KEY, "")


def test_backup_service_refuses_a_different_cluster_at_the_same_addresses(cluster, monkeypatch):
    tracker = ClusterTracker(cluster.address("a"))
    tracker.connect().close()
    with Cluster(seed=2) as other:
        connect_commands_to(other, monkeypatch)
        with pytest.raises(backup_nodes.SettingsInvalid, match="a different cluster"):
            tracker.connect()
