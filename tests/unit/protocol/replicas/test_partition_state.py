"""Tests how the state of a node's replicas changes from one topology to the next."""

from typing import Any

import msgspec

from kvorum.base.durations import REAP_REPORT_WAIT
from kvorum.model.cluster.topology import Topology
from kvorum.model.keyspace import SPACE_GENERATIONS
from kvorum.protocol.replicas.partition_state import ReplicaState
from kvorum.protocol.replicas.reap_generations import make_generation
from kvorum.wire.messages.listing import Standing
from kvorum.wire.messages.reaping import GenerationState, GenerationStates
from tests.support.fakes.recording import OneNode
from tests.support.members import some_topology, with_entry

PARTITION = 2


def with_owners(topology: Topology, owners: tuple[int, ...], epoch: int = 2) -> Topology:
    """Return ``topology`` with ``PARTITION`` assigned to ``owners``."""
    entries = list(topology.partitions)
    others = tuple(member.id for member in topology.members if member.id not in owners)
    entries[PARTITION] = msgspec.structs.replace(
        entries[PARTITION], owners=owners, fallbacks=others[:3], epoch=epoch
    )
    return msgspec.structs.replace(topology, epoch=epoch, partitions=tuple(entries))


def initial_topology(owners: tuple[int, ...], count: int = 6) -> Topology:
    return with_owners(some_topology(count, n=2), owners, epoch=1)


def adopt_generations(harness: OneNode) -> None:
    for member in harness.others:
        harness.node.on_control(member, GenerationStates([]))


def test_partition_gained_during_downtime_serves_reads_only_after_anti_entropy() -> None:
    harness = OneNode(topology=initial_topology((2, 3)))
    key = next(
        key
        for key in (b"%d" % number for number in range(1000))
        if harness.ring.partition_of_engine_key(harness.key(key)) == PARTITION
    )
    harness.sync()
    harness._adopts = False
    harness.topology = with_owners(harness.topology, (1, 3))
    harness.ring.apply_topology(harness.topology)
    harness.restart()
    partition = harness.node.partitions.get(PARTITION)
    assert partition.state == ReplicaState.INITIALIZING
    adopt_generations(harness)
    harness.connect()
    assert (partition.state, bool(partition.awaited)) == (ReplicaState.SERVING, True)
    harness.get(key, r=1)
    harness.answers(3, 0)
    harness.client.found()
    harness.node.catch_up.on_synced(3, [PARTITION])
    assert (partition.state, partition.awaited) == (ReplicaState.SERVING, ())
    assert partition.complete


def test_remaining_owner_catches_up_only_with_the_new_owners() -> None:
    harness = OneNode(topology=initial_topology((1, 2)))
    partitions = harness.node.partitions
    assert partitions.standing(PARTITION) is Standing.COMPLETE
    partitions.change(with_owners(harness.topology, (3, 1)))
    assert partitions.standing(PARTITION) is Standing.CATCHING_UP
    assert partitions.get(PARTITION).complete
    assert [member for member in harness.others if harness.node.catch_up.waits_for(member)] == [3]


def reassign(harness: OneNode, **changes: Any) -> None:
    """Give the node a new topology in which the assignment of ``PARTITION`` has changed."""
    topology = with_entry(harness.node.ring.topology, PARTITION, **changes)
    harness.learn(topology)


def test_returning_owner_reuses_its_old_replica_unless_a_peer_reports_it_stale() -> None:
    harness = OneNode(topology=initial_topology((2, 3)))
    reassign(harness, owners=(2, 3), fallbacks=(4, 5))
    partition = harness.node.partitions.get(PARTITION)
    assert partition.state == ReplicaState.ABSENT
    harness.store.put(harness.ring.partition_range(PARTITION)[0] + b"key", b"copy")
    reassign(harness, owners=(2, 3), next_owners=(1, 3), fallbacks=(4, 5))
    assert partition.state == ReplicaState.VERIFYING
    harness.advance(REAP_REPORT_WAIT.us + 100_000)
    assert (partition.state, bool(partition.awaited)) == (ReplicaState.SERVING, True)


def test_tombstone_removal_counter_is_deleted_together_with_the_replica() -> None:
    harness = OneNode(topology=initial_topology((1, 2)))
    harness.node.on_control(2, GenerationState(PARTITION, make_generation(5, 2), 0))
    stored = SPACE_GENERATIONS + PARTITION.to_bytes(2, "big")
    assert harness.store.get(stored)
    reassign(harness, owners=(2, 3), fallbacks=(4, 5))
    assert harness.store.get(stored) is None
