"""Voters on one of two machines do not fork the topology after they have got new disks."""

import pytest

import kvorum
from kvorum.client.ops.control_requests import make_join_request
from kvorum.features.rebalancing import paxos
from kvorum.model.quorum import Durability
from kvorum.simulator.plans.plan import SECOND, Plan, TablePlan
from kvorum.simulator.runtime.blocking_client import BlockingClient
from kvorum.simulator.simulation import HOSTS, PORT, World
from kvorum.simulator.trace import Trace
from kvorum.testing import Cluster
from tests.support.mentions import assert_mentions


@pytest.fixture
def cluster():
    """A cluster whose voter a has a new disk, while b is down. A fork fails the test."""
    with Cluster(nodes=2) as cluster:
        cluster.client().table("default").put("cart", b"book")
        cluster.sleep(5)
        cluster.kill("ab")
        cluster._machine("a").wipe()
        cluster.start("a", at_once=True)
        cluster.sleep(10)
        yield cluster


def join(client):
    client.runtime.run(make_join_request("c", f"{HOSTS['c']}:{PORT}", "", 1, 0))


def leave(client):
    client.change_member("b", "leave", fewer_copies=True)


def set_weight(client):
    client.change_member("a", "set", weight=2)


@pytest.mark.parametrize(
    ("change", "error"),
    [(join, kvorum.QuorumNotMet), (leave, kvorum.BadRequest), (set_weight, kvorum.BadRequest)],
)
def test_membership_change_waits_for_the_peer(cluster, change, error):
    with pytest.raises(error) as refusal:
        change(cluster.client())
    assert_mentions(str(refusal.value), "Start b", "remove b --lost")

    cluster.start("b", at_once=True)
    cluster.sleep(10)
    client = cluster.client()
    client.recover_topology()
    change(client)
    cluster.sleep(30)
    assert client.table("default").get("cart").value == b"book"


@pytest.mark.pure
def test_simulator_catches_a_voter_that_awaits_nobody(cluster, monkeypatch):
    monkeypatch.setattr(paxos, "awaited_members", lambda *_: [])
    set_weight(cluster.client())
    failures = cluster._world.failures
    assert any("forked" in failure for failure in failures)
    failures.clear()


def test_peer_that_never_started_can_be_declared_lost():
    cluster = Cluster(nodes=2)
    cluster._machine("b").should_run = False
    with cluster:
        cluster.sleep(10)  # A voter with a new disk waits for its peers before it votes.
        client = cluster.client()
        client.change_member("b", "lose")
        join(client)
        assert [member.name for member in client.learn_topology().staying] == ["a", "c"]


def test_machine_with_all_initial_voters_waits_for_the_other_machine():
    tables = (TablePlan("default", 2, 2, Durability.ONE),)
    plan = Plan(1, 6, 3, partitions=8, tables=tables, servers=(1, 1, 1, 2, 2, 2))
    world = World(plan, Trace(), is_judged=False)
    nodes = list(world.machines.values())

    def topologies_after(seconds):
        world.schedule.run_until(world.schedule.now + seconds * SECOND)
        return [node.process.node.ring.topology for node in nodes if node.process]

    world.start()
    agreed = topologies_after(5)[0]
    assert agreed.epoch > 1
    for node in nodes:
        node.kill()
    for node in nodes[:3]:
        node.wipe()
        node.start()
    assert [topology.epoch for topology in topologies_after(20)] == [1] * 3
    client = BlockingClient(world.add_client(only=1), 10 * SECOND, 100 * SECOND)
    with client, pytest.raises(kvorum.BadRequest, match="--lost"):
        set_weight(client)
    for node in nodes[3:]:
        node.start()
    assert topologies_after(20) == [agreed] * 6
    assert not world.failures
