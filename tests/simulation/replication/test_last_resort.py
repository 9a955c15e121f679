"""A write has a partial read only if its client reaches no node that has a read quorum."""

from contextlib import contextmanager

import pytest

import kvorum
from kvorum.client.ops.requests import make_get
from kvorum.protocol.requests.put import PutCoordinator
from kvorum.testing import Cluster
from kvorum.wire.client_frames import (
    BEFORE_WRITE,
    FLAGS_OFFSET,
    FORWARDED,
    FULL_READ,
    RETRY_FLAGS_OFFSET,
)

KEYS = [f"key {number}" for number in range(12)]


def node_of(cluster, name):
    return cluster._machine(name).process.node


def total(cluster, counter):
    return sum(getattr(one.node.env.counters, counter) for one in cluster._world.running)


def cut_off_from_peers(cluster, name):
    """Separate a node from the other nodes, but not from the clients."""
    member = cluster._machine(name).member
    peers = [other for other in cluster._world.machines if other != member]
    cluster._world.network.cut([pair for one in peers for pair in ((member, one), (one, member))])


@contextmanager
def with_table(resolution, nodes=3, **settings):
    with Cluster(nodes=nodes) as cluster, cluster.client("c") as client:
        client.create_table("t", resolution=resolution, w=1, **settings)
        yield cluster, client


@pytest.mark.parametrize("seconds", [0, 10])
@pytest.mark.parametrize("nodes", [3, 6])
def test_cut_off_node_takes_no_change_that_the_others_can_serve(nodes, seconds):
    with with_table("map", nodes) as (cluster, client):
        carts = client.maps("t")
        for key in KEYS:
            carts[key]["book"] = 1
        cluster.sleep(1)
        cut_off_from_peers(cluster, "c")
        cluster.sleep(seconds)
        for key in KEYS:
            assert not carts[key].change({"pen": 1}, ["book"]).partial_read
            cluster.sleep(1.5)  # The client forgets which node lacked a quorum.
            assert carts[key].read() == {"pen": 1}
        assert total(cluster, "partial_writes") == 0


def test_new_client_connects_to_other_nodes_before_it_accepts_a_partial_read():
    with with_table("lww") as (cluster, _):
        cut_off_from_peers(cluster, "c")
        cluster.sleep(10)
        for key in KEYS:
            with cluster.client("c") as client:
                assert not client.table("t").set(key, b"1").partial_read
            with cluster.client("c") as client:
                get = make_get("t", key, b"", None, None).before_write(0)
                assert not client.runtime.run(get).may_miss_acknowledged


def test_partial_read_goes_to_the_node_that_reaches_the_most_replicas():
    with with_table("lww", r=3) as (cluster, client):
        cut_off_from_peers(cluster, "c")
        cluster.sleep(10)
        assert all(client.table("t").set(key, b"1").partial_read for key in KEYS)
        assert node_of(cluster, "c").env.counters.partial_writes == 0
        assert total(cluster, "partial_writes") == len(KEYS)


def test_lone_node_refuses_only_one_write_a_second_and_counts_the_partial_ones():
    with with_table("lww") as (cluster, client):
        cluster.kill("ab")
        for key in KEYS:
            client.table("t").set(key, b"1")
        assert (total(cluster, "puts_refused"), total(cluster, "partial_writes")) == (1, len(KEYS))


@pytest.mark.parametrize("timeout_seconds", [0.8, 10])
@pytest.mark.parametrize("fault", ["pause", "partition"])
def test_silent_nodes_do_not_use_up_the_timeout(fault, timeout_seconds):
    with with_table("map") as (cluster, _):
        getattr(cluster, fault)("ab")
        with cluster.client("c", timeout_seconds=timeout_seconds) as client:
            assert client.maps("t")["k"].change({"pen": 1}).partial_read


@pytest.mark.parametrize(("resolution", "is_served"), [("siblings", True), ("lww", False)])
def test_update_of_a_0_7_0_client_gets_no_partial_read_that_would_lose_a_value(
    resolution, is_served
):
    with with_table(resolution) as (cluster, client):
        cluster.kill("ab")
        get = make_get("t", "k", b"", None, None)
        get.flags = BEFORE_WRITE
        (result,) = client.runtime.run_many([get], True)
        assert isinstance(result, kvorum.Found if is_served else kvorum.QuorumNotMet)


@pytest.mark.pure
@pytest.mark.parametrize("is_older", [False, True])
@pytest.mark.parametrize("sender", ["client", "node"])
def test_older_node_never_gets_the_flag_that_it_would_take_for_a_retry(
    monkeypatch, sender, is_older
):
    has_flag, begin = set(), PutCoordinator.begin

    def note(put, payload):
        if bool(payload[FLAGS_OFFSET] & FORWARDED) == (sender == "node"):
            has_flag.add(payload[RETRY_FLAGS_OFFSET] & FULL_READ != 0)
        begin(put, payload)

    monkeypatch.setattr(PutCoordinator, "begin", note)
    with (
        with_table("lww", nodes=6) as (cluster, _),
        kvorum.connect(cluster.address("a"), only_given=True) as client,
    ):
        client.table("t").get_many(KEYS)  # This opens the connections for forwarding.
        welcomes = node_of(cluster, "a").peer_features._welcomes.values()
        if sender == "client":
            welcomes = [client.runtime.session().routes.given[0].welcome]
        for welcome in welcomes:
            welcome.offers_partial_reads = not is_older
        client.table("t").set_many(dict.fromkeys(KEYS, b"1"))
    assert has_flag == {not is_older}


def test_get_lets_a_node_without_offers_make_its_partial_read_at_once():
    with with_table("siblings") as (cluster, client):
        cluster.kill("ab")
        client.runtime.session().routes.given[0].welcome.offers_partial_reads = False
        get = make_get("t", "k", b"", None, None).before_write(0)
        assert client.runtime.run(get).may_miss_acknowledged
        assert (total(cluster, "gets_refused"), total(cluster, "partial_writes")) == (0, 1)
