"""The initial placement of any cluster is balanced and zone-aware, and the ring agrees with it."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from kvorum.model.cluster.ring import Ring
from kvorum.model.cluster.topology import (
    Member,
    TopologyInvalid,
    decode_topology,
    encode_topology,
    founding_view,
    make_topology,
)
from kvorum.model.placement.derived_fallbacks import walk_fallbacks
from kvorum.model.placement.rebalance import first_placement
from kvorum.model.placement.report import evaluate_placement
from tests.support.members import ENTROPY, some_topology


@st.composite
def clusters(draw: st.DrawFn) -> tuple[tuple[Member, ...], int, int]:
    count = draw(st.integers(1, 12))
    zones = draw(st.lists(st.sampled_from("vwxyz"), min_size=count, max_size=count))
    weights = draw(st.lists(st.sampled_from([1, 1, 1, 2, 5, 1000]), min_size=count, max_size=count))
    ids = draw(st.lists(st.integers(1, 65_535), min_size=count, max_size=count, unique=True))
    members = tuple(
        Member(ids[i], f"m{i}", "localhost", 7000 + i, zones[i], weights[i]) for i in range(count)
    )
    return members, draw(st.integers(1, count)), 1 << draw(st.integers(0, 7))


@given(clusters())
def test_replicas_are_on_distinct_nodes_and_balanced_across_zones(
    cluster: tuple[tuple[Member, ...], int, int],
) -> None:
    members, n, partitions = cluster
    zone_of = {member.id: member.zone for member in members}
    placement = first_placement(members, n, partitions)
    assert len(placement) == partitions
    for owners, fallbacks in placement:
        assert len(fallbacks) == min(3, len(members) - n)
        assert len(set(owners)) == n
        zone_counts = [[zone_of[owner] for owner in owners].count(zone) for zone in "vwxyz"]
        spare = [
            count < sum(member.zone == zone for member in members)
            for zone, count in zip("vwxyz", zone_counts, strict=True)
        ]
        # No zone has two more replicas than a zone that still has an unused member.
        assert max(zone_counts) <= min(
            [count + 1 for count, free in zip(zone_counts, spare, strict=True) if free], default=n
        )
    report = evaluate_placement(members, placement, n)
    assert report.zone_violations == 0
    # Shares are rounded to integers twice: once among the zones, and once within each zone.
    assert all(abs(share.replicas - share.fair) < 2 for share in report.shares)


@settings(max_examples=40)
@given(clusters())
def test_topology_is_deterministic_and_its_encoding_round_trips(
    cluster: tuple[tuple[Member, ...], int, int],
) -> None:
    members, n, partitions = cluster
    topology = make_topology(members, n, partitions, ENTROPY)
    assert make_topology(members, n, partitions, ENTROPY) == topology
    assert decode_topology(encode_topology(topology)) == topology


@pytest.mark.long
@settings(max_examples=300)
@given(st.data())
def test_corrupted_topology_file_is_rejected_or_still_valid(data: st.DataObject) -> None:
    document = bytearray(encode_topology(some_topology(2, n=1, partitions=2)))
    for _ in range(data.draw(st.integers(1, 3))):
        offset = data.draw(st.integers(0, len(document) - 1))
        document[offset : offset + data.draw(st.integers(0, 3))] = data.draw(st.binary(max_size=3))
    try:
        topology = decode_topology(bytes(document))
    except TopologyInvalid:
        return
    assert decode_topology(encode_topology(topology)) == topology


def fallbacks_by_brute_force(
    owners: list[tuple[int, ...]], zone_of: dict[int, str], partition: int
) -> list[int]:
    """Repeatedly pick the first member along the ring that is in one of the least used zones."""
    ring_order: list[int] = []
    for step in range(len(owners)):
        ring_order += owners[(partition + step) % len(owners)]
    ring_order += sorted(zone_of)
    chosen = list(owners[partition])
    while len(chosen) < len(zone_of):
        used = [zone_of[member] for member in chosen]
        free = [member for member in ring_order if member not in chosen]
        fewest = min(used.count(zone_of[member]) for member in free)
        chosen.append(next(m for m in free if used.count(zone_of[m]) == fewest))
    return chosen[len(owners[partition]) :]


@given(clusters(), st.binary(min_size=16, max_size=16))
def test_ring_lookups_match_brute_force(
    cluster: tuple[tuple[Member, ...], int, int], position: bytes
) -> None:
    members, n, partitions = cluster
    topology = make_topology(members, n, partitions, ENTROPY)
    ring = Ring(founding_view(topology))
    partition = int.from_bytes(position, "big") // ((1 << 128) // partitions)
    assert ring.partition_of_engine_key(b"\x01" + position) == partition
    assert ring.owners_of_engine_key(b"\x01" + position) == topology.partitions[partition].owners
    zone_of = {member.id: member.zone for member in members}
    owners = [entry.owners for entry in topology.partitions]
    expected = fallbacks_by_brute_force(owners, zone_of, partition)
    assert walk_fallbacks(owners, zone_of, partition, len(members)) == expected
    assert ring.fallbacks(partition) == tuple(expected[:3])
