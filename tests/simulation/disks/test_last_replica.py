"""A damaged node keeps its files for as long as they hold a partition's last complete replica."""

import pytest

from kvorum.model.cluster.topology import encode_topology
from kvorum.model.keyspace import SPACE_LOG
from kvorum.protocol.health.survey import INTACT, RefillSurvey
from kvorum.protocol.health.verdict import ROUNDS_BEFORE_REPLACING, Files, Verdict
from kvorum.simulator.runtime import machine as machines
from kvorum.testing import Cluster
from kvorum.wire.messages import ROLE_DAMAGED, RefillResponse
from tests.simulation.disks.test_damage import Damaged
from tests.support.slow_links import SlowLink, random_values

ALL, NONE = b"\xff" * 128, b""


class StuckNode:
    """A running node whose handover cannot finish."""

    obstacle = ""

    def __init__(self, can_serve):
        self.files = Files.PARTLY_READABLE if can_serve else Files.FAILED

    def interrupt(self):
        pass

    def advance(self, owners):
        return False


@pytest.fixture(scope="module")
def topology():
    with Cluster() as cluster:
        return cluster._machine("a").topology


def verdict_after_the_timeout(topology, node, first, third):
    """Return what member 2 decides if the other members respond with these codes and bitmaps."""
    responses = {
        member: RefillResponse(code, "is busy", False, encode_topology(topology), complete)
        for member, (code, complete) in {1: first, 3: third}.items()
    }
    survey = RefillSurvey(topology, 2, "a bad block", lambda: True, node)
    return [survey.conclude(responses) for _ in range(ROUNDS_BEFORE_REPLACING + 1)][
        -1
    ] or Verdict.WAIT


@pytest.mark.parametrize(
    "node", [None, StuckNode(False), StuckNode(True)], ids=["unusable", "failed", "serving"]
)
@pytest.mark.parametrize(
    ("first", "third", "verdict"),
    [
        (NONE, NONE, Verdict.WAIT),
        (NONE, b"\xfe" + ALL, Verdict.WAIT),
        (b"\1", b"\xfe" + ALL, Verdict.REPLACE),
        (ALL, NONE, Verdict.REPLACE),
    ],
    ids=["none", "all but one", "each has a part", "one has all"],
)
def test_timeout_needs_another_complete_replica_of_each_partition(
    topology, node, first, third, verdict
):
    assert verdict_after_the_timeout(topology, node, (INTACT, first), (INTACT, third)) is verdict


def test_bitmap_applies_to_the_partitions_of_a_later_region():
    topology = Cluster(regions=("eu", "us"))._world.founding
    complete = ALL[: topology.ring_size // 8]
    response = RefillResponse(INTACT, "is busy", False, encode_topology(topology), complete)
    survey = RefillSurvey(topology, 4, "a bad block", lambda: True)
    verdicts = [survey.conclude({5: response}) for _ in range(ROUNDS_BEFORE_REPLACING + 1)]
    assert verdicts[-1] is Verdict.REPLACE


def test_two_damaged_nodes_do_not_rely_on_each_other(topology):
    damaged, empty, node = (ROLE_DAMAGED, ALL), (INTACT, NONE), StuckNode(True)
    assert verdict_after_the_timeout(topology, node, damaged, empty) is Verdict.WAIT
    assert verdict_after_the_timeout(topology, node, empty, damaged) is Verdict.REPLACE


@pytest.mark.long
@pytest.mark.parametrize("damage", ["unreadable change", "unreadable record"])
def test_node_keeps_its_files_during_the_slow_refill_of_the_other_owner(monkeypatch, damage):
    monkeypatch.setattr(machines, "SUMMARY_LOSS_PERIOD", 1_000)
    with Cluster(nodes=2) as cluster:
        lab, values = Damaged(cluster), random_values(300, 1000)
        lab.client.table("default").set_many(values)
        lab.flush()
        record = lab.rows_of("a", "default")[-1]
        change = min(key for key in lab.machine("a").engine.records if key.startswith(SPACE_LOG))
        cluster.kill("ab", at_once=True)
        lab.damage("a", change, "unreadable")
        lab.machine("b").wipe()
        SlowLink(cluster, 0.1, "a")
        cluster.start("ab", at_once=True)
        cluster.sleep(2)
        if damage == "unreadable record":
            lab.damage("a", record, "unreadable")
            lab.verify("a", record)
        cluster.sleep(10)
        assert lab.client.status("b").partitions_behind
        assert lab.refilled() == []
        cluster.sleep(90)
        assert lab.refilled() == ["a"]
        table = lab.client.table("default")
        readable = [key for key in values if lab.key("default", key.encode()) != record]
        assert all(table.get(key, r=2).value == values[key] for key in readable)
