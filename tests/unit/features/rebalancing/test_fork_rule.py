"""The rule against forks, for every cluster of up to three machines and two regions."""

from collections.abc import Iterator
from itertools import combinations, product

import pytest
from msgspec.structs import replace

from kvorum.errors import BadRequest
from kvorum.features.rebalancing.fork_rule import awaited_members, lost_or_moved
from kvorum.features.rebalancing.member_changes import (
    JoinChange,
    MemberUpdate,
    RegionPromotion,
    SpreadChange,
)
from kvorum.features.rebalancing.transitions import choose_voters, successor_of
from kvorum.model.cluster.topology import Member, Topology, make_topology
from kvorum.wire.messages.membership_changes import JoinQuery, MemberChange, SpreadQuery
from tests.support.members import ENTROPY

# The region and the number of nodes of each machine.
LAYOUTS = [
    tuple(zip(("", *regions), sizes, strict=True))
    for count in (1, 2, 3)
    for regions in product(("", "us"), repeat=count - 1)
    for sizes in product((1, 2, 3, 4), repeat=count)
    if sum(sizes) <= 9
]


def initial_topology(layout: tuple[tuple[str, int], ...]) -> Topology:
    places = [(host, region) for host, (region, size) in enumerate(layout) for _ in range(size)]
    members = [
        Member(number, f"n{number}", f"10.0.0.{host + 1}", 7400 + number, region=region)
        for number, (host, region) in enumerate(places, 1)
    ]
    return make_topology(tuple(members), 3, 16, ENTROPY)


def changes_of(topology: Topology) -> Iterator[tuple[Topology, int]]:
    """Yield the result of each valid change, and the member that it loses or moves, or else 0."""
    yield successor_of(topology, 1), 0
    requests = [
        (JoinChange, JoinQuery(1, "new", "10.0.0.9", 7400), 0),
        (SpreadChange, SpreadQuery(1), 0),
        (RegionPromotion, MemberChange(1, "us", "home"), 0),
        (MemberUpdate, MemberChange(1, "us", "leave", of_region=True), 0),
    ]
    for member in topology.members:
        change = MemberChange(1, member.name, "set", fewer_copies=True)
        requests += [
            (MemberUpdate, replace(change, action="leave"), 0),
            (MemberUpdate, replace(change, action="stay"), 0),
            (MemberUpdate, replace(change, host=member.host, zone="z", weight=2), 0),
            (MemberUpdate, replace(change, action="lose"), member.id),
            (MemberUpdate, replace(change, host="10.0.0.8"), member.id),
            (MemberUpdate, replace(change, port=7500), member.id),
        ]
    for kind, request, gone in requests:
        try:
            yield kind(None, request, 0).proposal(topology, 1), gone
        except BadRequest:
            assert kind is RegionPromotion or request.action in ("leave", "lose")


@pytest.mark.parametrize("layout", LAYOUTS, ids=str)
def test_change_waits_exactly_if_one_accident_could_hide_a_successor(
    layout: tuple[tuple[str, int], ...],
) -> None:
    topology = initial_topology(layout)
    members, voters = topology.members, choose_voters(topology.members, ())
    everyone = {member.id for member in members}
    regions = {frozenset(one.id for one in members if one.region == to.region) for to in members}
    machines = {frozenset(one.id for one in members if one.host == to.host) for to in members}
    if len(machines) == 1:
        machines = {frozenset([member]) for member in everyone}
    # The sets of disks that one accident replaces. Nothing can reveal the loss of all disks.
    accidents = [disks for disks in regions | machines if disks != everyone]
    changes = {(tuple(lost_or_moved(topology, new)), gone) for new, gone in changes_of(topology)}
    others = sorted(everyone - {*voters})
    for count in range(len(others) + 1):
        for responding, (found, gone) in product(combinations(others, count), changes):
            confirming = {*voters, *responding}
            hiding = [disks for disks in accidents if confirming <= disks]
            if len(machines) == 2 and len(regions) == 1 and gone:
                hiding = [disks for disks in hiding if gone in disks]
            awaited = awaited_members(topology, voters, confirming, found)
            assert bool(awaited) == bool(hiding), (confirming, gone)
            for member in awaited:
                assert not awaited_members(topology, voters, {*confirming, member.id}, found)
    assert not awaited_members(successor_of(topology, 1), voters, voters, ())
