"""How the nodes' reports about each other become statements about machines."""

import pytest
from msgspec.structs import replace

from kvorum.status.network_partitions import NetworkPartitions
from kvorum.status.regions import STARTUP_GRACE_US
from tests.support.fakes.recording import OneNode
from tests.support.machine_topologies import machines_topology

pytestmark = pytest.mark.wording("the sentences that summarize network partitions")

FIVE = machines_topology(5, 2)
LOST = {"connected": False}


def splits_with(is_lost, link=LOST, uptime: int = STARTUP_GRACE_US) -> NetworkPartitions:
    """``is_lost`` takes the names of two nodes, and ``link`` describes a lost connection."""
    status = OneNode().connect().node.status(0)
    names = [member.name for member in FIVE.members]
    statuses = {
        name: replace(
            status,
            uptime=uptime,
            peers=[
                replace(status.peers[0], name=peer, **(link if is_lost(name, peer) else {}))
                for peer in names
                if peer != name
            ],
        )
        for name in names
    }
    return NetworkPartitions(FIVE, statuses)


def between(*pairs: str):
    """Lose the connections from the first machine of each pair of digits to the second."""
    return lambda one, other: one[1] + other[1] in pairs


@pytest.mark.parametrize(
    ("pairs", "sentences", "isolated"),
    [
        ("", [], set()),
        ("13 31", ["m1 is cut off from m3"], set()),
        ("12 32 42 52", ["m2 is cut off from m1, m3, m4 and m5"], {3, 4}),
        ("14 15 24 25 34 35", ["m4 and m5 are cut off from m1, m2 and m3"], {7, 8, 9, 10}),
        ("12 45", ["m1 is cut off from m2", "m4 is cut off from m5"], set()),
    ],
)
def test_each_pair_is_named_once_and_only_the_smaller_side_is_isolated(pairs, sentences, isolated):
    splits = splits_with(between(*pairs.split()))
    assert (splits.sentences(), splits.isolated_members()) == (sentences, isolated)


def test_machine_is_not_cut_off_by_one_node_a_late_response_or_its_start() -> None:
    assert not splits_with(lambda one, _: one == "m1-1").sentences()
    assert not splits_with(between("12"), {"silent": True, "belief": "alive"}).sentences()
    assert splits_with(between("12"), {"silent": True, "belief": "suspect"}).sentences()
    assert not splits_with(between("12"), uptime=0).sentences()
