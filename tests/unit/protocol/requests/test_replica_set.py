"""Tests replica sets: encoded acks, the order in which owners are queried, and diskless members."""

import pytest
from msgspec.structs import replace

from kvorum.client.ops.requests import decode_stored
from kvorum.protocol.requests import replica_set as module
from kvorum.protocol.requests.replica_set import ReplicaSet, ReplicaSets
from kvorum.wire.client_frames import LEVEL_MEMORY, LEVEL_OS, put_ok_frame
from kvorum.wire.framing import LENGTH_BYTES
from tests.support.fakes.recording import OneNode
from tests.support.members import some_topology


def replica_set(harness: OneNode, owners: tuple[int, ...]) -> ReplicaSet:
    return ReplicaSet(harness.node, owners, 1)


def ack_levels(encoded: bytes) -> dict[int, str]:
    response = decode_stored(put_ok_frame(1, 1, 2, encoded, b"")[LENGTH_BYTES:], b"")
    return {ack.member: ack.level for ack in response.acks}


def test_acks_report_the_durability_of_each_replica() -> None:
    replicas = replica_set(OneNode(), (1, 2, 3))
    assert ack_levels(replicas.acks(0b111, 0b001, LEVEL_OS)) == {1: "disk", 2: "os", 3: "os"}
    assert ack_levels(replicas.acks(0b011, 0b000, LEVEL_MEMORY)) == {1: "memory", 2: "memory"}
    replicas.set_volatile({3: True})
    assert ack_levels(replicas.acks(0b111, 0b001, LEVEL_OS)) == {1: "disk", 2: "os", 3: "memory"}
    assert replicas.acks(0b111, 0b001, LEVEL_OS) is replicas.acks(0b111, 0b001, LEVEL_OS)


def test_cache_of_encoded_acks_and_ids_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "CACHED_MAX", 1)
    replicas = replica_set(OneNode(), (1, 2, 3))
    assert replicas.encoded_ids(0b101) == b"\1\0\3\0"
    assert replicas.encoded_ids(0b101) is replicas.encoded_ids(0b101)
    assert replicas.encoded_ids(0b010) == b"\2\0"
    assert replicas.encoded_ids(0b010) is not replicas.encoded_ids(0b010)
    replicas.acks(1, 0, LEVEL_OS)
    assert replicas.acks(3, 0, LEVEL_OS) is not replicas.acks(3, 0, LEVEL_OS)


def test_owner_in_the_same_zone_is_queried_first_unless_it_is_much_slower() -> None:
    topology = some_topology(4, zones=("north", "south"))
    harness = OneNode(topology=topology)
    harness.connect(2, 3, 4)
    sets = ReplicaSets(harness.node)
    partition = next(
        number for number, entry in enumerate(topology.partitions) if {1, 3} < {*entry.owners}
    )

    def first(near: int, far: int) -> int:
        """Return the owner that is queried first, given the latencies of member 3 and the other."""
        replicas = sets.of(b"\0" + (partition << 13).to_bytes(2, "big"))
        for other in replicas.other_owners:
            other.link.latency.mean = near if other.member == 3 else far
        return replicas.ranked()[-1].member

    assert first(near=4_000, far=1_000) == 3
    assert first(near=80_000, far=1_000) != 3
    members = tuple(replace(member, zone="") for member in topology.members)
    harness.node.ring.apply_topology(replace(topology, members=members, epoch=2))
    sets.on_topology([])
    assert first(near=4_000, far=1_000) != 3


def test_every_replica_set_learns_when_a_node_becomes_diskless() -> None:
    harness = OneNode()
    sets = ReplicaSets(harness.node)
    sets.learn_volatile(1, True, [])
    replicas = sets.of(harness.key())
    # A request that began under an earlier topology has its own replica set.
    of_request = sets.successor(replicas, harness.ring.partition_of_engine_key(harness.key()))
    for volatile, expected in ((False, (1,)), (True, (1, 2)), (False, (1,))):
        sets.learn_volatile(2, volatile, [of_request])
        for checked_set in (replicas, of_request):
            assert checked_set.volatile == sum(checked_set.bits[member] for member in expected)
