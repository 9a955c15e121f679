"""A consumer ends only after all acknowledged writes, and raises an error if it cannot tell."""

from collections.abc import Iterator
from typing import Any

import pytest

import kvorum
from kvorum import TEXT, Client, QuorumNotMet, Table
from kvorum.errors import TRANSIENT_ERRORS
from kvorum.model.key_hashing import engine_key
from kvorum.simulator.plans.plan import SECOND
from kvorum.testing import Cluster
from kvorum.triggers import run_trigger

KEYS = [f"k{number:02}" for number in range(20)]


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster() as running:
        yield running


def items_of(client: Client) -> Table[str]:
    return client.table("items", values=TEXT)


def only_through(cluster: Cluster, node: str) -> Client:
    return kvorum.connect(cluster.address(node), only_given=True)


def keys_of(changes: Any) -> list[str]:
    return sorted(change.key for change in changes)


@pytest.mark.parametrize(
    ("resolution", "method"), [("atomic", "changes"), ("atomic", "follow"), ("lww", "follow")]
)
def test_timeout_of_zero_delivers_the_write_just_before_it(
    cluster: Cluster, resolution: Any, method: str
) -> None:
    client = cluster.client()
    client.create_table("items", resolution=resolution)
    reader = items_of(only_through(cluster, "c"))
    with getattr(reader, method)("copy", timeout_seconds=0) as changes:
        for key in KEYS:
            items_of(client).set(key, "1")
            assert keys_of(changes) == [key]


@pytest.mark.parametrize("timeout_seconds", [0, 2, 8])
def test_feed_on_a_cut_off_node_raises_and_continues_after_healing(
    cluster: Cluster, timeout_seconds: int
) -> None:
    client = cluster.client()
    client.create_table("items", resolution="atomic")
    feed = items_of(cluster.client("c")).changes(timeout_seconds=timeout_seconds)
    cluster.partition("ab", "c")
    items_of(client).set_many(dict.fromkeys(KEYS, "1"))
    with pytest.raises(QuorumNotMet):
        next(feed)
    cluster.heal()
    assert keys_of(feed) == KEYS


def test_feed_without_a_timeout_waits_on_a_cut_off_node(cluster: Cluster) -> None:
    client = cluster.client()
    client.create_table("items", resolution="atomic")
    feed = items_of(cluster.client("c")).changes()
    cluster.partition("ab", "c")
    items_of(client).set("key", "1")
    cluster._groups = []
    cluster._world.schedule.after(60 * SECOND, cluster._update_network)
    assert next(feed).key == "key"


@pytest.mark.parametrize("method", ["changes", "follow"])
def test_consumer_ends_normally_while_one_node_is_down(cluster: Cluster, method: str) -> None:
    client = cluster.client()
    client.create_table("items", resolution="atomic")
    with getattr(items_of(client), method)("copy", timeout_seconds=0) as changes:
        assert keys_of(changes) == []
        cluster.kill("b")
        items_of(client).set_many(dict.fromkeys(KEYS, "1"))
        assert keys_of(changes) == KEYS


def test_follow_delivers_writes_that_the_first_owner_has_missed(cluster: Cluster) -> None:
    client = cluster.client()
    client.create_table("items", resolution="lww")
    with items_of(client).follow("copy", timeout_seconds=0) as changes:
        assert keys_of(changes) == []
        items_of(client).set("key", "1", w=3)
        world = cluster._world
        table = world.running[0].node.registry.by_name("items")
        key = engine_key(world.ring.hash_key, table.id, b"key", b"")
        first = world.machines[world.owners_of(key)[0]].process
        first.node.records.forget(key, first.stored(key))
        assert keys_of(changes) == ["key"]


@pytest.mark.parametrize("resolution", ["atomic", "lww"])
def test_trigger_that_runs_until_idle_fails_in_a_lasting_outage(
    cluster: Cluster, resolution: Any
) -> None:
    client = cluster.client("c")
    client.create_table("items", resolution=resolution)
    items_of(client).set("key", "1")
    with pytest.raises(TRANSIENT_ERRORS):
        run_trigger(
            items_of(client), "copy", lambda _: cluster.partition("ab", "c"), until_idle=True
        )
