"""Tests how running nodes apply a newer topology, and its effect on requests in flight."""

import msgspec
import pytest

from kvorum.model.cluster.topology import Topology, encode_topology
from kvorum.model.keyspace import KEY_TOPOLOGY
from kvorum.protocol.topology.sync import PUSH_FANOUT, newest_topology
from kvorum.wire.messages.gossip import TopologyPush
from tests.support.fakes.recording import OneNode
from tests.support.fakes.wired_nodes import Cluster
from tests.support.members import next_epoch, some_topology, with_entry

SECOND = 1_000_000


def tell(cluster: Cluster, topology: Topology, *members: int) -> None:
    """Apply ``topology`` on ``members``, by default on all nodes."""
    for member in members or tuple(cluster.nodes):
        cluster[member].node.topology_sync.learn_topology(encode_topology(topology))
        cluster[member].node.reconfiguration.apply_newest()
    cluster.settle()


def partition_of(one: OneNode) -> int:
    return one.ring.partition_of_engine_key(one.key())


def moving(cluster: Cluster, *next_owners: int) -> Topology:
    """Return a topology in which the partition of "alice" starts moving to ``next_owners``."""
    topology = cluster[1].node.ring.topology
    partition = partition_of(cluster[1])
    rest = tuple(each for each in cluster.nodes if each not in (1, 2, 3, *next_owners))
    return with_entry(
        topology, partition, owners=(1, 2, 3), next_owners=next_owners, fallbacks=rest
    )


@pytest.fixture
def cluster() -> Cluster:
    made = Cluster(count=5)
    partition = partition_of(made[1])
    tell(made, with_entry(made[1].topology, partition, owners=(1, 2, 3), fallbacks=(4, 5)))
    made.advance(3 * SECOND)
    return made


def test_next_owners_take_requests_while_all_owners_are_away() -> None:
    cluster = Cluster(count=6)
    cluster[1].put(value=b"book")
    cluster.sync()
    tell(cluster, moving(cluster, 4, 5, 6))
    cluster.advance(3 * SECOND)
    for owner in (1, 2, 3):
        cluster.stop(owner)
        cluster.cut(owner)
    cluster[4].put(value=b"pen", w=2, durability=0)
    cluster.settle()
    cluster[4].client.stored()
    cluster[5].get(r=2)
    cluster.settle()
    found = cluster[5].client.found()
    assert sorted(found.values) == [b"book", b"pen"]
    assert set(found.replicas) < {4, 5, 6}
    for owner in (1, 2, 3):
        cluster.heal(owner)
        for other in (4, 5, 6):
            cluster.join(owner, other)
            cluster.join(other, owner)
    cluster.advance(3 * SECOND)
    assert sorted(cluster.values(1)) == [b"book", b"pen"]


def test_a_next_owner_that_is_not_filled_says_what_it_may_miss() -> None:
    cluster = Cluster(count=6)
    partition = partition_of(cluster[1])
    founded = with_entry(cluster[1].topology, partition, owners=(1, 2, 3), fallbacks=(4, 5, 6))
    tell(cluster, founded)
    cluster[1].put(value=b"book")
    cluster.sync()
    for owner in (1, 2, 3):
        cluster.stop(owner)
        cluster.cut(owner)
    tell(cluster, moving(cluster, 4, 5, 6), 4, 5, 6)
    cluster.advance(3 * SECOND)
    cluster[4].get(r=2)
    cluster.settle()
    found = cluster[4].client.found()
    assert found.may_miss_acknowledged


def test_a_coordinator_with_an_older_topology_is_refused_and_fetches_the_newer_one() -> None:
    cluster = Cluster(count=5)
    fill = moving(cluster, 3, 4, 5)
    tell(cluster, fill, 2, 3, 4, 5)
    cluster[1].put(value=b"book", w=2, durability=0)
    cluster.settle()
    assert cluster[1].client.take() == []
    cluster.advance(SECOND // 10)
    assert cluster[1].node.ring.epoch == fill.epoch
    cluster[1].client.stored()
    assert cluster.values(4) == cluster.values(5) == [b"book"], "the put went on under it"


@pytest.mark.parametrize("clean", [True, False])
def test_the_next_start_begins_with_the_topology_in_force(clean: bool) -> None:
    one = OneNode()
    topology = next_epoch(one.topology)
    one.learn(topology)
    one.sync()
    one.restart(clean=clean)
    assert newest_topology(one.store, one.topology) == topology
    newer = msgspec.structs.replace(one.topology, epoch=9)
    assert newest_topology(one.store, newer) == newer


def test_of_a_document_that_a_person_wrote_only_addresses_take_effect_at_once() -> None:
    one = OneNode()
    moved = msgspec.structs.replace(one.topology.members[1], host="127.0.0.9")
    members = (one.topology.members[0], moved, one.topology.members[2])
    topology = msgspec.structs.replace(one.topology, epoch=2, members=members)
    one.learn(topology)
    assert one.node.ring.member(2) == moved
    other = some_topology(3, n=2)
    entries = tuple(msgspec.structs.replace(entry, epoch=3) for entry in other.partitions)
    owners = msgspec.structs.replace(topology, epoch=3, partitions=entries)
    one.learn(owners)
    assert one.node.ring.epoch == 2
    assert "topology_waits" in one.env.events


@pytest.mark.parametrize("kept", [None, b"no topology"])
def test_without_a_topology_of_its_own_a_store_begins_with_the_file(kept: bytes | None) -> None:
    one = OneNode()
    if kept is None:
        one.store.delete(KEY_TOPOLOGY)
    else:
        one.store.put(KEY_TOPOLOGY, kept)
    assert newest_topology(one.store, one.topology) == one.topology


def test_a_member_that_cannot_be_asked_for_its_topology_is_asked_again_at_once() -> None:
    one = OneNode()
    one.env.unreachable[2] = None
    assert one.node.membership.gossip.fetch_topology(2)
    del one.env.unreachable[2]
    assert one.node.membership.gossip.fetch_topology(2)
    assert not one.node.membership.gossip.fetch_topology(2), "it has been asked"


def test_a_new_topology_is_passed_on_where_nobody_tells_all_members() -> None:
    for on_call in ({}, {9: None}):
        one = OneNode(count=9)
        one.env.on_demand = on_call
        following = one.node.topology_sync
        following.epochs.update(dict.fromkeys(range(2, 9), 1))
        following.epochs[8] = 2
        following.learn_topology(encode_topology(next_epoch(one.topology)))
        told = [member for member, sent in one.env.sent if isinstance(sent, TopologyPush)]
        assert len({*told}) == (PUSH_FANOUT if on_call else 0)
        assert not {8, 9} & {*told}, "they know it, or hear of it from their neighbours"
