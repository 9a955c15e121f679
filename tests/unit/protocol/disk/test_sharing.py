"""Nodes on one file system find each other, and report its use together."""

import pytest
from msgspec.structs import replace

from kvorum.features.load.feature import LoadMonitor
from kvorum.model.cluster.topology import make_topology
from kvorum.storage.engine import EngineStats
from kvorum.storage.space import DiskUsage, SpaceLevel
from kvorum.wire.messages.disk_space import DiskUsageNotice, SpaceNotice
from tests.support.fakes.recording import OneNode
from tests.support.function_calls import calls_of
from tests.support.members import ENTROPY, machine_members, next_epoch

GB = 1 << 30


@pytest.fixture
def node(monkeypatch):
    """The first of three nodes on the machine m1. The machines m2 and m3 have two nodes each."""
    node = OneNode(topology=make_topology(machine_members(3, 2, 2), 3, 8, ENTROPY)).connect()
    monkeypatch.setattr(type(node.env), "file_system", lambda self: "sda")
    node.node.peer_features.handles = lambda member, kind: True
    return node


def notices(node):
    """Run a probe interval, and return which members were asked for a reply or merely told."""
    node.env.sent.clear()
    node.node.space.sharing.on_probe_interval()
    return {member: notice.wants_reply for member, notice in node.env.sent}


def tell(node, member, file_system="sda", size=GB, wants_reply=False):
    notice = DiskUsageNotice(file_system, size, size, 0, wants_reply)
    node.node.space.sharing.on_notice(member, notice)


def test_only_nodes_with_the_same_host_and_device_are_neighbors(node):
    assert notices(node) == {2: True, 3: True}
    tell(node, 2)
    assert notices(node) == {3: True}
    tell(node, 3, "sdb")
    tell(node, 4)
    assert notices(node) == {}
    assert node.node.status(0).disk_shared_with == ["m1-2"]


def test_restarted_neighbor_gets_a_reply_and_changes_are_announced(node, monkeypatch):
    tell(node, 3, "sdb")
    tell(node, 2, wants_reply=True)
    assert node.env.sent[-1] == (2, DiskUsageNotice("sda", 0, 0, 0, False))
    assert notices(node) == {}
    monkeypatch.setattr(type(node.node.space.meter), "usage", DiskUsage(GB, GB, 0))
    assert notices(node) == {2: False}


def test_neighbor_keeps_its_share_until_it_has_left_this_host(node):
    tell(node, 2)
    node.disconnect(2)
    notices(node)
    assert node.node.space.meter.stores == 2
    topology = node.node.ring.topology
    members = [replace(one, host="10.0.0.9") if one.id == 2 else one for one in topology.members]
    node.learn(next_epoch(topology, members=tuple(members)), teller=4)
    notices(node)
    assert node.node.space.meter.stores == 1


def test_writes_do_not_wait_for_the_compaction_of_a_neighbor_that_is_down(node):
    node.node.space.sharing.on_notice(2, DiskUsageNotice("sda", GB, GB, 0, False, GB))
    assert node.node.space.meter.recoverable == GB // 2
    node.disconnect(2)
    notices(node)
    assert node.node.space.meter.recoverable == 0


def test_probe_interval_does_not_examine_the_members_of_other_hosts_again(node):
    large = OneNode(topology=make_topology(machine_members(3, 8, 8), 3, 32, ENTROPY)).connect()
    large.node.peer_features.handles = lambda member, kind: True
    for one in (node, large):
        tell(one, 2)
        tell(one, 3)
        notices(one)
    costs = {calls_of(one.node.space.sharing.on_probe_interval) for one in (node, large)}
    assert len(costs) == 1


def test_disk_use_includes_the_files_of_neighbors(node, monkeypatch):
    monkeypatch.setattr(type(node.env), "resources", lambda self: (0, 3 * GB))
    monkeypatch.setattr(type(node.engine), "stats", lambda self: EngineStats(0, 2 * GB, 0))
    tell(node, 2, size=4 * GB)
    tell(node, 3, size=GB)
    assert node.node.feature(LoadMonitor)._disk_use() == 700


def test_put_is_refused_before_it_is_written_if_only_one_machine_has_room(node):
    for member in (4, 5, 6, 7):
        node.node.space.on_notice(member, SpaceNotice(SpaceLevel.FULL.value, 1_000_000))
    key = node.owned_key()
    node.put(key=key, w=2)
    assert "disk full" in node.client.refused().text
    assert node.store.get(node.key(key)) is None
