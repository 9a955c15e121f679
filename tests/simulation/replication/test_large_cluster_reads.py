"""Reads include hints even on a node that has no permanent connection to the fallback nodes."""

from dataclasses import replace

import pytest

import kvorum
from kvorum.base.config import NodeConfig
from kvorum.simulator.plans.plan import Plan
from kvorum.testing import Cluster
from tests.simulation.replication.test_default_reads import others, owners_of
from tests.simulation.replication.test_last_resort import node_of, total

pytestmark = [pytest.mark.long, pytest.mark.pure]
NAMES = "abcdefghijklmn"


@pytest.fixture
def cluster(monkeypatch):
    """A cluster that exceeds ``mesh_members_max``, in which many nodes have no partition."""
    config = NodeConfig(mesh_members_max=1, replace_after_s=0)
    monkeypatch.setattr(
        "kvorum.testing.cluster.Plan",
        lambda **fields: replace(Plan(**fields), partitions=2, config=config),
    )
    monkeypatch.setattr("kvorum.model.cluster.peer_selection.CIRCLES", 1)  # Fewer neighbors.
    # A test cluster would otherwise wait until all nodes are connected to each other.
    monkeypatch.setattr(Cluster, "_unsettled", lambda self: iter(()))
    with Cluster(nodes=len(NAMES)) as cluster:
        cluster.sleep(3)
        yield cluster


def table_at(cluster, name):
    return kvorum.connect(cluster.address(name), only_given=True).table("default")


@pytest.mark.parametrize("call", ["range", "records"])
def test_read_includes_a_write_that_only_distant_fallback_nodes_hold(cluster, call, monkeypatch):
    owners = owners_of(cluster.client(), "k")
    cluster.partition(owners, others(owners, NAMES))
    cluster.sleep(5)
    assert not table_at(cluster, others(owners, NAMES)[0]).set("k", b"1").primaries_acked
    nodes = {name: node_of(cluster, name) for name in NAMES}
    for node in nodes.values():
        monkeypatch.setattr(node.handoff, "work_for", lambda allowance: 0)
    cluster.heal(at_once=True)
    cluster.sleep(5)
    holders = {node.me for node in nodes.values() if node.hints.count}
    reader = next(name for name, node in nodes.items() if holders <= set(node.env.on_demand))
    table = table_at(cluster, reader)
    records = table.range("k") if call == "range" else table.records()
    assert [one.value for one in records] == [b"1"]
    assert total(cluster, "hints_handed") == 0


def test_range_does_not_wait_for_a_fallback_node_that_is_known_to_be_down(cluster):
    client = cluster.client()
    client.table("default").set("k", b"1")
    down = cluster._world.name_of(client.explain("default", "k").fallbacks[0].member)
    cluster.pause(down)
    cluster.sleep(20)
    for name in others(down, NAMES):
        table, began = table_at(cluster, name), cluster.time()
        assert [one.value for one in table.range("k")] == [b"1"]
        assert cluster.time() - began < 0.05, name
