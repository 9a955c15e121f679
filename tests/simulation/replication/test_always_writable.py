"""A write to a sloppy table needs no more nodes than its ``w``, unless it uses what it reads."""

from contextlib import contextmanager

import pytest

import kvorum
from kvorum.base.durations import PEER_WAIT
from kvorum.model.quorum import Durability
from kvorum.protocol.requests.quorum_read import QuorumRead
from kvorum.simulator.plans.plan import SECOND, Plan, PlannedFault, PlannedWork, TablePlan
from kvorum.simulator.run import run_plan
from kvorum.simulator.simulation import checker_of
from kvorum.testing import Cluster

# The writes that read the key first, and return a result.
OVERWRITES = (
    lambda client: client.table("siblings").set("k", b"2"),
    lambda client: client.table("lww").set_many({"k": b"2"})[0],
)
WRITES = (
    *OVERWRITES,
    lambda client: client.table("lww").delete("k"),
    lambda client: client.maps("map")["k"].change({"pen": 2}, ["book"]),
    lambda client: client.sets("set")["k"].change(["pen"], ["book"]),
    lambda client: client.table("counter").delete("k"),
)


@contextmanager
def filled(**settings):
    with Cluster() as cluster, cluster.client("c") as client:
        for kind in ("siblings", "lww", "map", "set", "counter"):
            client.create_table(kind, resolution=kind, **settings)
        client.table("siblings").set("k", b"1")
        client.table("lww").set("k", b"1")
        client.maps("map")["k"]["book"] = 1
        client.sets("set")["k"].add("book")
        client.counters("counter")["k"].add(5)
        cluster.sleep(1)
        yield cluster, client


@pytest.mark.parametrize("fault", ["kill", "pause"])
@pytest.mark.parametrize(
    ("r", "w", "down"), [(2, 1, "a"), (2, 1, "ab"), (3, 1, "a"), (3, 1, "ab"), (3, 2, "a")]
)
def test_write_needs_only_w_nodes_and_reports_a_partial_read(r, w, down, fault):
    with filled(r=r, w=w) as (cluster, client):
        getattr(cluster, fault)(down)
        results = [write(client) for write in WRITES]
        assert {(one.w, one.partial_read) for one in results} == {(w, 3 - len(down) < r)}
        cluster.start(down)
        cluster.sleep(10)
        assert client.table("siblings").get("k", r=3).values == (b"2",)
        assert not client.table("lww").get("k", r=3)
        assert client.maps("map")["k"].read() == {"pen": 2}
        assert client.sets("set")["k"].read() == {"pen"}
        assert client.counters("counter")["k"].read() == 0


@pytest.mark.parametrize("settings", [{}, {"sloppy": False}, {"r": 3, "w": 2}], ids=str)
def test_write_is_refused_if_it_lacks_w_nodes(settings):
    with filled(**settings) as (cluster, client):
        cluster.kill("ab")
        for write in WRITES:
            with pytest.raises(kvorum.QuorumNotMet):
                write(client)


def test_only_overwrites_accept_a_partial_read_in_a_strict_table():
    with filled(w=1, sloppy=False) as (cluster, client):
        cluster.kill("ab")
        for write in WRITES:
            if write in OVERWRITES:
                assert write(client).partial_read
            else:
                with pytest.raises(kvorum.QuorumNotMet):
                    write(client)


def test_options_of_a_call_decide_how_many_nodes_it_needs():
    with filled() as (cluster, client):
        cluster.kill("ab")
        table = client.table("siblings")
        assert table.set("k", b"2", w=1).partial_read
        assert not table.put("other", b"2", context=None, w=1).partial_read
        assert table.update("k", b"".join, w=1, r=1).value == b"2"
        with pytest.raises(kvorum.QuorumNotMet):
            table.delete("k", w=1, sloppy=False)


@pytest.mark.parametrize(("r", "down"), [(2, "ab"), (3, "a")])
def test_write_that_could_destroy_an_unseen_value_needs_r_owners(r, down):
    with filled(r=r, w=1) as (cluster, client):
        cluster.kill(down)
        with pytest.raises(kvorum.QuorumNotMet):
            client.table("lww").update("k", lambda values: pytest.fail("merge was called"))
        for kind in ("siblings", "lww", "map", "set"):
            with pytest.raises(kvorum.QuorumNotMet):
                client.table(kind).touch("k", 600)


def test_update_on_a_lone_node_keeps_an_unseen_value_as_a_sibling():
    with filled(w=1) as (cluster, client), cluster.client("a") as other:
        cluster.partition("ab", "c")
        other.table("siblings").set("k", b"unseen")
        assert client.table("siblings").update("k", lambda values: values[0] + b"2").partial_read
        cluster.heal()
        assert sorted(client.table("siblings").get("k").values) == [b"12", b"unseen"]


@pytest.mark.parametrize("kind", ["map", "set"])
@pytest.mark.parametrize("is_data_dropped", [False, True])
def test_partial_read_never_discards_elements_that_seem_to_have_expired(kind, is_data_dropped):
    def cart(client):
        return (client.maps if kind == "map" else client.sets)("carts")["k"]

    def add(client, item):
        return cart(client).change({item: 1}, ttl_seconds=86_400, extend_only=True)

    with Cluster() as cluster, cluster.client("a") as phone, cluster.client("c") as laptop:
        phone.create_table("carts", resolution=kind, w=1)
        cart(phone).change({"book": 1}, ttl_seconds=60)
        cluster.partition("ab", "c")
        add(phone, "pen")
        cluster.later(3600 if is_data_dropped else 61)
        cluster.sleep(30 if is_data_dropped else 0)
        with pytest.raises(kvorum.QuorumNotMet):
            add(laptop, "lamp")
        cluster.heal()
        assert set(cart(phone).read()) == {"book", "pen"}


def test_expired_map_accepts_changes_on_a_lone_node_once_it_is_cleared():
    with filled(w=1) as (cluster, client):
        cart = client.maps("map")["k"]
        cart.change(ttl_seconds=5)
        cluster.kill("ab")
        cluster.later(10)
        cart.clear()
        assert cart.change({"pen": 1}).partial_read
        cluster.start("ab")
        assert cart.read() == {"pen": 1}


@pytest.mark.pure
def test_client_that_could_not_notice_a_partial_read_is_refused(monkeypatch):
    monkeypatch.setattr("kvorum.client.ops.requests.REPORT_READ", 0)
    with filled(w=1) as (cluster, client):
        cluster.kill("ab")
        with pytest.raises(kvorum.QuorumNotMet):
            client.table("lww").set("k", b"2")


def test_unseen_value_survives_and_is_not_reported_as_missing():
    with filled(w=1) as (cluster, client), cluster.client("a") as other:
        cluster.partition("ab", "c")
        other.table("siblings").set("new", b"unseen")
        other.maps("map")["new"]["pen"] = 1
        with pytest.raises(kvorum.QuorumNotMet):
            client.table("map").touch("new", 600)
        assert client.table("siblings").set("new", b"later").partial_read
        cluster.heal()
        assert set(client.table("siblings").get("new", r=3).values) == {b"unseen", b"later"}


@pytest.mark.parametrize("fault", ["kill", "pause"])
def test_writes_do_not_wait_for_owners_that_have_long_been_down(fault):
    with filled(w=1) as (cluster, client):
        getattr(cluster, fault)("ab")
        for _ in range(2):
            client.table("lww").set("k", b"2")
            cluster.sleep(1)
        began = cluster.now
        client.table("lww").set("k", b"3")
        assert cluster.now - began < PEER_WAIT.us


def plan_with_outages(seed):
    """Replace values with ``w=1`` while the nodes take turns at being the only one that is up."""
    kinds = ("replace", "replace", "get", "remove")
    work = [
        PlannedWork(step * SECOND // 4, 1, kinds[step % 4], "default", step % 7, seed + step)
        for step in range(56)
    ]
    faults = [
        PlannedFault(at * SECOND, "kill", node, duration=seconds * SECOND)
        for at, node, seconds in ((1, 1, 4), (1, 2, 8), (4, 3, 5))
    ]
    return Plan(
        seed=seed,
        members=3,
        n=3,
        partitions=4,
        clients=1,
        keys=7,
        duration=14 * SECOND,
        tables=(TablePlan("default", 3, 1, Durability.ONE),),
        work=tuple(work),
        faults=tuple(faults),
        prompt=True,
    )


@pytest.mark.parametrize("seed", range(3))
def test_replacing_writes_with_w_1_pass_all_checkers(seed):
    assert not run_plan(plan_with_outages(seed)).failures


@pytest.mark.pure
def test_write_that_insists_on_a_read_quorum_is_caught(monkeypatch):
    monkeypatch.setattr(QuorumRead, "_on_shortage", lambda read, missing: read.refuse("too few"))
    assert checker_of(run_plan(plan_with_outages(0)).failures[0]) == "refused"
