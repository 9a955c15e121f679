"""``update`` and ``touch`` do not overwrite a write that they have not seen."""

import asyncio
from contextlib import AsyncExitStack
from functools import partial
from itertools import product

import pytest

import kvorum
from kvorum.testing import Cluster

NODES = "abcde"


async def connect_through(stack, cluster, nodes, only_given=True):
    """Return a new client for each of the nodes."""
    clients = [kvorum.aconnect(cluster.address(node), only_given=only_given) for node in nodes]
    return [await stack.enter_async_context(client) for client in clients]


def increment(values):
    return sum(values) + 1


@pytest.mark.parametrize(
    ("clients", "only_given"),
    [(100, False), (100, True), (1, False)],
    ids=["many clients", "through any node", "one client"],
)
def test_concurrent_updates_in_a_last_write_wins_table_all_count(clients, only_given):
    async def main(cluster):
        async with AsyncExitStack() as stack:
            opened = await connect_through(stack, cluster, (NODES * 20)[:clients], only_given)
            tables = [client.table("stats", values=kvorum.JSON) for client in opened]
            calls = [tables[number % clients].update("visits", increment) for number in range(100)]
            return sorted(stored.value for stored in await asyncio.gather(*calls))

    with Cluster(len(NODES)) as cluster:
        cluster.client().create_table("stats", resolution="lww")
        assert asyncio.run(main(cluster)) == list(range(1, 101))
        assert cluster.client().table("stats")["visits"] == b"100"


@pytest.mark.parametrize("fault", ["kill", "pause"])
@pytest.mark.parametrize("node", "abc")
def test_concurrent_updates_all_count_while_an_owner_is_unavailable(fault, node):
    async def main(cluster):
        async with AsyncExitStack() as stack:
            opened = await connect_through(stack, cluster, "abc".replace(node, "") * 5)
            tables = [client.table("stats", values=kvorum.JSON) for client in opened]
            await asyncio.gather(*[table.update("visits", increment) for table in tables])
            return await tables[0]["visits"]

    with Cluster() as cluster:
        cluster.client().create_table("stats", resolution="lww")
        getattr(cluster, fault)(node)
        assert asyncio.run(main(cluster)) == 10


@pytest.mark.parametrize("fault", ["wrong clock", "full disk", "failing disk", "hung disk"])
@pytest.mark.parametrize("node", "abc")
def test_concurrent_updates_all_count_while_an_owner_refuses_writes(fault, node):
    async def main(cluster):
        async with AsyncExitStack() as stack:
            opened = await connect_through(stack, cluster, "abc" * 3, only_given=False)
            tables = [client.table("stats", values=kvorum.JSON) for client in opened]
            await asyncio.gather(*[table.update("visits", increment) for table in tables])
            return await tables[0]["visits"]

    with Cluster() as cluster:
        client = cluster.client()
        client.create_table("stats", resolution="lww")
        if fault == "wrong clock":
            cluster.clock(node, 60)
        elif fault == "full disk":
            cluster._machine(node).disk.free_bytes = 0
        elif fault == "hung disk":
            cluster._machine(node).slowness = 10**7
            cluster.sleep(15)  # The lease of the node's clock runs out.
        else:
            cluster._machine(node).disk.fail_append = True
        client.table("stats").set("visits", b"0", w=2)
        cluster.sleep(2)
        assert asyncio.run(main(cluster)) == 9


@pytest.mark.parametrize("slowness", [6_000, 12_000, 10**7])
def test_updates_remain_available_while_an_owner_cannot_renew_its_clock_lease(slowness):
    with Cluster() as cluster:
        client = cluster.client("b")
        client.create_table("stats", resolution="lww")
        table = client.table("stats", values=kvorum.JSON)
        cluster._machine("a").slowness = slowness
        for count in range(1, 21):
            for key in ("k0", "k1", "k2", "k3", "k4"):
                assert table.update(key, increment).value == count
            cluster.sleep(1.5)


@pytest.mark.parametrize("rival", ["set", "delete"])
@pytest.mark.parametrize("result", [b"result", kvorum.DELETE])
def test_update_calls_its_function_again_after_a_write_through_any_node(rival, result):
    with Cluster(len(NODES)) as cluster:
        cluster.client().create_table("stats", resolution="lww")
        table, seen = cluster.client().table("stats"), []
        rivals = [
            kvorum.connect(cluster.address(node), only_given=True).table("stats") for node in NODES
        ]

        def merge(other, values):
            seen.append(values)
            if len(seen) == 1:
                other.set("key", b"rival") if rival == "set" else other.delete("key")
            return result

        for other in rivals:
            table.set("key", b"old")
            seen.clear()
            table.update("key", partial(merge, other))
            assert seen == [(b"old",), (b"rival",) if rival == "set" else ()]
            assert table.get("key").value == (None if result is kvorum.DELETE else result)


def test_update_that_gives_up_reports_the_current_value():
    with Cluster() as cluster:
        cluster.client().create_table("stats", resolution="lww")
        table = cluster.client().table("stats")
        with pytest.raises(kvorum.Conflict) as caught:
            table.update("key", lambda _: table.set("key", b"rival").value * 2, attempts=2)
        assert caught.value.value == table["key"] == b"rival"


@pytest.mark.parametrize("clock_ahead_seconds", [0, 0.2])
@pytest.mark.parametrize("rival", ["set", "delete"])
@pytest.mark.parametrize("resolution", ["siblings", "lww", "atomic"])
def test_concurrent_write_wins_over_a_touch_through_any_node(
    resolution, rival, clock_ahead_seconds
):
    async def main(cluster):
        async with AsyncExitStack() as stack:
            clients = await connect_through(stack, cluster, NODES)
            tables = [client.table("sessions") for client in clients]
            for number, (toucher, other) in enumerate(product(tables, tables)):
                key = str(number)
                await tables[0].set(key, b"old")
                write = other.set(key, b"new") if rival == "set" else other.delete(key)
                await asyncio.gather(toucher.touch(key, 600), write)
            found = await tables[0].get_many(map(str, range(len(tables) ** 2)))
            return {one.values for one in found}

    with Cluster(len(NODES)) as cluster:
        cluster.client().create_table("sessions", resolution=resolution)
        cluster.clock("a", clock_ahead_seconds)
        assert asyncio.run(main(cluster)) == {(b"new",) if rival == "set" else ()}


def test_delete_with_a_context_from_before_a_touch_removes_the_value():
    with Cluster() as cluster:
        table = cluster.client().table("default")
        stored = table.set("session", b"ann")
        assert table.touch("session", 600)
        table.delete("session", stored.context)
        assert not table.get("session")


def test_context_of_a_touch_replaces_the_value():
    with Cluster() as cluster:
        table = cluster.client().table("default")
        table.set("session", b"ann")
        table.put("session", b"ben", context=table.touch("session", 600).context)
        assert table.get("session").values == (b"ben",)


def test_touch_does_not_revive_an_expired_sibling():
    with Cluster() as cluster:
        table = cluster.client().table("default")
        table.put("code", b"expired", context=None, ttl_seconds=10)
        table.put("code", b"valid", context=None, ttl_seconds=100)
        cluster.later(50)
        assert table.touch("code", 600)
        cluster.later(500)
        assert table.get("code").values == (b"valid",)


def test_touch_does_not_revive_a_value_that_another_region_has_deleted():
    with Cluster(regions={"home": 3, "us": 3}) as cluster:
        home, us = (cluster.client(node).table("default") for node in "ad")
        home.set("session", b"ann")
        cluster.sleep(5)
        cluster.cut("us")
        home.delete("session")
        assert us.touch("session", 600)
        cluster.heal()
        cluster.sleep(30)
        assert not home.get("session")
        assert not us.get("session")


def test_wait_returns_after_a_touch():
    with Cluster() as cluster:
        table = cluster.client().table("default")
        table.set("session", b"ann", ttl_seconds=60)
        before = table.get("session")
        table.touch("session", 600)
        began = cluster.now
        assert table.wait("session", before, 30).expires_at > before.expires_at
        assert cluster.now - began < 1_000_000
