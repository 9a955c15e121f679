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


def test_touch_without_a_ttl_applies_the_default_or_is_refused(
    cluster: Cluster,
) -> None:
    client = cluster.client()
    for table in ("sessions", "carts"):
        assert client.maps(table)["ann"].change(ttl_seconds=500) is None
        client.maps(table)["ann"].change({"a": 1, "b": 2}, ttl_seconds=500)
    assert client.table("sessions").touch("ann")
    with pytest.raises(kvorum.BadRequest, match="FOREVER"):
        client.table("carts").touch("ann")
    assert [seconds_left(cluster, table) for table in ("sessions", "carts")] == [60, 500]
    for table in ("sessions", "carts"):
        assert client.table(table).touch("ann", kvorum.FOREVER)
        assert seconds_left(cluster, table) is None


@pytest.mark.parametrize("resolution", ["siblings", "lww", "atomic"])
def test_touch_follows_the_current_settings_of_the_table(cluster: Cluster, resolution) -> None:
    cluster.client().create_table("values", resolution=resolution)
    tables = [cluster.client(node).table("values") for node in "abcd"]
    tables[0].set("ann", b"1", ttl_seconds=500)
    for table in tables:
        for key in ("ann", "missing"):
            with pytest.raises(kvorum.BadRequest, match="FOREVER"):
                table.touch(key)
    assert seconds_left(cluster, "values") == 500
    cluster.client().set_table("values", ttl_seconds=60)
    cluster.sleep(1)
    for table in tables:
        assert table.touch("ann", kvorum.FOREVER)
        assert seconds_left(cluster, "values") is None
        assert table.touch("ann")
        assert seconds_left(cluster, "values") == 60


def test_forever_overrides_the_default_and_the_old_lifetime_in_every_write(cluster: Cluster):
    client = cluster.client()
    client.create_table("values", resolution="atomic", ttl_seconds=60)
    table, session = client.table("values", values=kvorum.JSON), client.maps("sessions")["ann"]
    for write in (
        lambda: table.set("ann", 1, ttl_seconds=kvorum.FOREVER),
        lambda: table.add("ann", ttl_seconds=kvorum.FOREVER),
        lambda: table.update("ann", sum, ttl_seconds=kvorum.FOREVER),
    ):
        table.set("ann", 1)
        write()
        assert seconds_left(cluster, "values") is None
    for extend_only in (False, True):
        session.change({"a": 1}, ttl_seconds=60)
        session.change({"b": 1}, ttl_seconds=kvorum.FOREVER, extend_only=extend_only)
        assert seconds_left(cluster, "sessions") is None


def test_shortened_lifetime_survives_a_concurrent_removal(cluster: Cluster) -> None:
    left, right = (cluster.client(node).maps("carts")["ann"] for node in "ad")
    left.change({"book": 1, "pen": 1}, ttl_seconds=900)
    cluster.sleep(1)
    cluster.partition("ab", "cd")
    right.change(ttl_seconds=300)  # A touch needs ``r`` owners, which only this side has.
    del left["pen"]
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
def test_update_keeps_the_lifetime_unless_the_call_or_the_table_has_one(
    cluster: Cluster, resolution
) -> None:
    cluster.client().create_table("values", resolution=resolution)
    tables = [cluster.client(node).table("values", values=kvorum.JSON) for node in "abcd"]
    tables[0].update("ann", len, ttl_seconds=500)
    expires_at = tables[0].get("ann").expires_at
    assert expires_at is not None
    cluster.later(100)
    for table in tables:
        table.update("ann", len)
        assert table.get("ann").expires_at == expires_at
    tables[0].update("ann", len, ttl_seconds=900)
    assert seconds_left(cluster, "values") == 900
    cluster.client().set_table("values", ttl_seconds=60)
    cluster.sleep(1)
    for table in tables:
        cluster.later(30)
        table.update("ann", len)
        assert seconds_left(cluster, "values") == 60


@pytest.mark.parametrize("resolution", ["siblings", "lww", "atomic"])
def test_keep_ttl_overrides_the_default_rule(cluster: Cluster, resolution) -> None:
    cluster.client().create_table("values", resolution=resolution)
    table = cluster.client().table("values", values=kvorum.JSON)
    table.update("ann", len, ttl_seconds=500, keep_ttl=True)
    assert seconds_left(cluster, "values") == 500
    expires_at = table.get("ann").expires_at
    cluster.later(100)
    table.update("ann", len, ttl_seconds=900, keep_ttl=True)
    assert (table.get("ann").value, table.get("ann").expires_at) == (1, expires_at)
    table.update("ann", len, keep_ttl=False)
    cluster.client().set_table("values", ttl_seconds=60)
    cluster.sleep(1)
    table.update("ann", len, ttl_seconds=900, keep_ttl=True)
    assert seconds_left(cluster, "values") is None


def test_update_keeps_the_longest_lifetime_of_siblings(cluster: Cluster) -> None:
    table = cluster.client().table("default", values=kvorum.JSON)
    for seconds in (100, 500, 300):
        table.put("ann", seconds, context=None, ttl_seconds=seconds)
    table.update("ann", sum)
    assert seconds_left(cluster, "default") == 500


@pytest.mark.parametrize(("earlier", "later"), [(600, 9000), (9000, 600)])
def test_later_touch_wins_over_several_concurrent_ones(cluster: Cluster, earlier, later) -> None:
    left, right = (cluster.client(node).table("default") for node in "ad")
    left.set("ann", b"1", ttl_seconds=100)
    cluster.sleep(1)
    cluster.partition("ab", "cd")
    for _ in range(3):
        assert left.touch("ann", earlier, sloppy=True)
    cluster.sleep(1)
    assert right.touch("ann", later, sloppy=True)
    cluster.heal()
    cluster.later(100)
    assert later - 200 < seconds_left(cluster, "default") < later


@pytest.mark.parametrize("written", [(), (b"2",)], ids=["deleted", "overwritten"])
def test_later_touch_does_not_undo_a_concurrent_write(cluster: Cluster, written) -> None:
    left, right = (cluster.client(node).table("default") for node in "ad")
    left.set("ann", b"1", ttl_seconds=100)
    cluster.sleep(1)
    cluster.partition("ab", "cd")
    left.set("ann", *written) if written else left.delete("ann")
    cluster.sleep(1)
    assert right.touch("ann", 9000, sloppy=True)
    cluster.heal()
    cluster.later(10)
    assert left.get("ann").values == right.get("ann").values == written


@pytest.mark.parametrize("resolution", ["siblings", "lww", "atomic"])
@pytest.mark.parametrize(("touched", "left"), [(9000, 9000), (100, 100), (kvorum.FOREVER, None)])
def test_update_keeps_the_lifetime_of_a_concurrent_touch(
    cluster: Cluster, resolution, touched, left
) -> None:
    cluster.client().create_table("values", resolution=resolution)
    worker, web = (cluster.client(node).table("values") for node in "ad")
    web.set("ann", b"raw", ttl_seconds=500)
    touches = [touched]

    def scan(values: tuple[bytes, ...]) -> bytes:
        if touches:
            assert web.touch("ann", touches.pop())
        return b"scanned"

    worker.update("ann", scan)
    assert web.get("ann").values == (b"scanned",)
    assert seconds_left(cluster, "values") == left


@pytest.mark.parametrize("resolution", ["siblings", "lww", "atomic"])
def test_update_starts_again_if_the_value_expires_meanwhile(cluster: Cluster, resolution) -> None:
    cluster.client().create_table("values", resolution=resolution)
    table = cluster.client().table("values", values=kvorum.JSON)
    table.set("ann", ["book"], ttl_seconds=1)

    def add_pen(carts: tuple[list[str], ...]) -> list[str]:
        cluster.sleep(1.1)
        return [*(carts[0] if carts else []), "pen"]

    assert table.update("ann", add_pen).value == table.get("ann").value == ["pen"]


@pytest.mark.parametrize("side", ["ab", "cd"])
def test_update_of_an_expiring_value_needs_only_w_nodes(cluster: Cluster, side) -> None:
    table = cluster.client(side[0]).table("default")
    table.set("ann", b"1", ttl_seconds=500)
    cluster.sleep(1)

    def split_network(values: tuple[bytes, ...]) -> bytes:
        cluster.partition("ab", "cd")
        return b"2"

    table.update("ann", split_network)
    cluster.heal()
    cluster.later(100)
    assert table.get("ann").values == (b"2",)
    assert 350 < seconds_left(cluster, "default") <= 400


@pytest.mark.parametrize("node", "abcd")
def test_update_follows_a_touch_that_its_coordinator_has_missed(cluster: Cluster, node) -> None:
    others = "abcd".replace(node, "")
    worker, web = (cluster.client(one).table("default") for one in (node, others[0]))
    web.set("ann", b"raw", ttl_seconds=500)

    def scan(values: tuple[bytes, ...]) -> bytes:
        cluster.partition(node, others)
        assert web.touch("ann", 9000)
        cluster.heal()
        return b"scanned"

    worker.update("ann", scan)
    assert 8900 < seconds_left(cluster, "default") <= 9000
