"""Tests how running nodes apply a newer topology, and its effect on requests in flight."""

import msgspec
import pytest

from kvorum.model.cluster.topology import Topology, encode_topology
from kvorum.model.keyspace import KEY_TOPOLOGY
from kvorum.protocol.topology.sync import PUSH_FANOUT, newest_topology
from kvorum.wire.messages.gossip import TopologyDelta
from tests.support.fakes.recording import OneNode
from tests.support.fakes.wired_nodes import Cluster
from tests.support.members import next_epoch, some_topology, with_entry

SECOND = 1_000_000


def apply_topology(cluster: Cluster, topology: Topology, *members: int) -> None:
    """Apply ``topology`` on ``members``, by default on all nodes."""
    for member in members or tuple(cluster.nodes):
        cluster[member].node.topology_sync.learn_topology(encode_topology(topology))
        cluster[member].node.reconfiguration.apply_newest()
    cluster.settle()


def partition_of(harness: OneNode) -> int:
    return harness.ring.partition_of_engine_key(harness.key())


def moving(cluster: Cluster, *next_owners: int) -> Topology:
    """Return a topology in which the partition of "alice" starts moving to ``next_owners``."""
    topology = cluster[1].node.ring.topology
    partition = partition_of(cluster[1])
    rest = tuple(member for member in cluster.nodes if member not in (1, 2, 3, *next_owners))
    return with_entry(
        topology, partition, owners=(1, 2, 3), next_owners=next_owners, fallbacks=rest
    )


@pytest.fixture
def cluster() -> Cluster:
    nodes = Cluster(count=5)
    partition = partition_of(nodes[1])
    apply_topology(
        nodes, with_entry(nodes[1].topology, partition, owners=(1, 2, 3), fallbacks=(4, 5))
    )
    nodes.advance(3 * SECOND)
    return nodes


def test_future_owners_serve_requests_while_all_current_owners_are_unavailable() -> None:
    cluster = Cluster(count=6)
    cluster[1].put(value=b"book")
    cluster.sync()
    apply_topology(cluster, moving(cluster, 4, 5, 6))
    cluster.advance(3 * SECOND)
    for owner in (1, 2, 3):
        cluster.stop(owner)
        cluster.cut(owner)
    cluster[4].put(value=b"pen", w=2, durability=0)
    cluster.settle()
    cluster[4].client.stored()
    cluster[5].get(r=2)
    cluster.settle()
    result = cluster[5].client.found()
    assert sorted(result.values) == [b"book", b"pen"]
    assert set(result.replicas) < {4, 5, 6}
    for owner in (1, 2, 3):
        cluster.heal(owner)
        for other in (4, 5, 6):
            cluster.join(owner, other)
            cluster.join(other, owner)
    cluster.advance(3 * SECOND)
    assert sorted(cluster.values(1)) == [b"book", b"pen"]


def test_get_from_an_incomplete_future_owner_warns_that_it_may_miss_writes() -> None:
    cluster = Cluster(count=6)
    partition = partition_of(cluster[1])
    initial = with_entry(cluster[1].topology, partition, owners=(1, 2, 3), fallbacks=(4, 5, 6))
    apply_topology(cluster, initial)
    cluster[1].put(value=b"book")
    cluster.sync()
    for owner in (1, 2, 3):
        cluster.stop(owner)
        cluster.cut(owner)
    apply_topology(cluster, moving(cluster, 4, 5, 6), 4, 5, 6)
    cluster.advance(3 * SECOND)
    cluster[4].get(r=2)
    cluster.settle()
    result = cluster[4].client.found()
    assert result.may_miss_acknowledged


def test_coordinator_with_outdated_topology_fetches_the_new_one_and_completes_put() -> None:
    cluster = Cluster(count=5)
    moving_topology = moving(cluster, 3, 4, 5)
    apply_topology(cluster, moving_topology, 2, 3, 4, 5)
    cluster[1].put(value=b"book", w=2, durability=0)
    cluster.settle()
    assert cluster[1].client.take() == []
    cluster.advance(SECOND // 10)
    assert cluster[1].node.ring.epoch == moving_topology.epoch
    cluster[1].client.stored()
    assert cluster.values(4) == cluster.values(5) == [b"book"], (
        "the put continued under the new topology"
    )


@pytest.mark.parametrize("clean", [True, False])
def test_restart_uses_stored_topology_unless_the_file_is_newer(clean: bool) -> None:
    harness = OneNode()
    topology = next_epoch(harness.topology)
    harness.learn(topology)
    harness.sync()
    harness.restart(clean=clean)
    assert newest_topology(harness.store, harness.topology) == topology
    newer = msgspec.structs.replace(harness.topology, epoch=9)
    assert newest_topology(harness.store, newer) == newer


def test_manual_topology_edit_applies_only_its_address_changes_immediately() -> None:
    harness = OneNode()
    moved = msgspec.structs.replace(harness.topology.members[1], host="127.0.0.9")
    members = (harness.topology.members[0], moved, harness.topology.members[2])
    topology = msgspec.structs.replace(harness.topology, epoch=2, members=members)
    harness.learn(topology)
    assert harness.node.ring.member(2) == moved
    other = some_topology(3, n=2)
    entries = tuple(msgspec.structs.replace(entry, epoch=3) for entry in other.partitions)
    owners = msgspec.structs.replace(topology, epoch=3, partitions=entries)
    harness.learn(owners)
    assert harness.node.ring.epoch == 2
    assert "topology_waits" in harness.env.events


@pytest.mark.parametrize("stored", [None, b"no topology"])
def test_topology_file_is_used_if_stored_topology_is_missing_or_invalid(
    stored: bytes | None,
) -> None:
    harness = OneNode()
    if stored is None:
        harness.store.delete(KEY_TOPOLOGY)
    else:
        harness.store.put(KEY_TOPOLOGY, stored)
    assert newest_topology(harness.store, harness.topology) == harness.topology


def test_unsent_topology_request_can_be_retried_immediately() -> None:
    harness = OneNode()
    harness.env.unreachable[2] = None
    assert harness.node.membership.gossip.fetch_topology(2)
    del harness.env.unreachable[2]
    assert harness.node.membership.gossip.fetch_topology(2)
    assert not harness.node.membership.gossip.fetch_topology(2), "a fetch is already in flight"


def test_new_topology_is_relayed_only_if_the_cluster_is_not_fully_connected() -> None:
    for on_demand in ({}, {9: None}):
        harness = OneNode(count=9)
        harness.env.on_demand = on_demand
        topology_sync = harness.node.topology_sync
        topology_sync.epochs.update(dict.fromkeys(range(2, 9), 1))
        topology_sync.epochs[8] = 2
        topology_sync.learn_topology(encode_topology(next_epoch(harness.topology)))
        recipients = [
            member for member, sent in harness.env.sent if isinstance(sent, TopologyDelta)
        ]
        assert len({*recipients}) == (PUSH_FANOUT if on_demand else 0)
        assert not {8, 9} & {*recipients}, "8 has the topology, and 9 is not a neighbor"
