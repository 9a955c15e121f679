"""The lifetime rules of ``docs/concepts.md``, as clients observe them."""

from collections.abc import Iterator
from typing import Any

import pytest

import kvorum
from kvorum.testing import Cluster


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster(4) as cluster, kvorum.connect() as client:
        client.create_table("tags", resolution="set")
        client.create_table("carts", resolution="map")
        client.create_table("sessions", resolution="map", ttl_seconds=60)
        yield cluster


def seconds_left(cluster: Cluster, table: str, key: str = "ann") -> Any:
    """Return the key's remaining lifetime in tens of seconds, or None if it is permanent."""
    client = cluster.client()
    client.table("default").set("clock", b"")
    now = client.table("default").get("clock").siblings[0].clock / 1e6
    found = client.table(table).get(key)
    assert found, "the key has no value"
    end = found.expires_at
    return None if end is None else round(end.timestamp() - now, -1)


def test_removing_the_latest_field_keeps_the_session_and_extends_it(cluster: Cluster) -> None:
    session = cluster.client().maps("sessions")["ann"]
    session["user"] = "ann"
    for _ in range(2):
        cluster.later(40)
        session["flash"] = "saved"
    cluster.later(40)
    del session["flash"]
    assert session.read() == {"user": "ann"}
    assert seconds_left(cluster, "sessions") == 60


def test_changes_without_a_ttl_keep_the_lifetime_of_a_set(cluster: Cluster) -> None:
    tags = cluster.client().sets("tags")["ann"]
    tags.change(["old"], ttl_seconds=100)
    tags.change(["new"], ttl_seconds=500)
    tags.discard("new")
    assert seconds_left(cluster, "tags") == 500
    tags.add("plain")
    assert seconds_left(cluster, "tags") == 500
    tags.change(["only"], ["old", "plain"])
    assert seconds_left(cluster, "tags") == 500


def test_emptied_map_starts_a_new_lifetime(cluster: Cluster) -> None:
    cart = cluster.client().maps("carts")["ann"]
    cart.change({"book": 1}, ttl_seconds=100)
    del cart["book"]
    cart["pen"] = 1
    assert seconds_left(cluster, "carts") is None


def test_concurrent_removals_keep_the_lifetime_and_all_apply(cluster: Cluster) -> None:
    left, right = (cluster.client(node).sets("tags")["ann"] for node in "ad")
    left.change(["first", "second"], ttl_seconds=100)
    left.change(["third"], ttl_seconds=900)
    left.change(["fourth"], ttl_seconds=900)
    cluster.sleep(1)
    cluster.partition("ab", "cd")
    left.discard("second", "third")
    right.discard("fourth")
    cluster.heal()
    cluster.later(200)
    assert left.read() == right.read() == {"first"}
    assert 650 < seconds_left(cluster, "tags") <= 700
