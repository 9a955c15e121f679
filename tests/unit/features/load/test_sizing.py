"""How many nodes a region needs, and how ``kvorum status`` says so."""

from math import ceil

import pytest
from msgspec.structs import replace

from kvorum.errors import NoNodeReachable
from kvorum.features.load.sizing import Sizing, size_region
from kvorum.status.capacity import capacities_of
from kvorum.wire.messages import NodeLoad
from tests.support.fakes.recording import OneNode
from tests.support.members import some_topology

IDLE = NodeLoad("kvorum 1", True, 10, 600)
FAIR, BUSY = replace(IDLE, busy=550), replace(IDLE, busy=900, requests=1000)
HOT = replace(BUSY, hot_requests=900)


def zoned(nodes, zones):
    topology = some_topology(nodes, 3, partitions=32)
    members = tuple(replace(each, zone=f"z{each.id % zones}") for each in topology.members)
    return replace(topology, members=members)


def statuses_with(topology, loads):
    status = OneNode().node.status(0)
    return {
        member.name: replace(status, member=member.id, name=member.name, load=load)
        for member, load in zip(topology.members, loads, strict=True)
    }


@pytest.mark.parametrize(
    ("loads", "zones", "needed", "reason", "advice"),
    [
        ([IDLE], 1, 1, "cpu", "no change"),
        ([IDLE] * 3, 3, 3, "cpu", "no change"),
        ([FAIR] * 12, 1, 12, "cpu", "no change"),
        ([BUSY] * 3, 1, 5, "cpu", "add 2 nodes"),
        ([BUSY] * 3, 3, 6, "cpu", "add 3 nodes"),
        ([FAIR] * 4, 3, 6, "cpu", "add 2 nodes"),
        ([IDLE] * 6, 3, 3, "cpu", "3 nodes could leave"),
        ([replace(IDLE, disk=700)] * 3, 1, 4, "disk", "enlarge the disks"),
        ([replace(IDLE, disk=300)] * 6, 3, 6, "disk", "no change"),
        ([replace(IDLE, disk=700)] + [IDLE] * 5, 1, 6, "disk", "only on a"),
        ([replace(IDLE, disk=510)] * 6, 3, 9, "disk", "a failed node"),
        ([replace(IDLE, disk=510)] * 6, 1, 6, "disk", "no change"),
        ([replace(IDLE, disk=590)] * 3, 3, 3, "disk", "no change"),
        ([BUSY] + [IDLE] * 5, 1, 6, "cpu", "only on a"),
        ([replace(IDLE, is_overloaded=True)] + [IDLE] * 5, 1, 6, "overloaded", "on a;"),
        ([replace(BUSY, is_overloaded=True)] * 3, 1, 5, "cpu", "add 2 nodes"),
        ([HOT] * 3, 1, 3, "hot_key", "kvorum top"),
        ([HOT] + [IDLE] * 5, 1, 6, "hot_key", "keeps a busy"),
        ([HOT] + [BUSY] * 5, 1, 8, "cpu", "add 2 nodes"),
        ([replace(HOT, disk=700)] * 3, 1, 4, "disk", "add 1 node"),
        ([BUSY, BUSY, None], 1, 3, "releases_differ", "upgraded"),
        ([BUSY, BUSY, replace(BUSY, release="kvorum 2")], 1, 3, "releases_differ", "upgraded"),
        ([BUSY, BUSY, replace(BUSY, is_steady=False)], 1, 3, "measuring", "measured"),
    ],
)
def test_advice_follows_the_load(loads, zones, needed, reason, advice):
    topology = zoned(len(loads), zones)
    [capacity] = capacities_of(topology, statuses_with(topology, loads))
    assert (capacity.nodes_needed, capacity.reason) == (needed, reason)
    assert ceil(capacity.load_ratio * len(loads)) == needed
    assert advice in capacity.advice


def test_unreachable_region_does_not_hold_the_others():
    topology = some_topology(6, 3, partitions=8, regions=("eu", "us"))
    statuses = statuses_with(topology, [BUSY] * 6) | dict.fromkeys("bdf", NoNodeReachable("down"))
    eu, us = capacities_of(topology, statuses)
    assert (eu.region, eu.nodes_needed) == ("eu", 5)
    assert (us.load_ratio, us.reason) == (1, "member_down")


@pytest.mark.parametrize(
    ("disk", "lacks_space", "needed"), [(510, True, 9), (510, False, 5), (10, True, 5)]
)
def test_repair_asks_for_nodes_only_if_its_data_lacks_space(disk, lacks_space, needed):
    loads = dict.fromkeys(range(1, 6), replace(IDLE, disk=disk, lacks_space=lacks_space))
    assert size_region(zoned(6, 3), {6}, loads).needed == needed


def test_sample_of_a_large_region_is_extrapolated():
    assert size_region(zoned(20, 1), (), {1: BUSY, 2: BUSY}) == Sizing(20, 30, "cpu")


@pytest.mark.parametrize("zones", [1, 3, 4])
@pytest.mark.parametrize("use", ["busy", "disk"])
def test_constant_load_never_causes_oscillation(zones, use):
    topologies = {nodes: zoned(nodes, zones) for nodes in range(3, 19)}

    def step(nodes, total):
        return size_region(
            topologies[nodes], (), {1: replace(IDLE, **{use: total // nodes})}
        ).needed

    for total in range(50, 9_000, 100):
        for nodes in topologies:
            needed = step(nodes, total)
            if nodes == 3 < zones:  # Three nodes cannot know that there is a fourth zone.
                needed = step(needed, total)
            assert step(needed, total) == needed
