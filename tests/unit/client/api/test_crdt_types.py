"""CRDT sets, maps and counters, used through both clients and the command line."""

import asyncio
import json
import pickle
from collections.abc import Callable, Iterator
from datetime import timedelta
from pathlib import Path
from random import Random

import pytest

import kvorum
from kvorum.cli import main
from kvorum.cli.framework import common_options
from kvorum.client.api.crdt_types import set_change
from kvorum.testing import Cluster


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with Cluster(4) as cluster, kvorum.connect() as client:
        client.create_table("tags", resolution="set")
        client.create_table("carts", resolution="map")
        client.create_table("views", resolution="counter")
        client.create_table("sessions", resolution="map", ttl_seconds=60)
        yield cluster


def test_sets_and_maps_behave_like_python_sets_and_dicts(cluster: Cluster) -> None:
    """Each client sees the previous client's write, whichever node it is connected to."""
    random = Random(1)
    clients = [cluster.client(node) for node in "abc"]
    tags: set[object] = set()
    cart: dict[str, object] = {}
    for step in range(120):
        client = random.choice(clients)
        name = random.choice(["book", "pen", "lamp", ""])
        stored_tags, stored_cart = client.sets("tags")["alice"], client.maps("carts")["alice"]
        if random.random() < 0.6:
            tags |= {name, step % 5}
            client.sets("tags")["alice"] |= {name, step % 5}
            cart[name] = stored_cart[name] = [step]
        else:
            tags.discard(name)
            stored_tags.discard(name)
            cart.pop(name, None)
            del stored_cart[name]
    for client in clients:
        assert client.sets("tags")["alice"] == tags
        assert dict(client.maps("carts")["alice"]) == cart
    stored_cart.clear()
    assert not stored_cart
    assert len(client.maps("carts")["alice", "a sort key"]) == 0


def test_error_for_reading_a_map_as_a_plain_value_suggests_the_map_api(cluster: Cluster) -> None:
    client = cluster.client("a")
    client.maps("carts")["ann"].update({"book": 1, "pen": 1})
    with pytest.raises(kvorum.SiblingsError) as refused:
        _ = client.table("carts").get("ann").value
    assert "read them with client.maps(TABLE)[KEY]" in "".join(refused.value.__notes__)


def test_map_merges_changes_from_both_sides_of_a_network_partition(cluster: Cluster) -> None:
    left, right = (cluster.client(node).maps("carts")["bob"] for node in "ad")
    left.update({"book": 1, "pen": 1, "cup": 1})
    cluster.partition("ab", "cd")
    left.change({"book": 2}, remove=["pen"])
    right.change({"pen": 5, "lamp": 1}, remove=["cup"])
    right["book"] = 3  # This is the later write to "book", so it wins.
    cluster.heal()
    assert left == right == {"book": 3, "pen": 5, "lamp": 1}


def test_isolated_node_accepts_map_changes_only_with_quorums_of_one() -> None:
    with Cluster() as three, kvorum.connect() as client:
        client.create_table("carts", resolution="map")
        client.create_table("lonely", resolution="map", r=1, w=1)
        three.partition("a", "bc")
        with pytest.raises(kvorum.QuorumNotMet):
            client.maps("carts")["alice"]["book"] = 1
        client.maps("lonely")["alice"]["book"] = 1
        assert client.maps("lonely")["alice"] == {"book": 1}
        three.client("b").maps("lonely")["alice"]["pen"] = 1
        three.heal()
        assert client.maps("lonely")["alice"] == {"book": 1, "pen": 1}


def test_map_expires_as_a_whole_and_old_fields_do_not_return(cluster: Cluster) -> None:
    with kvorum.connect() as client:
        session = client.maps("sessions")["f81d4fae"]
        session["user"] = "alice"
        cluster.later(40)
        session["theme"] = "dark"
        cluster.later(40)
        assert session == {"user": "alice", "theme": "dark"}
        cluster.later(40)
        assert not client.maps("sessions")["f81d4fae"]
        session["theme"] = "light"
        assert session == {"theme": "light"}


def test_ttl_given_with_a_map_update_overrides_the_table_ttl(cluster: Cluster) -> None:
    async def use() -> None:
        async with kvorum.aconnect() as client:
            await client.sets("tags")["dave"].change({"new"}, ttl_seconds=100)
            await client.maps("sessions")["dave"].change({"user": "dave"}, ttl_seconds=100)

    asyncio.run(use())
    with kvorum.connect() as client:
        tags, session = client.sets("tags"), client.maps("sessions")
        tags["carol"].change({"new"}, ttl_seconds=timedelta(seconds=100))
        session["carol"].change({"user": "carol"}, ttl_seconds=100)
        cluster.later(90)  # This is longer than the table's TTL of 60 seconds.
        session["carol"]["theme"] = "dark"
        assert tags["carol"] == tags["dave"] == {"new"}
        assert session["carol"] == {"user": "carol", "theme": "dark"}
        assert session["dave"] == {"user": "dave"}
        cluster.later(20)
        assert tags["carol"] == tags["dave"] == set()
        assert session["carol"] == {"user": "carol", "theme": "dark"}
        assert not session["dave"]


def test_counter_merges_changes_from_both_sides_of_a_network_partition(cluster: Cluster) -> None:
    left, right = (cluster.client(node).counters("views")["home"] for node in "ad")
    assert left.read() == 0
    left.add(5)
    cluster.partition("ab", "cd")
    left.add()
    right.add(-2)
    left.clear()  # The clear does not cancel the -2, because this side has not seen it.
    right.add(10)
    cluster.heal()
    assert int(left) == right.read() == 8
    right.clear()
    left.clear()
    assert left.read() == 0
    with kvorum.connect() as client:
        assert client.table("views").get("home").deleted
        cluster.sleep(20)
        assert list(client.table("views").keys()) == []
        right.add(1)
        assert left.read() == 1


def test_async_client_supports_sets_maps_and_counters(cluster: Cluster) -> None:
    async def use() -> None:
        async with kvorum.aconnect() as client:
            tags, cart = client.sets("tags")["carol"], client.maps("carts")["carol"]
            await asyncio.gather(tags.add("new"), tags.add("vip", (1, 2)), cart.change({"pen": 1}))
            await asyncio.gather(tags.discard("new"), cart.change({"cup": 2}, ["pen"]))
            assert (await tags.read(), await cart.read()) == ({"vip", (1, 2)}, {"cup": 2})
            views = client.counters("views")["carol"]
            await asyncio.gather(*(views.add(number) for number in range(9)))
            assert await views.read() == 36
            await views.clear()
            assert await views.read() == 0
            await tags.clear()
            await cart.clear()
            assert (await tags.read(), await cart.read()) == (set(), {})
            assert await tags.change() is await cart.change() is None

    asyncio.run(use())


INVALID_CALLS: list[tuple[Callable[[kvorum.Client], object], str]] = [
    (lambda client: client.table("carts").set("alice", b"book"), "a map under each key"),
    (lambda client: client.table("tags").put("alice", b"book"), r"client.sets\('tags'\)"),
    (lambda client: client.table("views").touch("home", 5), "do not expire"),
    (lambda client: client.sets("default")["alice"].add("book"), "has plain values"),
    (lambda client: client.maps("tags")["alice"].update(book=2), r"client.sets\('tags'\)"),
    (lambda client: client.counters("carts")["alice"].add(), r"client.maps\('carts'\)"),
    (lambda client: client.sets("views")["alice"].add(5), r"client.counters\('views'\)"),
    (lambda client: client.table("views").add("alice", 5), r"client.counters\('views'\)"),
    (lambda client: client.maps("carts")["alice"].change(remove="book"), "a list of field names"),
    (lambda client: client.maps("carts")["alice"].change({5: 1}), "must be a str, not int"),
    (lambda client: client.maps("carts")["alice"].change({"\ud800": 1}), "encoded as UTF-8"),
    (lambda client: client.maps("carts")["alice"].change({"x" * 70_000: 1}), "the limit is 65535"),
    (
        lambda client: client.sets("tags")["alice"].add(*range(1001)),
        "100[0-9] elements, but its table",
    ),
    (lambda client: client.table("views").set("home", b"5"), "under each key. To change it"),
    (lambda client: client.counters("views")["home"].add("5"), "'5': must be a number"),
    (lambda client: client.counters("views")["home"].add(0.5), "0.5: must be a whole number"),
    (
        lambda client: client.counters("views")["home"].add(1 << 64),
        "whole number from -92233",
    ),
    (lambda client: client.counters("default")["home"].add(), "has plain values"),
    (lambda client: client.create_table("v", resolution="counter", ttl_seconds=5), "not expire"),
    (lambda client: list(client.sets("tags")), "keys()"),
    (lambda client: client.maps("carts").__setitem__("alice", {"book": 2}), "change it with its"),
    (
        lambda client: client.sets("tags").__setitem__("a", client.sets("tags")["b"]),
        "change it with",
    ),
    (lambda client: client.sets("tags", values=object), "values="),
]


@pytest.mark.parametrize(("use", "text"), INVALID_CALLS, ids=range(len(INVALID_CALLS)))
def test_invalid_crdt_operation_is_rejected_with_advice(
    use: Callable[[kvorum.Client], object], text: str, cluster: Cluster
) -> None:
    with kvorum.connect() as client:
        client.sets("tags")["alice"].add("there")
        with pytest.raises((kvorum.Refused, TypeError), match=text):
            use(client)


def test_command_line_supports_crdt_tables(
    cluster: Cluster,
    capsys: pytest.CaptureFixture[str],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(common_options, "Client", lambda *given, **named: cluster.client())

    def run(*words: str, code: int = 0) -> str:
        assert main.run(list(words)) == code
        return capsys.readouterr().out.strip()

    assert run("add", "dave", "book=2", 'pen="2"', "cup=a=b", "x=NaN", "--table", "carts")
    assert run("delete", "dave", "x", "cup", "--table", "carts")
    assert run("get", "dave", "--table", "carts") == '{"book": 2, "pen": "2"}'
    assert json.loads(run("get", "dave", "--table", "carts", "--json"))["elements"]["book"] == 2
    assert run("add", "dave", "5", "vip", "-t", "tags")
    assert run("delete", "dave", "5", "-t", "tags")
    assert run("get", "dave", "--table", "tags") == '["vip"]'
    assert run("add", "dave", "-2", "-t", "views")
    assert run("add", "dave", "5", "-t", "views")
    assert run("get", "dave", "-t", "views") == "3"
    assert run("delete", "dave", "-t", "views")
    run("get", "dave", "-t", "views", code=3)
    run("add", "dave", "five", "-t", "views", code=1)
    run("add", "dave", "5", "6", "-t", "views", code=2)
    run("add", "dave", "book", "--table", "carts", code=2)
    run("add", "dave", "book", "--table", "none", code=3)
    for table in ("carts", "tags"):
        file = str(tmp_path / f"{table}.jsonl")
        run("export", file, "--table", table, "--prefix", "dave")
        run("delete", "dave", "--table", table)
        run("import", file, "--table", table)
        run("export", str(tmp_path / "carts.csv"), "--table", table, code=1)
    assert run("get", "dave", "--table", "carts") == '{"book": 2, "pen": "2"}'
    assert run("get", "dave", "--table", "tags") == '["vip"]'


@pytest.mark.parametrize(
    ("values", "element"), [(kvorum.JSON, [{"sku": "lamp"}]), (kvorum.TEXT, "not JSON")]
)
def test_unreadable_element_names_its_key_and_can_be_removed(cluster, values, element) -> None:
    client = cluster.client()
    table = client.sets("tags")
    tags = table["odd"]
    tags.add("book")
    client.runtime.run(tags._change(set_change(values, [element], ())))  # As the HTTP API does.
    for read in (tags.read, lambda: table.get_many(["odd"]), lambda: [*table.items(prefix="odd")]):
        with pytest.raises(kvorum.UndecodableValue) as raised:
            read()
        assert (raised.value.key, raised.value.data) == ("odd", values.encoded(element))
    tags.discard(pickle.loads(pickle.dumps(raised.value)))
    assert tags.read() == {"book"}
    tags.clear()


def test_unreadable_field_is_named_and_can_be_removed(cluster) -> None:
    client = cluster.client()
    cart = client.maps("carts")["odd"]
    cart["book"] = 1
    client.maps("carts", values=kvorum.TEXT)["odd"]["pen"] = "not JSON"
    with pytest.raises(kvorum.UndecodableValue) as raised:
        cart.read()
    assert (raised.value.key, raised.value.field) == ("odd", "pen")
    del cart[raised.value.field]
    assert cart.read() == {"book": 1}
    cart.clear()
