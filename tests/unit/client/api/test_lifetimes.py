"""The lifetime rules of ``docs/concepts.md``, as clients observe them."""

from collections.abc import Iterator
from typing import Any

import pytest

import kvorum
from kvorum.cli import main
from kvorum.cli.framework import common_options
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


@pytest.mark.parametrize("earlier", [None, 50, 900])
@pytest.mark.parametrize(("add", "remove"), [([], []), (["new"], []), ([], ["b"]), ([], ["none"])])
def test_requested_lifetime_replaces_that_of_a_set(cluster: Cluster, earlier, add, remove) -> None:
    tags = cluster.client().sets("tags")["ann"]
    tags.change(["a", "b"], ttl_seconds=earlier)
    assert tags.change(add, remove, ttl_seconds=200)
    assert seconds_left(cluster, "tags") == 200
    cluster.later(210)
    assert not tags.read()


def test_extend_only_keeps_a_longer_lifetime(cluster: Cluster) -> None:
    cart = cluster.client().maps("carts")["ann"]
    for asked, expected in ((500, 500), (100, 500), (900, 900)):
        cart.change({"book": asked}, ttl_seconds=asked, extend_only=True)
        assert seconds_left(cluster, "carts") == expected
    with pytest.raises(kvorum.BadRequest, match="extend_only"):
        cart.change(ttl_seconds=5, extend_only=True)


def test_touch_without_a_ttl_applies_the_default_or_makes_a_map_permanent(cluster: Cluster) -> None:
    client = cluster.client()
    for table, expected in (("sessions", 60), ("carts", None)):
        assert client.maps(table)["ann"].change(ttl_seconds=500) is None
        client.maps(table)["ann"].change({"a": 1, "b": 2}, ttl_seconds=500)
        assert client.table(table).touch("ann")
        assert seconds_left(cluster, table) == expected


def test_shortened_lifetime_survives_a_concurrent_removal(cluster: Cluster) -> None:
    left, right = (cluster.client(node).maps("carts")["ann"] for node in "ad")
    left.change({"book": 1, "pen": 1}, ttl_seconds=900)
    cluster.sleep(1)
    cluster.partition("ab", "cd")
    left.change(ttl_seconds=300)
    del right["pen"]
    cluster.heal()
    assert left.read() == right.read() == {"book": 1}
    assert 250 < seconds_left(cluster, "carts") <= 300


def test_new_lifetime_does_not_undo_a_concurrent_logout(cluster: Cluster) -> None:
    left, right = (cluster.client(node).maps("sessions")["ann"] for node in "ad")
    left.change({"user": "ann"}, ttl_seconds=900)
    cluster.sleep(1)
    cluster.partition("ab", "cd")
    right.clear()
    assert left.change(ttl_seconds=2000)
    cluster.heal()
    assert left.read() == right.read() == {}


@pytest.mark.parametrize("resolution", ["lww", "atomic", "counter", "map"])
def test_lifetime_of_a_set_is_refused_by_other_tables(cluster: Cluster, resolution) -> None:
    client = cluster.client()
    client.create_table("other", resolution=resolution)
    with pytest.raises(kvorum.BadRequest):
        client.sets("other")["ann"].change(ttl_seconds=5)


def test_command_line_sets_lifetimes(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(common_options, "Client", lambda *given, **named: cluster.client())
    cluster.client().create_table("views", resolution="counter")
    cluster.client().create_table("stock", resolution="atomic")
    for table, element in (("tags", "vip"), ("carts", "book=1"), ("stock", "1")):
        assert main.run(["add", "ann", element, "--table", table, "--ttl", "500"]) == 0
        assert seconds_left(cluster, table) == 500
        assert main.run(["touch", "ann", "--table", table, "--ttl", "100"]) == 0
        assert seconds_left(cluster, table) == 100
    assert main.run(["add", "ann", "1", "--table", "views", "--ttl", "500"]) == 2
    assert main.run(["touch", "ann", "--table", "views", "--ttl", "500"]) == 1


@pytest.mark.parametrize("resolution", ["siblings", "lww", "atomic"])
def test_update_keeps_the_lifetime_only_if_asked(cluster: Cluster, resolution) -> None:
    cluster.client().create_table("values", resolution=resolution)
    table = cluster.client().table("values", values=kvorum.JSON)
    table.update("ann", len, ttl_seconds=500, keep_ttl=True)
    assert seconds_left(cluster, "values") == 500
    expires_at = table.get("ann").expires_at
    cluster.later(100)
    table.update("ann", len, ttl_seconds=900, keep_ttl=True)
    assert (table.get("ann").value, table.get("ann").expires_at) == (1, expires_at)
    table.update("ann", len)
    cluster.client().set_table("values", ttl_seconds=60)
    cluster.sleep(1)
    table.update("ann", len, ttl_seconds=900, keep_ttl=True)
    assert seconds_left(cluster, "values") is None


def test_update_keeps_the_longest_lifetime_of_siblings(cluster: Cluster) -> None:
    table = cluster.client().table("default", values=kvorum.JSON)
    for seconds in (100, 500, 300):
        table.put("ann", seconds, ttl_seconds=seconds)
    table.update("ann", sum, keep_ttl=True)
    assert seconds_left(cluster, "default") == 500
