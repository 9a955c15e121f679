"""Ring lookups of members, owners and fallback nodes."""

import pytest
from msgspec.structs import replace

from kvorum.model.cluster.ring import Ring
from kvorum.model.cluster.topology import PartitionEntry, Topology
from tests.support.members import some_topology, with_entry


@pytest.fixture
def ring() -> Ring:
    return Ring(some_topology(6, n=3, partitions=16, zones=("x", "y", "z")))


def test_ring_exposes_the_owners_and_epochs_of_the_topology() -> None:
    topology: Topology = replace(
        some_topology(4, n=2, partitions=2),
        epoch=7,
        partitions=(PartitionEntry((1, 2), (1, 3), 7), PartitionEntry((3, 4), (), 1)),
    )
    ring = Ring(topology)
    assert (ring.epoch, ring.n, ring.partitions) == (7, 2, 2)
    assert ring.topology is topology
    assert ring.cluster_id == topology.cluster_id
    assert (ring.next_owners(0), ring.partition_epoch(0)) == ((1, 3), 7)
    assert (ring.next_owners(1), ring.partition_epoch(1)) == ((), 1)
    assert ring.is_owner(1, 0)
    assert not ring.is_owner(3, 0)
    assert ring.partitions_of(3) == [1]


def test_members_are_found_by_id_and_by_name(ring: Ring) -> None:
    assert ring.member_ids == (1, 2, 3, 4, 5, 6)
    member = ring.member(2)
    assert member.name == "b"
    assert ring.topology.named("b") is member
    assert ring.member(99) is None
    assert ring.topology.named("nobody") is None


def test_incrementally_updated_ring_matches_a_newly_built_ring() -> None:
    topology = some_topology(5, partitions=4)
    ring = Ring(topology)
    steps: list[tuple[dict[str, tuple[int, ...]], list[int]]] = [
        ({"next_owners": (3, 4, 5), "fallbacks": ()}, [2]),
        ({"next_owners": (), "last_owners": ring.owners(2), "owners": (3, 4, 5)}, [2]),
        ({"last_owners": (), "keepers": (1, 2)}, [2]),
        ({"keepers": (), "fallbacks": (1, 2)}, [2]),
        ({}, [2]),
    ]
    for changes, changed in steps:
        topology = with_entry(topology, 2, **changes)
        assert ring.apply_topology(topology) == changed
        new = Ring(topology)
        assert ring.unsettled() == new.unsettled()
        for partition in range(4):
            assert ring.holders(partition) == new.holders(partition)
            assert ring.write_replicas(partition) == new.write_replicas(partition)
