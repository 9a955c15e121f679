"""A plausible argument is applied or refused, and never silently gets another meaning."""

import asyncio
import inspect

import pytest

import kvorum
from kvorum.client.api.crdt_types import Map
from kvorum.testing import Cluster


@pytest.fixture(scope="module")
def cluster():
    with Cluster(1) as cluster, kvorum.connect() as client:
        for resolution in ("siblings", "atomic", "set", "map"):
            client.create_table(resolution, resolution=resolution)
        yield cluster


@pytest.fixture
def objects(cluster, request):
    """A set, a map and two tables with data under a key of their own."""
    with kvorum.connect() as client:
        key = request.node.name
        tags, cart = client.sets("set")[key], client.maps("map")[key]
        tags.add("vip", "v")
        cart["book"] = 1
        table, atomic = client.table("siblings"), client.table("atomic")
        context = table.set(key, b"1").context
        names = ("tags", "cart", "table", "atomic", "key", "context")
        yield dict(zip(names, (tags, cart, table, atomic, key, context), strict=True))


@pytest.mark.parametrize(
    "statement",
    [
        'tags.change("new", ttl_seconds=60)',
        'tags.change(b"new")',
        'tags.change(["new"], remove="vip")',
        *(f'tags {operator} "vip"' for operator in ("|=", "-=", "&=", "^=", "|", "-", "&", "^")),
        'tags.change(["new"], extend_only=60)',
        'cart.update({"pen": 1}, ttl_seconds=60)',
        "cart.update(pen=1, ttl_seconds=60)",
        'cart.change("pen")',
        'cart.change(remove="book")',
        'cart.change({"pen": 1}, ttl_seconds=True)',
        "table.delete_many([(key, context)])",
        "table.delete_many({key: context})",
        "table.delete_many(key)",
        'table.update(key, lambda values: b"2", keep_ttl=60)',
        'table.set(key, b"2", retry="no")',
        "table.touch(key, True)",
        "list(table.keys(prefix=0))",
        'list(table.range(key, reverse="false"))',
        'table.follow("mail", anew="false")',
        'table.follow("mail", skip_existing="no")',
        'atomic.changes("mail", anew="0")',
        'atomic.put(key, b"2", if_absent="false")',
    ],
)
def test_ambiguous_argument_is_refused_and_changes_nothing(objects, statement):
    with pytest.raises(kvorum.BadRequest):
        exec(statement, dict(objects))
    assert (objects["tags"].read(), objects["cart"].read()) == ({"vip", "v"}, {"book": 1})
    assert objects["table"].get(objects["key"]).context == objects["context"]


def test_map_update_refuses_every_option_of_another_write(objects):
    table = objects["table"]
    options = {
        name
        for write in (table.put, table.set, table.update, table.touch, table.delete, Map.change)
        for name, parameter in inspect.signature(write).parameters.items()
        if parameter.kind is parameter.KEYWORD_ONLY
    }
    assert "ttl_seconds" in options
    for name in options:
        with pytest.raises(kvorum.BadRequest, match=name):
            objects["cart"].update({"pen": 1}, **{name: 1})


def test_fields_with_the_names_of_options_can_be_stored(objects):
    cart = objects["cart"]
    cart.update({"ttl_seconds": 60}, pen=2)
    cart.update(w=640, h=480)
    assert cart.read() == {"book": 1, "ttl_seconds": 60, "pen": 2, "w": 640, "h": 480}


def test_set_operators_accept_collections(objects):
    tags = objects["tags"]
    assert (tags & ["v", "x"], tags | ("x",)) == ({"v"}, {"vip", "v", "x"})
    tags &= ["vip", "x"]
    assert tags.read() == {"vip"}


def test_set_many_applies_the_context_of_an_item(objects):
    table, key = objects["table"], objects["key"]
    table.set(key, b"unseen")
    table.set_many([(key, b"mine", objects["context"])])
    assert set(table.get(key).values) == {b"unseen", b"mine"}


def test_asyncio_client_refuses_the_same_arguments(cluster):
    async def run():
        async with kvorum.aconnect() as client:
            tags, cart = client.sets("set")["async"], client.maps("map")["async"]
            for call in (
                lambda: tags.change("vip"),
                lambda: tags.change(remove="vip"),
                lambda: cart.update({"pen": 1}, ttl_seconds=60),
            ):
                with pytest.raises(kvorum.BadRequest):
                    await call()
            assert (await tags.read(), await cart.read()) == (set(), {})

    asyncio.run(run())
