"""Nodes serve from their last table descriptions, and leaders refuse outdated ones."""

import pytest

from kvorum.base.durations import DESCRIPTION_CACHE
from kvorum.dynamodb.operations.native_port import NativePort
from kvorum.dynamodb.operations.store import catalog
from kvorum.model.dynamodb_names import CATALOG_TABLE
from kvorum.simulator.checks.dynamodb.availability import (
    available_keys,
    catalog_majority,
    owners_of,
)
from kvorum.simulator.faults.membership_changes import decommission
from kvorum.simulator.plans.plan import SECOND
from kvorum.simulator.workloads.dynamodb_sdk import UNCERTAIN, CallFailed
from tests.support.scripts import Stage

pytestmark = pytest.mark.long
TTL = {"Enabled": True, "AttributeName": "until"}


class Cluster(Stage):
    """Six nodes, of which ``outsider`` neither stores nor has read the table's description."""

    def __init__(self):
        super().__init__()
        self.play("cluster a b c d e f n=3 dynamodb=items", "pass 3s")
        self.owners = owners_of(self.world, CATALOG_TABLE, catalog.DESCRIPTIONS_KEY)
        self.majority = catalog_majority(self.world)
        *_, self.other, self.outsider = [
            one for one in self.world.machines if one not in self.owners
        ]
        self.key = available_keys(self.world, self.dynamodb.storage, self.owners)[0]

    def each(self, command, members):
        self.play(*[f"{command} {self.world.machines[one].name}" for one in members], "pass 2s")


@pytest.fixture
def cluster():
    cluster = Cluster()
    yield cluster
    assert not cluster.world.failures


@pytest.fixture
def caches_never_expire(monkeypatch):
    monkeypatch.setattr(DESCRIPTION_CACHE, "us", 3600 * SECOND)


def assert_unavailable(call, *arguments, **request):
    with pytest.raises(CallFailed) as failure:
        call(*arguments, **request)
    assert failure.value.name in UNCERTAIN


@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_only_the_first_request_waits_for_an_unavailable_catalog(cluster, fault):
    table, schedule = cluster.dynamodb, cluster.world.schedule
    cluster.each(fault, cluster.majority)
    table.put(cluster.outsider, cluster.key)
    cluster.do("pass 10s")
    began = schedule.now
    assert table.has(cluster.outsider, cluster.key)
    assert schedule.now - began < SECOND // 20
    assert table.call(cluster.outsider, "DescribeTable")["Table"]["TableStatus"] == "ACTIVE"


def test_description_comes_from_the_last_owner_after_all_nodes_have_restarted(cluster):
    cluster.dynamodb.put(cluster.outsider, cluster.key)
    cluster.each("stop", cluster.world.machines)
    cluster.each("start", [one for one in cluster.world.machines if one not in cluster.majority])
    assert cluster.dynamodb.has(cluster.outsider, cluster.key)


def test_description_comes_from_a_cache_if_all_of_its_owners_are_dead(cluster):
    cluster.dynamodb.put(cluster.other, cluster.key)
    cluster.each("kill", cluster.owners)
    assert cluster.dynamodb.has(cluster.outsider, cluster.key)


def test_unconfirmed_description_does_not_deny_that_an_index_exists(cluster):
    cluster.each("kill", cluster.majority)
    assert_unavailable(cluster.dynamodb.indexed, cluster.outsider)


def test_deleted_table_is_not_revived_from_a_cache(cluster):
    table = cluster.dynamodb
    table.put(cluster.outsider, cluster.key)
    table.call(cluster.other, "DeleteTable")
    cluster.each("kill", cluster.owners)
    assert_unavailable(table.put, cluster.outsider, cluster.key)
    assert not any(one.node.registry.by_name(table.storage) for one in cluster.world.running)


def test_name_is_not_reused_while_isolated_nodes_may_serve_the_deleted_table(cluster):
    table, machines = cluster.dynamodb, cluster.world.machines
    for inside in cluster.owners:
        for outside in machines.keys() - cluster.owners:
            cluster.do(f"cut {machines[inside].name} {machines[outside].name}")
    cluster.do("pass 10s")
    table.call(cluster.owners[0], "DeleteTable")
    assert_unavailable(table.create, cluster.owners[0])
    cluster.play("heal", "pass 5s")
    table.create(cluster.owners[0])


@pytest.mark.usefixtures("caches_never_expire")
@pytest.mark.parametrize("event", ["nothing", "election", "power loss", "move"])
def test_write_with_an_outdated_description_reaches_the_new_index(cluster, event):
    world, table = cluster.world, cluster.dynamodb
    owners = owners_of(world, table.storage, b"late")
    writer = next(one for one in world.machines if one not in owners)
    table.call(writer, "DeleteItem", Key={"id": {"S": "late"}})
    table.add_index(owners[0])
    if event == "election":
        cluster.each("kill", owners[:1])
    elif event == "power loss":
        cluster.each("power", owners)
        cluster.each("start", owners)
    elif event == "move":
        for owner in owners:
            decommission(world, world.machines[owner])
            cluster.do("pass 20s")
        assert not set(owners) & set(owners_of(world, table.storage, b"late"))
        # A change of the topology makes nodes read their descriptions again.
        api = world.process(writer).node.feature(NativePort).calls.api
        api.catalog._epoch = world.process(writer).node.ring.topology.epoch
    table.put(writer, "late")
    assert table.indexed(writer) == ["late"]


@pytest.mark.usefixtures("caches_never_expire")
@pytest.mark.parametrize("is_known", [True, False])
def test_outdated_write_during_an_outage_needs_a_peer_with_the_new_description(cluster, is_known):
    table, writer = cluster.dynamodb, cluster.outsider
    assert not table.has(writer, cluster.key)
    table.call(cluster.owners[0], "UpdateTimeToLive", TimeToLiveSpecification=TTL)
    cluster.do("pass 3s")
    cluster.each("kill", cluster.majority if is_known else cluster.owners)
    until = {"N": str(cluster.world.machines[writer].wall() // SECOND + 10)}
    if is_known:
        table.put(writer, cluster.key, until=until)
        assert table.has(writer, cluster.key)
        cluster.do("pass 11s")
    else:
        assert_unavailable(table.put, writer, cluster.key, until=until)
    assert not table.has(writer, cluster.key)
