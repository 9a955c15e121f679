"""A write without a context replaces the key's values, unless the caller asks for a blind write."""

import pytest

import kvorum
from kvorum.testing import Cluster


@pytest.fixture
def client():
    with Cluster() as cluster, cluster.client() as client:
        yield client


def put(table, value, *context):
    options = {"context": context[0]} if context else {}
    table.put("k", value, **options)


def put_many(table, value, *context):
    table.put_many([("k", value, *context)])


@pytest.mark.parametrize("write", [put, put_many])
def test_write_without_a_context_replaces_all_siblings(client, write):
    table = client.table("default")
    table.put("k", b"book")
    table.put("k", b"pen", context=None)
    write(table, b"lamp")
    assert table.get("k").values == (b"lamp",)


@pytest.mark.parametrize("write", [put, put_many])
@pytest.mark.parametrize(
    "context_of",
    [
        lambda found: found.context,
        lambda found: found.context_text,
        lambda found: found.context if found else None,
        lambda found: found.context if found else b"",
        lambda found: found.context_text if found else "",
    ],
)
def test_writers_that_have_read_a_missing_key_create_siblings(client, write, context_of):
    table = client.table("default")
    reads = {value: table.get("k") for value in (b"book", b"pen")}
    for value, found in reads.items():
        write(table, value, context_of(found))
    assert sorted(table.get("k").values) == [b"book", b"pen"]


def test_last_item_of_a_key_in_put_many_wins(client):
    table = client.table("default")
    table.put_many([("k", b"book"), ("k", b"pen"), ("k", b"lamp")])
    assert table.get("k").values == (b"lamp",)


@pytest.mark.parametrize("dead", ["", "e", "cde"])
@pytest.mark.parametrize("resolution", ["siblings", "lww"])
def test_put_many_pipelines_repeated_keys_without_siblings(resolution, dead):
    """With three dead nodes, a fallback node coordinates the writes of some keys."""
    keys = [f"k{number}" for number in range(30)]
    with Cluster(5) as cluster, cluster.client() as client:
        client.create_table("t", resolution=resolution)
        if dead:
            cluster.kill(dead)
        table = client.table("t")
        table.put_many(dict.fromkeys(keys, b"old"))
        began = cluster.now
        table.put_many([(f"other{number}", b"") for number in range(10 * len(keys))])
        distinct_us, began = cluster.now - began, cluster.now
        table.put_many([(key, b"%d" % number) for key in keys for number in range(10)])
        assert dead or cluster.now - began < 3 * distinct_us
        if dead:
            cluster.start(dead)
        assert {found.values for found in table.get_many(keys)} == {(b"9",)}


STALLED_WRITES = {
    "siblings": lambda client: client.table("t").put("k", b"value"),
    "lww": lambda client: client.table("t").put("k", b"value"),
    "set": lambda client: client.sets("t")["k"].add(1),
    "map": lambda client: client.maps("t")["k"].update({"field": 1}),
    "counter": lambda client: client.counters("t")["k"].add(1),
}


@pytest.mark.parametrize("only_given", [False, True])
@pytest.mark.parametrize("resolution", STALLED_WRITES)
def test_write_outlasts_a_stall_of_both_peers(resolution, only_given):
    with (
        Cluster() as cluster,
        kvorum.connect(cluster.address("a"), only_given=only_given) as client,
    ):
        client.create_table("t", resolution=resolution)
        cluster.sleep(2)
        for member in (2, 3):
            machine = cluster._world.machines[member]
            machine.pause()
            cluster._world.schedule.after(1_500_000, machine.resume)
        STALLED_WRITES[resolution](client)
        assert client.table("t").get("k")


@pytest.mark.parametrize(("fault", "at_once"), [("kill", True), ("kill", False), ("pause", False)])
def test_put_does_not_wait_for_peers_that_are_known_to_be_down(fault, at_once):
    with Cluster() as cluster, kvorum.connect(cluster.address("a"), only_given=True) as client:
        client.table("default").put("k", b"book")
        getattr(cluster, fault)("bc", at_once=at_once)
        began = cluster.now
        with pytest.raises(kvorum.QuorumNotMet):
            client.table("default").put("k", b"pen")
        assert cluster.now - began < 300_000


def test_traced_put_replaces_unless_it_is_blind(client):
    table = client.table("default")
    table.put("k", b"book")
    client.trace("default", "k", b"pen")
    client.trace("default", "k", b"lamp", context=None)
    assert sorted(table.get("k").values) == [b"lamp", b"pen"]


def test_replaced_value_does_not_return_when_the_new_one_expires():
    with Cluster(1) as cluster, cluster.client() as client:
        table = client.table("default")
        table.put("k", b"old")
        table.put("k", b"new", ttl_seconds=60)
        cluster.later(120)
        assert not table.get("k")


def clients_of_a_and_b(cluster):
    clients = [kvorum.connect(cluster.address(node), only_given=True) for node in "ab"]
    for one in clients:
        one.table("t").get("another key")
    return clients


@pytest.mark.parametrize("resolution", ["siblings", "lww"])
def test_later_put_wins_on_a_coordinator_that_lags_and_has_a_slower_clock(resolution):
    with Cluster() as cluster:
        cluster.client().create_table("t", resolution=resolution)
        cluster.clock("a", 0.2)
        first, second = (one.table("t") for one in clients_of_a_and_b(cluster))
        cluster.partition("ac", "b", at_once=True)
        first.put("k", b"earlier")
        cluster.heal(at_once=True)
        second.put("k", b"later")
        assert first.get("k", r=3).values == (b"later",)


def test_addition_keeps_a_lifetime_that_its_coordinator_has_not_received():
    with Cluster() as cluster:
        cluster.client().create_table("t", resolution="set")
        first, second = (one.sets("t")["k"] for one in clients_of_a_and_b(cluster))
        cluster.partition("ac", "b", at_once=True)
        first.change(["book"], ttl_seconds=60)
        cluster.heal(at_once=True)
        second.add("pen")
        assert first.read() == {"book", "pen"}
        cluster.later(120)
        assert first.read() == set()


@pytest.mark.parametrize("sloppy", [True, False])
@pytest.mark.parametrize(("r", "w", "others"), [(2, 1, "ab"), (3, 1, "ab"), (3, 2, "a")])
def test_put_and_additions_need_only_w_nodes_and_keep_what_they_cannot_read(r, w, others, sloppy):
    with Cluster() as cluster:
        for kind in ("siblings", "set", "map"):
            cluster.client().create_table(kind, resolution=kind, r=r, w=w, sloppy=sloppy)
        here, there = (kvorum.connect(cluster.address(node), only_given=True) for node in "ca")
        here.table("siblings").put("k", b"replaced", w=3)
        cluster.partition(others)
        there.table("siblings").put("k", b"unseen", context=None, w=1)
        assert here.table("siblings").put("k", b"new").partial_read
        here.sets("set")["k"].add("pen")
        here.maps("map")["k"]["pen"] = 1
        cluster.heal()
        assert sorted(there.table("siblings").get("k", r=3).values) == [b"new", b"unseen"]
        assert there.sets("set")["k"].read() == {"pen"}
        assert there.maps("map")["k"].read() == {"pen": 1}
