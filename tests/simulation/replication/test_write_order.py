"""Sequential writes take effect in order, although nodes are frozen or slow."""

import asyncio
from contextlib import suppress

import pytest

import kvorum
from kvorum.client.ops.requests import Put
from kvorum.errors import OVERLOADED, QUORUM_NOT_MET, TOO_MANY_IN_FLIGHT, UNKNOWN_TABLE
from kvorum.protocol.outcomes import refuse
from kvorum.protocol.requests.put import PutCoordinator
from kvorum.simulator.plans.plan import FIRST_CLIENT
from kvorum.simulator.run import run_plan, run_seed
from kvorum.simulator.runtime import network
from kvorum.testing import Cluster
from tests.support.plans import draw_frozen_node

WRITES = {
    "set": lambda table: table.set("k", b"first", retry=True),
    "put": lambda table: table.put("k", b"first", context=None, retry=True),
    "delete": lambda table: table.delete("k", retry=True),
    "touch": lambda table: table.touch("k", 3, retry=True),
    "bulk": lambda table: table.set_many({"k": b"first"}, retry=True),
}


def freeze_coordinator(cluster, resolution):
    """Return a table with the key "k", and the name of the key's frozen coordinator."""
    client = kvorum.connect(cluster.addresses)
    client.create_table("t", resolution=resolution)
    cluster.sleep(2)
    table = client.table("t")
    node = "abc"[table.set("k", b"zero").coordinator - 1]
    cluster.pause(node, at_once=True)
    return table, node


@pytest.fixture(params=["with deadlines", "without deadlines"])
def any_client(request, monkeypatch):
    if request.param == "without deadlines":
        monkeypatch.setattr(Put, "expire_after", lambda put, lifetime_us, connection: None)


@pytest.mark.usefixtures("any_client")
@pytest.mark.parametrize("resolution", ["siblings", "lww"])
@pytest.mark.parametrize(("write", "seconds"), [*((write, 1) for write in WRITES), ("put", 20)])
def test_abandoned_attempt_does_not_change_a_later_write(resolution, write, seconds):
    with Cluster() as cluster:
        table, node = freeze_coordinator(cluster, resolution)
        WRITES[write](table)
        table.set("k", b"second")
        cluster.sleep(seconds)
        cluster.start(node)
        cluster.sleep(4)
        assert table.get("k", r=3).values == (b"second",)


def test_lww_put_moves_past_a_frozen_node_by_default():
    with Cluster() as cluster:
        table, _ = freeze_coordinator(cluster, "lww")
        began = cluster._world.schedule.now
        table.put("k", b"first")
        assert cluster._world.schedule.now - began < 250_000


@pytest.mark.parametrize(("resolution", "retry"), [("lww", False), ("siblings", None)])
def test_put_that_waits_for_a_frozen_node_is_not_applied_after_its_timeout(resolution, retry):
    with Cluster() as cluster:
        table, node = freeze_coordinator(cluster, resolution)
        with pytest.raises(kvorum.OutcomeUnknown):
            table.set("k", b"first", retry=retry)
        cluster.start(node)
        assert table.get("k", r=3).values == (b"zero",)


@pytest.mark.parametrize("jump_us", [-30_000_000, -200_000, 200_000, 30_000_000])
@pytest.mark.parametrize("resolution", ["lww", "siblings", "atomic"])
def test_puts_succeed_after_the_steady_clocks_have_drifted_apart(resolution, jump_us):
    with Cluster(nodes=5) as cluster:
        client = cluster.client()
        client.create_table("t", resolution=resolution)
        cluster.sleep(2)
        table, keys = client.table("t"), [str(number) for number in range(10)]
        table.set_many(dict.fromkeys(keys, b"before"))
        for connection in client.runtime.session().routes.connections:
            connection.clock_offset += jump_us
        offsets = cluster._world.process(1).node.forwarder._clock_offsets
        assert offsets
        for member in offsets:
            offsets[member] += jump_us
        for key in keys:
            table.set(key, b"after")
        assert {found.values for found in table.get_many(keys)} == {(b"after",)}


@pytest.mark.parametrize("resolution", ["lww", "atomic"])
def test_pipelined_puts_of_a_key_keep_their_order_while_all_nodes_are_frozen(resolution):
    async def write(cluster):
        async with kvorum.aconnect(cluster.addresses) as client:
            await client.create_table("t", resolution=resolution)
            cluster.sleep(2)
            table = client.table("t")
            await table.put("k", b"")
            schedule = cluster._world.schedule
            for machine in cluster._world.machines.values():
                machine.pause()
                schedule.after(300_000 + 50_000 * machine.member, machine.resume)
            await asyncio.gather(*[table.put("k", b"%d" % number) for number in range(200)])
            cluster.sleep(2)
            return (await table.get("k")).values

    with Cluster() as cluster:
        assert asyncio.run(write(cluster)) == (b"199",)


@pytest.mark.parametrize("gap_seconds", [0, 0.03])
@pytest.mark.parametrize("pause_ms", [125, 135, 145])
def test_lww_put_that_moves_does_not_overtake_the_next_put_of_its_key(pause_ms, gap_seconds):
    async def write(cluster):
        async with kvorum.aconnect(cluster.addresses) as client:
            await client.create_table("t", resolution="lww")
            cluster.sleep(2)
            table = client.table("t")
            coordinator = (await table.put("k", b"")).coordinator
            for machine in cluster._world.machines.values():
                if machine.member != coordinator:
                    machine.pause()
                    cluster._world.schedule.after(pause_ms * 1000, machine.resume)
            first = asyncio.create_task(table.put("k", b"first", context=None))
            await asyncio.sleep(0)
            cluster.sleep(gap_seconds)
            await table.put("k", b"second", context=None)
            await first
            return (await table.get("k", r=3)).values

    with Cluster() as cluster:
        assert asyncio.run(write(cluster)) == (b"second",)


@pytest.mark.usefixtures("any_client")
@pytest.mark.parametrize("pause_seconds", [3, 11, 12, 14, 30])
def test_puts_of_a_key_keep_their_order_while_the_clock_lease_is_renewed(pause_seconds):
    with Cluster() as cluster:
        client = cluster.client()
        client.create_table("t", resolution="lww")
        table = client.table("t")
        for _ in range(4):
            cluster.sleep(pause_seconds)
            table.put_many([("k", b"old", None), ("k", b"new", None)])
            assert table.get("k", r=3).value == b"new"


def send_together(cluster, resolution, writes, nodes=None):
    """Make the calls ``writes(client)`` at once, and return the values of the key "k"."""

    async def run():
        async with kvorum.aconnect(nodes or cluster.addresses, only_given=bool(nodes)) as client:
            await client.create_table("t", resolution=resolution)
            await client.table("t").get("k")
            await asyncio.gather(*writes(client))
            return (await client.table("t", values=kvorum.JSON).get("k")).values

    return asyncio.run(run())


@pytest.mark.parametrize("resolution", ["lww", "siblings", "atomic"])
@pytest.mark.parametrize(
    ("calls", "values"),
    [
        ("set put delete", ()),
        ("delete put", (b"1",)),
        ("set set set", (b"2",)),
        ("put delete touch set touch", (b"3",)),
        ("touch " * 40 + "put", (b"40",)),
    ],
)
def test_writes_that_read_first_keep_their_order(resolution, calls, values):
    def writes(client):
        table = client.table("t")
        for number, call in enumerate(calls.split()):
            arguments = {"delete": (), "touch": (1000,)}.get(call, (b"%d" % number,))
            yield getattr(table, call)("k", *arguments)

    with Cluster() as cluster:
        assert send_together(cluster, resolution, writes) == tuple(map(int, values))


def test_changes_of_a_set_keep_their_order_without_being_resent():
    def writes(client):
        tags = client.sets("t")["k"]
        for number in range(50):
            yield from (tags.add(number), tags.clear(), tags.discard(number), tags.add(number))

    with Cluster() as cluster:
        assert send_together(cluster, "set", writes) == (49,)
        assert sum(one.node.env.counters.puts for one in cluster._world.running) == 200


def test_conflicts_do_not_make_later_writes_wait_for_each_other():
    async def add_unless_full(table):
        with suppress(kvorum.Conflict):
            await table.add("k", 1, at_most=0)

    def writes(client):
        table = client.table("t", values=kvorum.JSON)
        return [*(add_unless_full(table) for _ in range(100)), table.put("k", -5)]

    with Cluster() as cluster:
        assert send_together(cluster, "atomic", writes) == (-5,)
        assert sum(one.node.env.counters.puts for one in cluster._world.running) < 500


@pytest.mark.parametrize("resolution", ["lww", "atomic"])
@pytest.mark.parametrize("node", "ade")
@pytest.mark.parametrize(
    ("code", "text"),
    [(OVERLOADED, TOO_MANY_IN_FLIGHT), (QUORUM_NOT_MET, "no quorum"), (UNKNOWN_TABLE, "no table")],
    ids=["busy", "unavailable", "unknown table"],
)
@pytest.mark.pure
def test_write_that_is_refused_once_does_not_replace_a_later_one(
    resolution, node, code, text, monkeypatch
):
    begin, refused = PutCoordinator.begin, []

    def refuse_first(put, payload):
        if refused:
            return begin(put, payload)
        refused.append(payload)
        return refuse(put.requests.core, put.client, payload, code, text)

    def writes(client):
        return [client.table("t").put("k", b"%d" % number) for number in range(5)]

    with Cluster(nodes=5) as cluster:
        monkeypatch.setattr(PutCoordinator, "begin", refuse_first)
        nodes = [cluster.address(node), cluster.address("a" if node != "a" else "b")]
        assert send_together(cluster, resolution, writes, nodes=nodes) == (4,)


@pytest.mark.parametrize(("frozen", "w"), [("bc", 2), ("c", 3)])
def test_lww_write_without_a_quorum_is_refused_promptly(frozen, w):
    with Cluster() as cluster:
        cluster.client().create_table("t", resolution="lww", w=w)
        cluster.pause(frozen)
        cluster.sleep(20)
        table = kvorum.connect(cluster.addresses).table("t")
        cluster.sleep(3)
        began = cluster._world.schedule.now
        with pytest.raises(kvorum.QuorumNotMet):
            table.set("k", b"value")
        assert cluster._world.schedule.now - began < 2_000_000


@pytest.mark.long
@pytest.mark.parametrize("w", [1, 2])
def test_client_with_weak_quorums_does_not_conflict_with_itself_beside_a_slow_node(w, monkeypatch):
    monkeypatch.setattr(network, "TAIL_PERMILLE", 0)
    clients = 40
    with Cluster() as cluster:
        admin, path = cluster.client(), cluster._world.network.path
        admin.create_table("carts", resolution="set", r=1, w=w)
        for host in (2, 3, *range(FIRST_CLIENT, FIRST_CLIENT + clients + 1)):
            path(1, host).jitter = path(host, 1).jitter = 25_000
        for number in range(clients):
            with kvorum.connect(cluster.addresses) as client:
                cluster.sleep(0.3)
                carts = client.sets("carts")
                for key in [f"{number}/{cart}" for cart in range(6)]:
                    carts[key].add("book")
                    assert set(carts[key]) == {"book"}
                    carts[key].discard("book")
        cluster.sleep(2)
        assert list(admin.table("carts").keys()) == []


@pytest.mark.long
@pytest.mark.parametrize("seed", range(8))
def test_plans_with_a_frozen_node_pass(seed):
    assert run_plan(draw_frozen_node(seed, lww=seed % 2 == 0)).failures == []


@pytest.mark.long
def test_puts_that_resume_together_respect_the_limit_on_open_requests():
    assert run_seed(109109).failures == []
