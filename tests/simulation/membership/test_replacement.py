"""A dead owner is not replaced while it may have the last replica of an acknowledged write."""

from functools import partial

import pytest

from kvorum.base.config import NodeConfig
from kvorum.features.rebalancing.progress_reporter import ProgressReporter
from kvorum.simulator.plans.generate_forgetting import draw_forgetting
from kvorum.simulator.plans.plan import Plan
from kvorum.status.node_states import problems_of
from kvorum.status.rebalance_progress import moves_of
from kvorum.status.restart_check import temporary_obstacles
from kvorum.testing import Cluster, cluster
from kvorum.wire.framing import PROTOCOL_VERSION
from kvorum.wire.messages import Hello
from kvorum.wire.messages.handshake import ROLE_CONVERTING
from tests.support.mentions import assert_mentions
from tests.support.stored_plans.guards import assert_checker_catches

pytestmark = pytest.mark.long

KEYS = [f"key {number}" for number in range(30)]


def ignores_lost_disks_in_a_replacement(patch):
    patch.setattr(ProgressReporter, "incomplete_partitions", lambda self: [])


@pytest.mark.parametrize(("lost", "checker"), [("raft-log", "not atomic"), ("write", "missed")])
def test_checker_catches_a_replacement_that_ignores_a_lost_disk(lost, checker, monkeypatch):
    ignores_lost_disks_in_a_replacement(monkeypatch)
    assert_checker_catches(f"ignores_lost_disks_in_a_replacement-{lost}", draw_forgetting, checker)


@pytest.fixture(autouse=True)
def replace_nodes_quickly(monkeypatch):
    config = NodeConfig(peer_dead_timeout_ms=1500, replace_after_s=2)
    monkeypatch.setattr(cluster, "Plan", partial(Plan, config=config))


def advice(client):
    problems = [text for name in "abc" for text in problems_of(client.status(name))]
    return "\n".join(text for text in problems if "not replaced" in text)


def partitions_of_d(nodes):
    return sum(4 in entry.owners for entry in nodes._world.ring.entries)


def test_node_is_not_replaced_for_as_long_as_it_converts_its_store():
    with Cluster(4) as nodes, nodes.client() as client:
        nodes.sleep(3)  # Until the topology has three voters.
        owned, cluster_id = partitions_of_d(nodes), nodes._world.ring.cluster_id
        nodes.kill("d", at_once=True)
        for percent in range(40):
            for process in nodes._world.running:
                sender = (ROLE_CONVERTING, cluster_id, 4, process.node.me)
                notice = Hello(1, PROTOCOL_VERSION, *sender, converted_percent=percent)
                assert process.node.handshakes.on_hello(notice).code == ROLE_CONVERTING
            nodes.sleep(0.5)
        assert partitions_of_d(nodes) == owned
        assert client.status("a").converting == {"d": 39}
        nodes.sleep(40)
        assert not partitions_of_d(nodes)
        assert client.status("a").converting == {}


@pytest.mark.parametrize("remedy", ["start", "remove"])
def test_dead_owner_beside_a_lost_disk_stays_until_the_operator_acts(remedy):
    with Cluster(4) as nodes, nodes.client() as client:
        nodes.sleep(3)  # Until the topology has three voters.
        nodes.kill("cd", at_once=True)
        nodes._machine("c").wipe()
        nodes.start("c", at_once=True)
        nodes.sleep(20)
        assert partitions_of_d(nodes)
        assert_mentions(advice(client), "start d", "kvorum remove d --lost")
        table = client.table("default")
        for key in KEYS:
            table[key] = b"written meanwhile"
        assert all(table.get(key, sloppy=True).value == b"written meanwhile" for key in KEYS)
        if remedy == "start":
            nodes.start("d", at_once=True)
        else:
            client.change_member("d", "lose")
        nodes.sleep(15)
        assert nodes._world.ring.is_stable
        assert not advice(client)
        assert not any(table.get(key).may_miss_acknowledged for key in KEYS)


@pytest.mark.parametrize("engine", ["lmdb", "memory"])
def test_restart_of_another_owner_does_not_delay_the_replacement(engine):
    with Cluster(4, engine=engine) as nodes, nodes.client() as client:
        nodes.sleep(3)
        nodes.kill("cd", at_once=True)
        nodes.start("c", at_once=True)
        nodes.sleep(20)
        assert (partitions_of_d(nodes), advice(client)) == (0, "")


@pytest.mark.parametrize("crashing", ["", "e"])
def test_nine_nodes_lose_four_in_turn_and_keep_three_replicas(crashing):
    with Cluster(9) as nodes, nodes.client("e") as client:
        client.create_table("seats", resolution="atomic")
        tables = [client.table("default"), client.table("seats")]
        nodes.sleep(3)
        for dead in "abcd":  # These include all the original voters.
            for table in tables:
                table.put_many({f"{dead} {key}": b"v" for key in KEYS})
            nodes.kill(dead + crashing, at_once=True)
            if crashing:
                nodes.start(crashing, at_once=True)
            nodes.sleep(20)
        for entry in nodes._world.ring.entries:
            assert (len({*entry.owners} - {1, 2, 3, 4}), entry.others) == (3, ())
        keys = [f"{dead} {key}" for dead in "abcd" for key in KEYS]
        assert all(found.value == b"v" for table in tables for found in table.get_many(keys))
        assert sum(client.status(name).records for name in "efghi") >= 3 * len(tables) * len(keys)
        topology, statuses = client.learn_topology(), client.statuses()
        assert not moves_of(topology, statuses).joining
        if not crashing:  # A crashed owner keeps catching up until the dead nodes are removed.
            assert not temporary_obstacles(topology, statuses)
