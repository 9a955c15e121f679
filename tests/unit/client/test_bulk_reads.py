"""Listing sets, maps and counters, and ``get_many`` with sort keys and contexts."""

import asyncio

import pytest

import kvorum
from kvorum.testing import Cluster


@pytest.fixture(scope="module")
def client():
    with Cluster(), kvorum.connect() as client:
        for kind in ("map", "set", "counter", "lww"):
            client.create_table(kind, resolution=kind)
        client.maps("map")["ann"].update(book=2, pen=None)
        client.sets("set")["ann"].add("vip")
        client.counters("counter")["ann"].add(3)
        yield client


@pytest.mark.parametrize(
    ("kind", "contents"), [("map", {"book": 2, "pen": None}), ("set", {"vip"}), ("counter", 3)]
)
def test_set_and_map_tables_can_be_listed_and_read_in_bulk(client, kind, contents):
    async def read():
        async with kvorum.aconnect() as other:
            table = getattr(other, f"{kind}s")(kind)
            keys = [key async for key in table.keys(prefix="a")]
            items = [item async for item in table.items(prefix="a")]
            return keys, items, await table.get_many(["ann", "nobody"])

    table = getattr(client, f"{kind}s")(kind)
    expected = (["ann"], [("ann", contents)], [contents, type(contents)()])
    keys, items = list(table.keys(prefix="a")), list(table.items(prefix="a"))
    assert (keys, items, table.get_many(iter(["ann", "nobody"]))) == expected
    assert asyncio.run(read()) == expected


def test_plain_table_reads_a_map_as_a_dict(client):
    found = client.table("map", values=kvorum.JSON).get("ann")
    assert found.value == {"book": 2, "pen": None}
    assert {"book": 2} in [sibling.value for sibling in found.siblings]
    assert client.table("map").get("ann").fields == {"book": b"2", "pen": b"null"}


def test_async_map_has_an_update_method(client):
    async def update():
        async with kvorum.aconnect() as other:
            await other.maps("map")["ben"].update({"book": 1}, pen=2)

    asyncio.run(update())
    assert client.maps("map")["ben"].read() == {"book": 1, "pen": 2}


@pytest.mark.parametrize(
    ("use", "hint"),
    [
        (lambda client: client.maps("lww")["nobody"].read(), "has plain values"),
        (lambda client: client.sets("map")["nobody"].read(), r"client.maps\('map'\)"),
        (lambda client: client.counters("set")["ann"].read(), r"client.sets\('set'\)"),
        (lambda client: client.table("lww").add("n", 1), "resolution atomic"),
        (lambda client: client.sets("map")["ann"].change(ttl_seconds=5), r"client.maps\('map'\)"),
        (lambda client: client.table("lww").set("a", b"", nx=True), r"put\(.*if_absent=True"),
        (lambda client: client.table("lww").set("a", b"", if_absent=True), r"put\(.*if_absent"),
        (lambda client: client.create_table("lww", ttl_seconds=5), "set_table"),
        (lambda client: client.table("lww", values=kvorum.Codec(str, str)).set("a", 1), "codec"),
        (lambda client: client.table("lww").get_many(["a"], after=b"context"), "is a dict"),
        (lambda client: client.table("lww").get_many([("a", "b", "c")]), r"\(key, sort_key\) pair"),
    ],
)
def test_error_suggests_the_right_method_for_the_table_type(client, use, hint):
    with pytest.raises((kvorum.BadRequest, TypeError), match=hint):
        use(client)


def test_bulk_calls_accept_sort_keys(client):
    table = client.table("lww")
    for sort_key in "12":
        table.set("history", sort_key.encode(), sort_key=sort_key)
    table.delete_many([("history", "1")])
    found = table.get_many([("history", "1"), ("history", "2"), "history"])
    assert [result.value for result in found] == [None, b"2", None]
    assert [record.value for record in table.range("history")] == [b"2"]


def test_bulk_read_your_writes_get_never_returns_an_older_value():
    with Cluster() as cluster:
        cluster.client().create_table("notes", r=1, w=1)
        cluster.partition("a", "bc")
        context = cluster.client("b").table("notes").set("new", b"1").context
        notes = cluster.client("a").table("notes")
        results = notes.get_many(["new", "other"], after={b"new": context}, return_exceptions=True)
        assert [type(result) for result in results] == [kvorum.QuorumNotMet, kvorum.Found]
        cluster.heal()
        assert notes.get_many(["new"], after={"new": context})[0].value == b"1"
