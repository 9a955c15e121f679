"""Owners and voters are spread over machines, and a cluster waits for a dead machine or zone."""

from collections import Counter

import pytest
from msgspec.structs import replace

from kvorum.features.rebalancing.forgetting import topology_obstacle
from kvorum.features.rebalancing.next_topology import Targets
from kvorum.features.rebalancing.transitions import (
    choose_voters,
    gone_members,
    spread_voters,
    successor_of,
)
from kvorum.model.cluster.topology import Member, PartitionEntry, Topology, make_topology
from kvorum.model.cluster.topology_history import with_note
from kvorum.model.placement.machine_spread import crowded_partitions, plans_by_machine
from tests.support.members import ENTROPY, machine_members, topology_without_machines
from tests.support.mentions import assert_mentions


def cluster_of(*cores: int, zones: str = "", n: int = 3) -> Topology:
    return make_topology(machine_members(*cores, zones=zones or ("",)), n, 64, ENTROPY)


def at_targets(topology: Topology, dead: tuple[int, ...] = ()) -> Topology:
    targets = Targets(topology, dead)
    assert targets.refused is None
    entries = [PartitionEntry(one.owners, fallbacks=one.fallbacks) for one in targets.placed]
    return replace(topology, partitions=tuple(entries))


def owners_of(topology: Topology) -> list[tuple[int, ...]]:
    return [entry.owners for entry in topology.partitions]


def changed(topology: Topology, members: tuple[Member, ...]) -> Topology:
    return with_note(topology, successor_of(topology, 1, members), 0)


# Placement.


@pytest.mark.parametrize(
    ("cores", "zones"),
    [
        ((4, 4, 4), ""),
        ((8, 2, 2), ""),
        ((4, 4, 4), "ab"),
        ((4, 2, 2, 2), "ab"),
        ((2, 2, 2, 2, 2, 2), "abc"),
    ],
)
def test_new_cluster_has_owners_on_three_machines_in_all_zones(cores, zones):
    topology = cluster_of(*cores, zones=zones)
    members = {member.id: member for member in topology.members}
    for entry in topology.partitions:
        assert len({members[owner].host for owner in entry.owners}) == 3
        assert len({members[owner].zone for owner in entry.owners}) == (len(zones) or 1)
        assert len({members[node].host for node in entry.fallbacks}) == 3


def test_nodes_of_a_machine_share_its_replicas_evenly():
    topology = cluster_of(4, 2, 1)
    counts = Counter(owner for owners in owners_of(topology) for owner in owners)
    assert [counts[member.id] for member in topology.members] == [16] * 4 + [32] * 2 + [64]


def test_node_with_another_zone_than_its_neighbors_gets_no_second_replica():
    topology = cluster_of(1, 1, 1, zones="abc")
    joined = Member(4, "m3-2", "10.0.0.3", 7402, "m3")
    after = at_targets(changed(topology, (*topology.members, joined)))
    assert Counter(sum(owner >= 3 for owner in owners) for owners in owners_of(after)) == {1: 64}


@pytest.mark.parametrize("zones", ["", "abc"])
def test_cluster_on_one_host_is_placed_like_a_local_one(zones):
    members = machine_members(*[1] * 6, zones=zones or ("",))
    placed = [
        make_topology(
            tuple(replace(one, host=host, port=one.id) for one in members), 3, 64, ENTROPY
        ).partitions
        for host in ("10.0.0.1", "127.0.0.1")
    ]
    assert placed[0] == placed[1]


def test_owners_of_an_older_cluster_stay_where_they_are_but_its_fallbacks_are_spread():
    topology = topology_without_machines(machine_members(4, 4, 4))
    assert crowded_partitions(topology)
    after = at_targets(topology)
    assert owners_of(after) == owners_of(topology)
    hosts = {member.id: member.host for member in topology.members}
    for entry in after.partitions:
        assert len({hosts[node] for node in entry.owners + entry.fallbacks}) == 3


def test_join_does_not_start_the_correction_of_an_older_cluster():
    topology = topology_without_machines(machine_members(4, 4, 4))
    after = at_targets(changed(topology, machine_members(4, 4, 5)))
    pairs = zip(owners_of(topology), owners_of(after), strict=True)
    assert {owner for old, new in pairs for owner in new if owner not in old} == {13}


def test_cluster_that_grows_from_one_machine_spreads_without_a_command():
    topology = cluster_of(3)
    for cores in ((3, 1), (3, 2), (3, 2, 1)):
        topology = changed(topology, machine_members(*cores))
    assert crowded_partitions(topology) == 64
    assert crowded_partitions(at_targets(topology)) == 0


def test_new_address_of_a_cluster_on_one_host_moves_nothing():
    topology = cluster_of(6)
    first, *others = topology.members
    after = changed(topology, (replace(first, host="db.example"), *others))
    assert not plans_by_machine(after)
    assert owners_of(at_targets(after)) == owners_of(topology)


# Dead machines and zones.


@pytest.mark.parametrize(
    ("cores", "zones", "dead", "down", "gone"),
    [
        ((2, 2, 2), "", (5, 6), (), []),
        ((2, 2, 2), "abc", (5, 6), (), []),
        ((2, 2, 1), "", (5,), (), []),
        ((2, 2), "", (3, 4), (), []),
        # The other node of the machine is about to count as dead too.
        ((2, 2, 2), "", (5,), (5, 6), []),
        # A dead node is replaced within its machine.
        ((2, 2, 2), "", (5,), (5,), [5]),
        ((2, 2, 2), "", (3, 5, 6), (), [3]),
        ((2, 2, 2, 2), "", (7, 8), (), [7, 8]),
        ((2, 2, 2, 2), "abcd", (7, 8), (1, 2), [7, 8]),
        ((2, 2, 2, 2), "abc", (7, 8), (), [7, 8]),
        # Whole zones.
        ((2, 2, 2, 2), "abc", (5, 6), (), []),
        ((1,) * 6, "abc", (3, 6), (), []),
        ((1,) * 6, "ab", (2, 4, 6), (), []),
        ((1,) * 6, "abc", (2, 6), (), [2, 6]),
        ((1,) * 6, "", (3, 6), (), [3, 6]),
        # One host.
        ((6,), "", (3, 6), (), [3, 6]),
    ],
)
def test_dead_members_are_replaced_only_if_replicas_stay_as_far_apart(
    cores, zones, dead, down, gone
):
    assert gone_members(cluster_of(*cores, zones=zones), dead, down) == gone


def test_machine_that_was_replaced_gets_no_replicas_back_when_another_one_dies():
    topology = at_targets(cluster_of(2, 2, 2, 2), dead=(7, 8))
    assert gone_members(topology, (5, 6, 7, 8)) == [7, 8]


def test_leaving_machine_stays_while_it_is_needed_as_the_third_one():
    topology = cluster_of(2, 2, 2, 2)
    members = [
        replace(one, state="leaving" if one.id in (2, 7, 8) else "") for one in topology.members
    ]
    assert gone_members(replace(topology, members=tuple(members)), (5, 6)) == [2, 5, 6]


def test_dead_machine_may_be_forgotten_only_after_other_machines_have_replaced_it():
    def obstacle(topology: Topology, down: tuple[int, ...]) -> str:
        return topology_obstacle(topology, topology.members[down[-1] - 1], down)

    def drained(topology: Topology, dead: tuple[int, ...]) -> Topology:
        entries = [replace(one, keepers=dead) for one in at_targets(topology, dead).partitions]
        return replace(topology, partitions=tuple(entries))

    assert_mentions(obstacle(cluster_of(2, 2, 2), (5, 6)), "add a machine")
    assert_mentions(obstacle(cluster_of(2, 2, 2, 2), (7, 8)), "re-created")
    assert obstacle(drained(cluster_of(2, 2, 2, 2), (7, 8)), (7, 8)) == ""
    assert_mentions(obstacle(drained(cluster_of(2, 2, 2, 2), (6, 8)), (6, 8)), "m3-2, m4-2")
    assert_mentions(obstacle(drained(cluster_of(6), (5, 6)), (5, 6)), "m1-5, m1-6")


# Voters.


def test_voters_of_an_initial_topology_are_those_that_older_releases_derive():
    members = [replace(member, disk="") for member in machine_members(4, 4, 4, zones="abc")]
    assert choose_voters(members, ()) == (1, 2, 3)


@pytest.mark.parametrize(
    ("cores", "zones", "present", "absent", "voters"),
    [
        ((3, 3, 3), "", (), (), (1, 4, 7)),
        ((2, 2, 2, 2), "aabc", (), (), (1, 5, 7)),
        ((3, 3, 3), "", (1, 4, 7), (7,), (1, 4, 8)),
        ((3, 3, 3), "", (1, 4, 7), (7, 8, 9), (1, 4, 7)),
        ((2, 2, 2, 2), "", (1, 3, 5), (5, 6), (1, 3, 7)),
        ((3, 3), "", (1, 2, 4), (2,), (1, 3, 4)),
        # Only the planner moves a running voter, because it knows which members respond.
        ((3, 3, 3), "", (1, 2, 3), (), (1, 2, 3)),
    ],
)
def test_vacancy_among_the_voters_is_filled_on_another_machine(
    cores, zones, present, absent, voters
):
    assert choose_voters(machine_members(*cores, zones=zones or ("",)), present, absent) == voters


@pytest.mark.parametrize(
    ("cores", "zones", "responding", "voters"),
    [
        ((3, 3, 3), "", range(1, 10), (1, 4, 7)),
        ((3, 3, 3), "", (1, 2, 3, 8), (1, 2, 8)),
        ((3, 3, 3), "", (1, 2, 3), (1, 2, 3)),
        ((1,) * 6, "aabbcc", range(1, 7), (1, 3, 5)),
        ((6,), "", range(1, 7), (1, 2, 3)),
    ],
)
def test_voters_move_apart_onto_members_that_respond(cores, zones, responding, voters):
    topology = replace(cluster_of(*cores, zones=zones), voters=(1, 2, 3))
    assert spread_voters(topology, responding) == voters
