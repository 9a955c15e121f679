"""A delete with a context removes what its read has seen, and nothing else."""

import asyncio

import pytest

import kvorum
from kvorum.protocol.replicas.version_writer import TOUCHES_UNSEEN_MAX
from kvorum.simulator.plans.plan import FIRST_CLIENT
from kvorum.testing import Cluster


@pytest.fixture
def cluster():
    with Cluster() as cluster:
        yield cluster


def open_table(cluster, resolution="lww", node="a", **settings):
    client = cluster.client(node)
    client.create_table("t", resolution=resolution, **settings)
    return client.table("t")


@pytest.mark.parametrize("resolution", ["lww", "siblings"])
@pytest.mark.parametrize("before", ["a value", "nothing", "a tombstone"])
def test_value_that_was_written_after_the_read_survives(cluster, resolution, before):
    job, web = open_table(cluster, resolution), open_table(cluster, resolution, "b")
    if before != "nothing":
        web.set("ann", b"idle")
    if before == "a tombstone":
        web.delete("ann")
    context = job.get("ann").context
    web.set("ann", b"active")
    stored = job.delete("ann", context)
    assert job.get("ann", after=stored.context).values == (b"active",)
    cluster.sleep(30)
    assert web.get("ann").values == (b"active",)


def test_later_value_survives_although_its_node_has_a_slow_clock(cluster):
    cluster.clock("a", 0.1)
    job, web = open_table(cluster), open_table(cluster, node="b")
    context = job.set("ann", b"idle").context
    web.set("ann", b"active")
    job.delete("ann", context)
    assert web.get("ann").value == b"active"


def test_delete_reads_nothing_and_spares_a_value_on_the_other_side(cluster):
    job, web = open_table(cluster), open_table(cluster, node="b")
    contexts = {key: web.set(key, b"idle").context for key in ("ann", "ben")}
    cluster.partition("a", "bc")
    web.set("ann", b"active")
    for key, context in contexts.items():
        job.delete(key, context, w=1)
    cluster.heal()
    assert [found.value for found in web.get_many(contexts)] == [b"active", None]


@pytest.mark.parametrize("touches", [0, 1, TOUCHES_UNSEEN_MAX])
def test_value_is_deleted_despite_later_touches(cluster, touches):
    job, web = open_table(cluster), open_table(cluster, node="b")
    keys = [f"k{number}" for number in range(4)]
    for key in keys:
        context = job.set(key, b"idle").context
        for _ in range(touches):
            web.touch(key, 600)
        job.delete(key, context)
    assert not any(web.get_many(keys))


def test_update_notices_a_delete_whose_tombstone_is_already_reaped(cluster):
    job, web = open_table(cluster), open_table(cluster, node="b")
    context = web.set("ann", b"old").context
    cluster.sleep(30)
    seen = []

    def append(values):
        if not seen:
            job.delete("ann", context)
            cluster.sleep(8)
            assert not job.get("ann").known
        seen.append(values)
        return b"".join(values) + b"+"

    assert web.update("ann", append).value == b"+"
    assert seen == [(b"old",), ()]


@pytest.mark.parametrize("options", [{}, {"context": None}])
@pytest.mark.parametrize("is_read_early", [True, False])
def test_duplicate_of_a_moved_put_is_deleted_too(cluster, is_read_early, options):
    """The first attempt reaches only node c, and its client moves on to node b."""

    async def write_and_delete():
        async with kvorum.aconnect(cluster.addresses) as client, kvorum.aconnect() as other:
            await client.create_table("t", resolution="lww")
            table, job, world = client.table("t"), other.table("t"), cluster._world
            results = await table.set_many(dict.fromkeys("klmnopqrstu", b"old"))
            key = "klmnopqrstu"[[stored.coordinator for stored in results].index(1)]
            await job.get(key)
            cut = [(1, 2), (2, 1), (1, FIRST_CLIENT), (3, FIRST_CLIENT), (FIRST_CLIENT, 3)]
            world.network.cut(cut)
            write = asyncio.create_task(table.put(key, b"new", **options))
            while (early := await job.get(key, r=1)).value != b"new":
                pass
            assert not write.done()
            assert (await write).coordinator == 2
            late = await job.get(key, after=write.result().context)
            assert late.siblings[0].dot != early.siblings[0].dot
            await job.delete(key, (early if is_read_early else late).context)
            world.network.heal(cut)
            return key

    key = asyncio.run(write_and_delete())
    cluster.sleep(5)
    assert not cluster.client().table("t").get(key, r=3)


@pytest.mark.parametrize("lead_seconds", [0, 0.2])
def test_first_attempt_on_a_cut_off_node_does_not_return(cluster, lead_seconds):
    cluster.clock("a", lead_seconds)
    with kvorum.connect(cluster.addresses) as client:
        client.create_table("t", resolution="lww")
        table, network = client.table("t"), cluster._world.network
        key = next(key for key in "klmnopqrstu" if table.set(key, b"old").coordinator == 1)
        cluster.sleep(1)
        cut = [(1, 2), (2, 1), (1, 3), (3, 1)]
        network.cut(cut)
        assert table.put(key, b"new", context=None).coordinator != 1
        table.delete(key, table.get(key).context)
        network.heal(cut)
        cluster.sleep(5)
        assert not table.get(key, r=3)


def test_del_removes_a_value_that_its_read_has_missed(cluster):
    table, web = open_table(cluster, r=1, w=1), open_table(cluster, node="b", r=1, w=1)
    table.set("ann", b"old", w=3)
    cluster.partition("a", "bc")
    web.set("ann", b"new")
    del table["ann"]
    cluster.heal()
    assert "ann" not in web


def test_counter_refuses_a_context_but_can_be_deleted(cluster):
    table = open_table(cluster, "counter")
    counter = cluster.client("b").counters("t")["visits"]
    counter.add(3)
    context = table.get("visits").context
    counter.add(5)
    with pytest.raises(kvorum.BadRequest, match="counter"):
        table.delete("visits", context)
    assert counter.read() == 8
    del table["visits"]
    assert counter.read() == 0
