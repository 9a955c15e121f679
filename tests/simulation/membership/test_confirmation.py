"""A node whose tables are unconfirmed reports doubt, and keeps serving what it safely can."""

from collections.abc import Iterator
from typing import Any

import pytest

import kvorum
from kvorum.client.ops.control_requests import ControlRequest
from kvorum.errors import (
    IncompleteReadWarning,
    NoNodeReachable,
    OutcomeUnknown,
    QuorumNotMet,
    UnknownTable,
)
from kvorum.testing import Cluster
from kvorum.wire.messages.dynamodb import DynamoAnswer, DynamoQuery

TEMPORARY = (QuorumNotMet, NoNodeReachable)


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    cluster = Cluster()
    cluster._world.plan.dynamodb = True
    with cluster:
        cluster.client().create_table("carts")
        cluster.client().table("carts").set("ann", b"book")
        cluster.sleep(1)
        yield cluster


def new_cluster(absent: str, **layout: Any) -> Cluster:
    """Return a cluster in which some nodes never start."""
    cluster = Cluster(**layout)
    cluster._world.plan.dynamodb = True
    cluster._settle = lambda at_once: None
    for machine in cluster._machines(absent):
        machine.should_run = False
    return cluster


def only(cluster: Cluster, node: str) -> kvorum.Client:
    return kvorum.connect(cluster.address(node), only_given=True, timeout_seconds=7)


def names(client: kvorum.Client) -> list[str]:
    return [table.name for table in client.tables()]


def replace_disks(cluster: Cluster, nodes: str, then_start: str) -> None:
    """Stop all nodes, and start some of them after some have got new disks."""
    cluster.kill("abc", at_once=True)
    for node in nodes:
        cluster._machine(node).wipe()
    cluster.start(then_start, at_once=True)
    cluster.sleep(3)


def test_cut_off_node_warns_that_its_list_of_tables_may_be_outdated(cluster: Cluster) -> None:
    with only(cluster, "a") as majority, only(cluster, "c") as minority:
        cluster.partition("c", at_once=True)
        majority.drop_table("carts")
        assert names(majority) == ["default"]
        with pytest.warns(IncompleteReadWarning):
            assert names(minority) == ["carts", "default"]
        cluster.heal()
        assert names(minority) == ["default"]


def test_new_disk_does_not_deny_a_table_even_after_a_restart(cluster: Cluster) -> None:
    replace_disks(cluster, "a", then_start="a")
    replace_disks(cluster, "", then_start="a")
    with only(cluster, "a") as client:
        with pytest.raises(TEMPORARY):
            client.table("carts").get("ann")
        with pytest.warns(IncompleteReadWarning):
            assert names(client) == ["default"]
        with pytest.warns(IncompleteReadWarning):
            assert client.consumers() == []
        cluster.start("c")
        assert names(client) == ["carts", "default"]
        with pytest.raises(UnknownTable):
            client.table("other").get("ann")


def test_new_disk_does_not_deny_the_table_of_a_running_client(cluster: Cluster) -> None:
    with only(cluster, "a") as client:
        carts = client.table("carts")
        assert carts.get("ann")
        replace_disks(cluster, "a", then_start="a")
        with pytest.raises(TEMPORARY):
            carts.get("ann")
        with pytest.raises(TEMPORARY):
            list(carts.keys())


def test_new_cluster_serves_new_tables_before_its_last_node_starts(cluster: Cluster) -> None:
    replace_disks(cluster, "abc", then_start="ab")
    with only(cluster, "a") as client:
        client.create_table("orders")
        client.table("orders").set("ann", b"book")
        assert client.table("orders").get("ann", sloppy=True).value == b"book"
        assert names(client) == ["default", "orders"]
        for call in (client.table("orders").get, client.table("orders").delete):
            with pytest.raises(QuorumNotMet, match="unavailable: c"):  # It may have kept its disk.
                call("ann")


@pytest.mark.parametrize(
    ("layout", "absent"),
    [({}, "c"), ({}, "a"), ({"nodes": 2}, "b"), ({"regions": ["eu", "us"]}, "def")],
)
def test_new_cluster_denies_a_table_once_most_voters_have_started(
    layout: dict[str, Any], absent: str
) -> None:
    with new_cluster(absent, **layout) as cluster, pytest.raises(UnknownTable):
        cluster.client("b" if absent == "a" else "a").table("carts").get("ann")


def test_new_cluster_has_locks_and_dynamodb_before_its_last_node_starts() -> None:
    query = DynamoQuery(0, "ListTables", b"{}")
    with new_cluster("c") as cluster, only(cluster, "a") as client:
        assert client.runtime.run(ControlRequest(query, DynamoAnswer)).status == 200
        lock = client.lock("leader")
        assert lock.acquire(timeout=8)
        lock.release()


def test_new_disks_of_most_voters_wait_for_a_member_that_connects_later(cluster: Cluster) -> None:
    cluster.kill("abc", at_once=True)
    for node in "ab":
        cluster._machine(node).wipe()
    cluster.start("ab", at_once=True)
    cluster._world.schedule.at(cluster.now + 400_000, cluster._machine("c").start)
    with only(cluster, "a") as client:
        assert names(client) == ["carts", "default"]


@pytest.mark.parametrize("seed", range(1, 7))
def test_acknowledged_drop_survives_a_power_loss_without_its_coordinator(seed: int) -> None:
    with Cluster(seed=seed) as cluster, only(cluster, "a") as client:
        client.create_table("carts")
        cluster.kill("c")
        client.drop_table("carts")
        cluster.lose_power("ab", at_once=True)
        cluster.start("bc")
        assert names(cluster.client("b")) == ["default"]


@pytest.mark.parametrize("hung", "ab")
def test_hung_disk_does_not_count_toward_the_majority_of_a_drop(
    cluster: Cluster, hung: str
) -> None:
    with only(cluster, "a") as client:
        cluster._machine(hung).sync_delay = lambda: 1_000_000_000
        client.create_table("orders")
        cluster.kill("c", at_once=True)
        with pytest.raises(OutcomeUnknown):
            client.drop_table("carts")


def test_new_disk_does_not_deny_a_dynamodb_table(cluster: Cluster) -> None:
    replace_disks(cluster, "a", then_start="a")
    query = DynamoQuery(0, "DescribeTable", b'{"TableName": "orders"}')
    with only(cluster, "a") as client:
        assert client.runtime.run(ControlRequest(query, DynamoAnswer)).status >= 500
        cluster.start("c")
        assert b"ResourceNotFound" in client.runtime.run(ControlRequest(query, DynamoAnswer)).body
