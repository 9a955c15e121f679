"""Consumers, triggers and their commands that start or run during an outage."""

import asyncio
import sys
import threading
from collections.abc import Callable, Iterator

import pytest

import kvorum
from kvorum import TEXT, Client, QuorumNotMet, UnknownTable
from kvorum.dynamodb.native_access import run_operation
from kvorum.simulator.plans.plan import SECOND
from kvorum.simulator.runtime.dynamodb import SimulatedApiRuntime
from kvorum.testing import Cluster
from kvorum.triggers import run_trigger
from tests.support import command_line
from tests.support.mentions import assert_mentions


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster() as running:
        yield running


@pytest.fixture
def three_regions() -> Iterator[Cluster]:
    """The primary region, eu, has all replicas that a consumer needs, but only one voter."""
    with Cluster(1, regions=("eu", "us", "asia")) as running:
        running.sleep(3)
        assert running.client().learn_topology().voters == (1, 2, 3)
        yield running


def start_later(cluster: Cluster, nodes: str) -> None:
    for machine in cluster._machines(nodes):
        cluster._world.schedule.after(5 * SECOND, machine.start)


def by_follow(client: Client) -> list[str]:
    with client.table("items", values=TEXT).follow("copy", timeout_seconds=10) as changes:
        return [change.key for change in changes]


def by_asyncio(client: Client) -> list[str]:
    async def consume() -> list[str]:
        async with kvorum.aconnect() as other:
            table = other.table("items", values=TEXT)
            return [change.key async for change in table.follow("copy", timeout_seconds=10)]

    return asyncio.run(consume())


def by_feed(client: Client) -> list[str]:
    with client.table("items", values=TEXT).changes("copy", timeout_seconds=10) as changes:
        return [change.key for change in changes]


def by_trigger(client: Client) -> list[str]:
    keys: list[str] = []
    table = client.table("items", values=TEXT)
    run_trigger(table, "copy", lambda change: keys.append(change.key), until_idle=True)
    return keys


def by_watch_command(client: Client) -> list[str]:
    result = command_line.kvorum("watch", "--table=items", "--name=copy", "--timeout=10")
    assert result.code == 0, result.err
    return [line.partition(":")[0] for line in result.out.splitlines()]


def print_key(change: kvorum.Change[str]) -> None:
    sys.stdout.write(f"{change.key}\n")


def by_trigger_command(client: Client) -> list[str]:
    call = f"--call={__name__}:print_key"
    result = command_line.kvorum("trigger", "copy", "--table=items", call, "--until-idle")
    assert result.code == 0, result.err
    return result.out.splitlines()[1:-1]


Consume = Callable[[Client], list[str]]
every_consumer = pytest.mark.parametrize(
    ("resolution", "consume"),
    [
        ("lww", by_follow),
        ("lww", by_asyncio),
        ("lww", by_trigger),
        ("lww", by_watch_command),
        ("lww", by_trigger_command),
        ("atomic", by_feed),
        ("atomic", by_trigger),
    ],
)


def leave_one_change(client: Client, resolution: str = "lww", consume: Consume = by_follow) -> None:
    client.create_table("items", resolution=resolution)
    client.table("items").set("old", b"1")
    assert consume(client) == ["old"]
    client.table("items").set("new", b"1")


@every_consumer
def test_consumer_that_starts_in_an_outage_waits(cluster, resolution, consume, monkeypatch):
    command_line.connect_commands_to(cluster, monkeypatch)
    leave_one_change(cluster.client(), resolution, consume)
    cluster.kill("bc")
    start_later(cluster, "bc")
    assert consume(cluster.client(timeout_seconds=2)) == ["new"]


def test_consumer_that_starts_while_all_nodes_are_frozen_waits(cluster):
    leave_one_change(client := cluster.client(timeout_seconds=2))
    cluster.pause("abc", at_once=True)
    for machine in cluster._machines("abc"):
        cluster._world.schedule.after(5 * SECOND, machine.resume)
    assert by_follow(client) == ["new"]


@every_consumer
@pytest.mark.parametrize("fault", [Cluster.kill, Cluster.pause])
def test_existing_consumer_needs_no_voters(three_regions, fault, resolution, consume, monkeypatch):
    command_line.connect_commands_to(three_regions, monkeypatch)
    leave_one_change(three_regions.client(), resolution, consume)
    fault(three_regions, "bc", at_once=True)
    assert consume(three_regions.client()) == ["new"]


def test_trigger_and_commands_find_a_dynamodb_table_without_the_voters(three_regions, monkeypatch):
    command_line.connect_commands_to(three_regions, monkeypatch)
    for process in three_regions._world.running:
        SimulatedApiRuntime(process).start()
    client = three_regions.client()
    definition = {
        "TableName": "carts",
        "KeySchema": [{"AttributeName": "id", "KeyType": "HASH"}],
        "AttributeDefinitions": [{"AttributeName": "id", "AttributeType": "S"}],
        "BillingMode": "PAY_PER_REQUEST",
        "StreamSpecification": {"StreamEnabled": True, "StreamViewType": "NEW_IMAGE"},
    }
    run_operation(client, "CreateTable", definition, writes=True)
    table = client.table("dynamodb.carts")
    assert run_trigger(table, "copy", print_key, until_idle=True).handled == 0
    three_regions.kill("bc")
    item = {"TableName": "carts", "Item": {"id": {"S": "alice"}}}
    run_operation(client, "PutItem", item, writes=True)
    assert "alice" in command_line.kvorum("get", "alice", "--table=dynamodb.carts").out
    assert run_trigger(table, "copy", print_key, until_idle=True).handled == 1


@pytest.mark.parametrize(("name", "anew"), [("other", False), ("copy", True)])
def test_new_consumer_waits_for_the_voters_until_its_timeout(three_regions, name, anew):
    leave_one_change(client := three_regions.client())
    three_regions.kill("bc")
    table, began = client.table("items"), three_regions.now
    with pytest.raises(QuorumNotMet) as raised:
        table.follow(name, anew=anew, timeout_seconds=3)
    assert_mentions(str(raised.value), name, "voters", "b, c")
    assert 3 * SECOND <= three_regions.now - began < 4 * SECOND
    start_later(three_regions, "bc")
    assert len(list(table.follow(name, anew=anew, timeout_seconds=20))) == 2


def test_worker_uses_the_successor_if_its_node_had_missed_a_drop(cluster):
    leave_one_change(client := cluster.client())
    cluster.partition("c")
    client.drop_consumer("items", "copy")
    changes = cluster.client("c").table("items").follow("copy", timeout_seconds=10)
    cluster.heal()
    assert sorted(change.key for change in changes) == [b"new", b"old"]


def test_later_drop_ends_a_worker_that_started_without_the_voters(three_regions):
    leave_one_change(client := three_regions.client())
    three_regions.kill("bc")
    changes = client.table("items").follow("copy", timeout_seconds=10)
    assert next(changes).key == b"new"
    three_regions.start("bc")
    client.drop_consumer("items", "copy")
    with pytest.raises(UnknownTable):
        next(changes)


def test_trigger_can_be_stopped_while_it_waits_to_start(cluster):
    client, stop = cluster.client(), threading.Event()
    cluster.kill("bc")
    cluster._world.schedule.after(5 * SECOND, stop.set)
    assert run_trigger(client.table("default"), "copy", print_key, stop=stop).handled == 0
    assert stop.is_set()


@pytest.mark.parametrize("resolution", ["siblings", "lww"])
def test_delete_and_expiry_are_delivered_while_a_replica_cannot_catch_up(cluster, resolution):
    leave_one_change(client := cluster.client(), resolution)
    table = client.table("items", values=TEXT)
    table.set("new", "1", ttl_seconds=600)
    assert by_follow(client) == ["new"]
    cluster.kill("bc")
    cluster.start("b")
    cluster.sleep(15)
    table.delete("old")
    cluster.later(600)
    assert cluster._machine("b").process.node.partitions.awaiting
    changes = {change.key: change.deleted for change in table.follow("copy", timeout_seconds=10)}
    assert changes == {"old": True, "new": True}


def test_reaped_delete_is_delivered_by_an_owner_that_has_merely_crashed(cluster):
    leave_one_change(client := cluster.client())
    assert by_follow(client) == ["new"]
    table = client.table("items")
    table.delete("old")
    while table.get("old", r=3).known:
        cluster.sleep(10)
    cluster.kill("bc")
    cluster.start("b")
    cluster.sleep(15)
    assert next(table.follow("copy", timeout_seconds=5)).deleted
