"""Uses every documented argument of this release's Python clients.

    python program.py blocking|asyncio LABEL ADDRESS...

It needs three healthy nodes of one region, and connects to the given addresses. It prints the path
of the ``kvorum`` package that it has imported. The names of its tables begin with ``LABEL``.

The program must run with this release's client and with the current one. If you break a call on
purpose, delete its use here, and its name in ``interface.json``.
"""

import asyncio
import datetime
import inspect
import json
import sys
from functools import partial
from pathlib import Path
from typing import Any

import kvorum

PROMISED = json.loads(Path(__file__).with_name("interface.json").read_text())["python"]
HOUR = 3600


async def of(call: Any) -> Any:
    """Return the result of a call of either client; the asyncio client returns coroutines."""
    return await call if inspect.isawaitable(call) else call


async def all_of(listing: Any) -> list[Any]:
    return [one async for one in listing] if hasattr(listing, "__aiter__") else list(listing)


async def next_of(iterator: Any) -> Any:
    return await anext(iterator) if hasattr(iterator, "__anext__") else next(iterator)


async def close(iterator: Any) -> None:
    await of(iterator.aclose() if hasattr(iterator, "aclose") else iterator.close())


def read(result: Any, name: str) -> None:
    """Read every attribute of a result that ``interface.json`` lists under this name."""
    for path in PROMISED[name]:
        if path.startswith(".") and path != ".fields":  # Only the read of a map has fields.
            read_path(result, path)


def read_path(result: Any, path: str) -> None:
    attribute, _, below = path[1:].partition(".")
    found = getattr(result, attribute.removesuffix("[]"))
    if below and found is not None:
        for inner in found if attribute.endswith("[]") else [found]:
            read_path(inner, f".{below}")


async def refused(error: type[kvorum.KvorumError], call: Any) -> Any:
    """Make a call that must raise this error, and return the exception."""
    try:
        await of(call())
    except error as raised:
        read(raised, error.__name__)
        return raised
    raise AssertionError(f"the call has not raised {error.__name__}")


async def use_siblings(client: Any, name: str) -> None:
    await of(client.create_table(name))
    table = client.table(name)
    missing = await of(table.get("alice"))
    assert (missing.value, missing.values, missing.known) == (None, (), False)
    stored = await of(table.put("alice", b"book", context=missing.context))
    read(stored, "Stored")
    read(stored.acks[0], "Ack")
    await of(table.put("alice", b"pen", context=missing.context))
    found = await of(table.get("alice", r=3, sloppy=False, after=stored.context_text))
    read(found.siblings[0], "Sibling")
    several = await refused(kvorum.SiblingsError, lambda: found.value)
    assert sorted(several.values) == [b"book", b"pen"]
    await of(table.update("alice", lambda values: b",".join(sorted(values))))
    found = await of(table.get("alice"))
    assert found.value == b"book,pen"
    read(found, "Found")
    await of(table.delete("alice"))
    assert (await of(table.get("alice"))).deleted
    for value in (b"book", b"pen"):
        await of(table.put("bob", value, ttl_seconds=HOUR))
    await of(table.touch("bob", kvorum.FOREVER))
    found = await of(table.get("bob"))
    assert (found.values, found.expires_at) == ((b"pen",), None)
    await of(table.update("bob", lambda values: kvorum.DELETE))
    assert (await of(table.get("bob"))).deleted


async def use_write_options(client: Any, name: str) -> None:
    await of(client.create_table(name, resolution="lww"))
    table = client.table(name, values=kvorum.Codec(str.encode, bytes.decode))

    async def current() -> Any:
        return await of(table.get("alice", sort_key="cart"))

    await of(table.put(
        "alice", "book", sort_key="cart", context=None, ttl_seconds=HOUR, w=3, durability="all",
        sloppy=False, content_type="text/plain", retry=True,
    ))  # fmt: skip
    await of(table.set(
        "alice", "lamp", sort_key="cart", ttl_seconds=datetime.timedelta(hours=1), w=2,
        durability="one", sloppy=True, content_type="text/plain", retry=None,
    ))  # fmt: skip
    await of(table.update(
        "alice", lambda values: values[0] + "s", sort_key="cart", ttl_seconds=HOUR, r=2, w=2,
        durability="one", sloppy=True, content_type="text/html", attempts=3,
    ))  # fmt: skip
    before = await current()
    await of(table.update("alice", lambda values: values[0] + "!", sort_key="cart", keep_ttl=True))
    found = await current()
    assert (found.value, found.expires_at) == ("lamps!", before.expires_at)
    await of(table.touch(
        "alice", 2 * HOUR, sort_key="cart", w=2, durability="one", sloppy=True, retry=True
    ))  # fmt: skip
    found = await of(table.wait(
        "alice", found, timeout_seconds=10.0, sort_key="cart", r=2, sloppy=True
    ))  # fmt: skip
    assert found.expires_at > before.expires_at
    await of(table.delete(
        "alice", found.context, sort_key="cart", w=2, durability="quorum", sloppy=True, retry=True
    ))  # fmt: skip
    assert (await current()).deleted


async def use_bulk_calls_and_listings(client: Any, name: str) -> None:
    await of(client.create_table(name, resolution="lww"))
    table = client.table(name, values=kvorum.JSON)
    await of(table.put_many(
        [("bea", 1), ("bob", 2)], ttl_seconds=HOUR, w=2, durability="none", sloppy=True,
        content_type="application/json", retry=True, return_exceptions=False,
    ))  # fmt: skip
    stored = await of(table.set_many(
        {"bob": 3, ("pump", "a"): 4, ("pump", "b"): 5}, ttl_seconds=HOUR, w=2, durability="one",
        sloppy=True, content_type="application/json", retry=True, return_exceptions=False,
    ))  # fmt: skip
    found, invalid = await of(table.get_many(
        ["bob", ""], r=2, sloppy=True, after={"bob": stored[0].context}, return_exceptions=True
    ))  # fmt: skip
    assert (found.value, type(invalid)) == (3, kvorum.BadRequest)
    keys = table.keys(prefix="b", r=2, sloppy=False, first_page_size=1)
    assert sorted(await all_of(keys)) == ["bea", "bob"]
    items = await all_of(table.items(prefix="b", r=2, sloppy=True, first_page_size=1))
    assert {key: found.value for key, found in items} == {"bea": 1, "bob": 3}
    records = await all_of(table.records(prefix="p", r=2, sloppy=True, first_page_size=1))
    assert sorted(record.value for record in records) == [4, 5]
    read(records[0], "Record")
    records = await all_of(table.range(
        "pump", start="a", end="z", reverse=True, limit=2, r=2, sloppy=True, first_page_size=1
    ))  # fmt: skip
    assert [record.sort_key for record in records] == ["b", "a"]
    await of(table.delete_many(
        ["bob", "bea"], w=2, durability="one", sloppy=True, retry=True, return_exceptions=False
    ))  # fmt: skip
    assert await all_of(table.keys()) == ["pump"]
    await of(client.table(name).set("text", b"{"))
    found = await of(table.get("text"))
    assert (await refused(kvorum.UndecodableValue, lambda: found.value)).data == b"{"


async def use_atomic_table(client: Any, name: str) -> None:
    await of(client.create_table(name, resolution="atomic"))
    seats = client.table(name, values=kvorum.JSON)
    first = await of(seats.put("12A", "ann", if_absent=True))
    conflict = await refused(kvorum.Conflict, lambda: seats.put("12A", "ben", if_absent=True))
    assert conflict.found.value == "ann"
    changes = seats.changes(name="program", anew=True, timeout_seconds=60)
    change = await next_of(changes)
    assert (change.key, change.value, change.deleted) == ("12A", "ann", False)
    read(change, "Change")
    await of(changes.commit())
    await close(changes)
    later = await of(seats.put("12A", "cid", context=first.context))
    assert later.index > first.index
    assert await of(seats.touch("12A", HOUR, context=later.context))
    added = await of(seats.add("stock", 5, at_least=0, at_most=9, sort_key="pen", ttl_seconds=HOUR))
    assert added.value == 5


async def use_lock(client: Any, name: str) -> None:
    await of(client.create_table(name, resolution="atomic"))
    last_token = 0
    for _ in range(2):
        lock = client.lock("job", ttl_seconds=60, timeout_seconds=60, on_lost=None, table=name)
        assert not await of(lock.locked())
        await of(lock.acquire())
        lock.check()
        assert await of(lock.owned())
        assert lock.token > last_token
        last_token = lock.token
        await of(lock.release())
        assert not lock.is_held


async def use_follow(client: Any, name: str) -> None:
    await of(client.create_table(name, resolution="lww"))
    table = client.table(name, values=kvorum.JSON)
    stored = await of(table.set("lamp", 20))
    (found,) = await of(table.get_many(["lamp"], after={"lamp": stored.context}))
    assert found.value == 20
    changes = table.follow(
        "search", skip_existing=False, anew=True, timeout_seconds=60, lease_seconds=60
    )
    change = await next_of(changes)
    assert (change.key, change.value, change.deleted) == ("lamp", 20, False)
    await of(changes.commit())
    await close(changes)
    (consumer,) = await of(client.consumers(name))
    assert (consumer.table, consumer.name) == (name, "search")
    await of(client.drop_consumer(name, "search"))


async def use_elements(client: Any, name: str) -> None:
    for kind in ("map", "set", "counter"):
        await of(client.create_table(f"{name}-{kind}", resolution=kind))
    cart = client.maps(f"{name}-map", values=kvorum.JSON)["alice"]
    await of(cart.change({"book": 2, "pen": 1}, ["lamp"]))
    assert await of(cart.read()) == {"book": 2, "pen": 1}
    found = await of(client.table(f"{name}-map", values=kvorum.JSON).get("alice"))
    assert found.fields == {"book": 2, "pen": 1}
    tags = client.sets(f"{name}-set", values=kvorum.JSON)["alice", "shop"]
    await of(tags.change(["vip"], ["new"]))
    await of(tags.change(add=["old"], ttl_seconds=HOUR, extend_only=True))
    await of(tags.add("older"))
    await of(tags.discard("old", "older"))
    assert await of(tags.read()) == {"vip"}
    counter = client.counters(f"{name}-counter")["home"]
    await of(counter.add(3))
    assert await of(counter.read()) == 3


async def use_table_settings(client: Any, name: str) -> None:
    limits = {"requests": 100_000, "bytes": 100_000_000}
    created = await of(client.create_table(
        name, r=2, w=2, resolution="siblings", durability="quorum", sloppy=True, ttl_seconds=0,
        max_siblings=10, max_record_bytes=100_000, limits=limits, sloppy_reads=True,
    ))  # fmt: skip
    read(created, "TableDescription")
    changed = await of(client.set_table(
        name, r=1, w=3, durability="one", sloppy=False, ttl_seconds=HOUR, max_siblings=2,
        max_record_bytes=2_000, limits=limits, sloppy_reads=False,
    ))  # fmt: skip
    assert (changed.ttl_seconds, changed.sloppy, changed.limits) == (HOUR, False, limits)
    assert (created.sloppy_reads, changed.sloppy_reads) == (True, False)
    assert name in [table.name for table in await of(client.tables())]
    await of(client.drop_table(name, table_id=created.table_id))
    await refused(kvorum.UnknownTable, lambda: client.table(f"{name}-never").get("alice"))


async def use_inspection(client: Any, name: str) -> None:
    kind = type(client).__name__
    await of(client.create_table(name))
    assert await of(client.ping(timeout_seconds=60)) > 0
    read(await of(client.learn_topology()), f"{kind}.learn_topology answers")
    read(await of(client.status("a")), f"{kind}.status answers")
    assert sorted(await of(client.statuses())) == ["a", "b", "c"]
    trace = await of(client.trace(name, "traced", b"book", context=None, sort_key=b"x", needed=3))
    read(trace, f"{kind}.trace answers")
    read(await of(client.explain(name, "traced", sort_key=b"x")), f"{kind}.explain answers")
    (replica,) = await of(client.local_get_many(name, ["traced"], node="a", sort_key=b"x"))
    read(replica, "LocalCopy")
    assert await of(client.list_aside("a", start=b"", limit=10)) == []


async def use_administration(client: Any, name: str) -> None:
    assert await of(client.discard_aside("a", [])) == 0
    assert await of(client.spread_replicas()) > 0
    await of(client.clear_rollback(node="a"))
    invalid = partial(refused, kvorum.BadRequest)
    # These nodes run without users.
    await invalid(lambda: client.users())
    await invalid(lambda: client.change_user(
        name, "add", rights={"orders*": "read"}, limits={"requests": 5}, serial=0
    ))  # fmt: skip
    await invalid(lambda: client.add_member(
        "d", "127.0.0.1:1", zone="x", weight=1, wall=1, region="us"
    ))  # fmt: skip
    await invalid(lambda: client.change_member(
        "nobody", "set", address="127.0.0.1:1", zone="x", weight=1, fewer_copies=False,
        of_region=False,
    ))  # fmt: skip
    await invalid(lambda: client.recover_topology(without=("nobody",), regions=()))


async def use_client(client: Any, prefix: str) -> None:
    for use in (
        use_siblings, use_write_options, use_bulk_calls_and_listings, use_atomic_table, use_lock,
        use_follow, use_elements, use_table_settings, use_inspection, use_administration,
    ):  # fmt: skip
        await use(client, f"{prefix}-{use.__name__}")


async def main(kind: str, label: str, addresses: list[str]) -> None:
    if kind == "asyncio":
        async with kvorum.aconnect(
            addresses, timeout_seconds=60, only_given=False, secure=None, zone=None, region=None,
            tracing=False,
        ) as client:  # fmt: skip
            await use_client(client, f"{label}-{kind}")
    else:
        with kvorum.connect(
            addresses, timeout_seconds=60, only_given=True, secure=None, zone=None, region=None,
            tracing=False,
        ) as client:  # fmt: skip
            await use_client(client, f"{label}-{kind}")
    sys.stdout.write(f"{kvorum.__file__}\n")


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1], sys.argv[2], sys.argv[3:]))
