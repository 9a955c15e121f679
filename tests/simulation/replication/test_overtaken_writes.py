"""A write that is stuck on a frozen node does not undo its client's later write of the key."""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from typing import Any, NamedTuple

import pytest

import kvorum
from kvorum.client.ops.requests import Put
from kvorum.testing import Cluster

KEYS = [f"k{number}" for number in range(6)]
Call = Callable[[Any, str], Any]


class Case(NamedTuple):
    resolution: str
    first: Call
    second: Call
    read: Call
    expected: Any
    is_harmless: bool = False  # Whether the first write must succeed although it is overtaken.


async def values(client: Any, key: str) -> set[bytes]:
    return set((await client.table("t").get(key)).values)


async def has_second(client: Any, key: str) -> bool:
    return b"2" in await values(client, key)


async def elements(client: Any, key: str) -> set[str]:
    return set(await client.sets("t")[key].read())


async def fields(client: Any, key: str) -> dict[str, str]:
    return dict(await client.maps("t")[key].read())


def put(value: bytes, **options: Any) -> Call:
    return lambda client, key: client.table("t").put(key, value, **options)


def delete(client: Any, key: str) -> Any:
    return client.table("t").delete(key)


def add(element: str) -> Call:
    return lambda client, key: client.sets("t")[key].add(element)


def discard(client: Any, key: str) -> Any:
    return client.sets("t")[key].discard("x")


def assign(name: str, value: str) -> Call:
    return lambda client, key: client.maps("t")[key].update({name: value})


def increment(client: Any, key: str) -> Any:
    return client.counters("t")[key].add(1)


def total(client: Any, key: str) -> Any:
    return client.counters("t")[key].read()


CASES = {
    "put, put": Case("siblings", put(b"1"), put(b"2"), values, {b"2"}),
    "put, delete": Case("siblings", put(b"1"), delete, values, set()),
    "delete, put": Case("siblings", delete, put(b"2"), values, {b"2"}),
    "lww": Case("lww", put(b"1", context=None, retry=False), put(b"2"), values, {b"2"}),
    "add, discard": Case("set", add("x"), discard, elements, set()),
    "delete, add": Case("set", delete, add("x"), elements, {"x"}),
    "same field": Case("map", assign("f", "1"), assign("f", "2"), fields, {"f": "2"}),
    "other field": Case(
        "map", assign("f", "1"), assign("g", "2"), fields, {"f": "1", "g": "2"}, True
    ),
    "other element": Case("set", add("x"), add("y"), elements, {"x", "y"}, True),
    "counter": Case("counter", increment, increment, total, 2, True),
    "blind put": Case("siblings", put(b"1", context=None), put(b"2"), has_second, True, True),
}


async def begin(client: Any, call: Call, seconds: float) -> list[Any]:
    """Start a call for each key, and let some time pass."""
    tasks = [asyncio.ensure_future(call(client, key)) for key in KEYS]
    await client.runtime.sleep(int(seconds * 1_000_000))
    return tasks


async def prepare(cluster: Cluster, client: Any, resolution: str) -> None:
    await client.create_table("t", resolution=resolution)
    for _ in range(2):
        cluster.sleep(1)
        for key in KEYS:
            await client.table("t").delete(key)


@pytest.mark.parametrize("gap_seconds", [0.2, 1.5])
@pytest.mark.parametrize("name", CASES)
def test_later_write_succeeds_during_a_freeze_and_is_not_undone(name, gap_seconds):
    case = CASES[name]

    async def program(cluster):
        async with kvorum.aconnect(cluster.addresses) as client:
            await prepare(cluster, client, case.resolution)
            cluster.pause("c", at_once=True)
            first = await begin(client, case.first, gap_seconds)
            stuck = [task for task in first if not task.done()]
            assert stuck
            second = await begin(client, case.second, 1.5)
            assert all(task.done() and not task.exception() for task in second)
            cluster.start("c", at_once=True)
            for outcome in await asyncio.gather(*stuck, return_exceptions=True):
                has_failed = isinstance(outcome, kvorum.Overloaded | kvorum.OutcomeUnknown)
                assert has_failed is not case.is_harmless
            cluster.sleep(2)
            assert [await case.read(client, key) for key in KEYS] == [case.expected] * len(KEYS)

    with Cluster() as cluster:
        asyncio.run(program(cluster))


def test_write_that_follows_a_harmless_one_still_stops_the_stuck_write():
    async def program(cluster):
        async with kvorum.aconnect(cluster.addresses) as client:
            await prepare(cluster, client, "map")
            cluster.pause("c", at_once=True)
            tasks = await begin(client, assign("f", "1"), 0.3)
            tasks += [asyncio.ensure_future(assign("g", "1")(client, key)) for key in KEYS]
            tasks += await begin(client, assign("f", "2"), 1.5)
            cluster.start("c", at_once=True)
            await asyncio.gather(*tasks, return_exceptions=True)
            cluster.sleep(2)
            for key in KEYS:
                assert await fields(client, key) == {"f": "2", "g": "1"}

    with Cluster() as cluster:
        asyncio.run(program(cluster))


def test_stuck_write_does_not_replace_a_value_that_has_followed_the_later_write():
    async def program(cluster):
        async with (
            kvorum.aconnect(cluster.addresses) as client,
            kvorum.aconnect(cluster.addresses[:2], only_given=True) as other,
        ):
            await prepare(cluster, client, "siblings")
            cluster.pause("c", at_once=True)
            tasks = await begin(client, put(b"1"), 0.2)
            await asyncio.gather(*await begin(client, put(b"2"), 0))
            await asyncio.gather(*await begin(other, put(b"3"), 0))
            cluster.start("c", at_once=True)
            await asyncio.gather(*tasks, return_exceptions=True)
            assert [await values(client, key) for key in KEYS] == [{b"3"}] * len(KEYS)

    with Cluster() as cluster:
        asyncio.run(program(cluster))


def test_write_that_nothing_overtakes_succeeds_after_a_freeze():
    async def program(cluster):
        async with kvorum.aconnect(cluster.addresses) as client:
            await prepare(cluster, client, "siblings")
            cluster.pause("c", at_once=True)
            tasks = await begin(client, put(b"1"), 3)
            cluster.start("c", at_once=True)
            await asyncio.gather(*tasks)

    with Cluster() as cluster:
        asyncio.run(program(cluster))


def test_write_waits_until_an_attempt_with_an_unknown_outcome_has_expired():
    with Cluster(5) as cluster:
        client = kvorum.connect(cluster.address("a"), only_given=True)
        table, world = client.table("default"), cluster._world
        key = next(
            key for key in KEYS if all(ack.member != 1 for ack in table.put(key, b"", w=3).acks)
        )
        owner = world.machines[table.put(key, b"0").coordinator]
        owner.pause()
        world.schedule.after(50_000, world.machines[1].kill)
        world.schedule.after(60_000, world.machines[1].start)
        world.schedule.after(900_000, owner.resume)
        with pytest.raises(kvorum.OutcomeUnknown):
            table.put(key, b"1")
        table.put(key, b"2")
        cluster.sleep(3)
        assert b"2" in table.get(key).values


@pytest.mark.pure
def test_busy_nodes_cause_no_resends(monkeypatch):
    """Only a node that stalls makes a put miss its deadline, not one that has a queue."""
    attempts, frame = [], Put.frame
    monkeypatch.setattr(Put, "frame", lambda *given: attempts.append(None) or frame(*given))

    async def program(cluster):
        clients = [await kvorum.aconnect(cluster.addresses).__aenter__() for _ in range(10)]
        for client in clients:
            await prepare(cluster, client, "siblings")
        cluster._world.plan = replace(cluster._world.plan, message_cost=7_000)
        attempts.clear()
        await asyncio.gather(
            *[
                one.table("t").put(f"{at}{key}", b"")
                for at, one in enumerate(clients)
                for key in KEYS
            ]
        )
        assert len(attempts) == len(clients) * len(KEYS)
        for client in clients:
            await client.close()

    with Cluster() as cluster:
        asyncio.run(program(cluster))
