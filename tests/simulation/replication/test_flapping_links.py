"""A request does not wait on a failed link while another node can serve it.

These are single moments of the flapping links in ``tests/drill/test_healing.py``.
"""

from itertools import combinations, count

import pytest

from kvorum.client.ops.requests import make_get
from kvorum.simulator.plans.plan import FIRST_CLIENT
from kvorum.testing import Cluster

NODES = "abcde"
PROMPT_US = 500_000


class Links:
    """The links between five hosts. Each has a node, and host a also has the client."""

    def __init__(self, cluster):
        self._network = cluster._world.network
        self._hosts = {name: [cluster._machine(name).member] for name in NODES}
        self._hosts["a"].append(FIRST_CLIENT)
        self._cut = set()

    def keep_only(self, *links):
        """Block all links except the given ones, such as ``"ac"``."""
        cut = {
            path
            for one, other in combinations(NODES, 2)
            if one + other not in links
            for first in self._hosts[one]
            for second in self._hosts[other]
            for path in ((first, second), (second, first))
        }
        self._network.heal(sorted(self._cut - cut))
        self._network.cut(sorted(cut - self._cut))
        self._cut = cut


@pytest.fixture
def cluster():
    with Cluster(nodes=len(NODES)) as cluster:
        yield cluster


@pytest.fixture
def client(cluster):
    """A client that is connected to all nodes."""
    with cluster.client("a", timeout_seconds=3) as client:
        client.table("default").get_many([f"key {number}" for number in range(30)])
        yield client


def key_owned_by(cluster, client, owners):
    routes = client.runtime.session().routes
    members = tuple(sorted(cluster._machine(name).member for name in owners))
    keys = (f"key {number}" for number in count())
    return next(
        key
        for key in keys
        if routes.owner_set(make_get("default", key, b"", None, None)) == members
    )


def test_put_accepts_an_offer_while_another_node_forwards_it_to_an_unreachable_owner(
    cluster, client
):
    table, links = client.table("default"), Links(cluster)
    key = key_owned_by(cluster, client, "ade")
    links.keep_only("ac", "ce")
    cluster.sleep(2)
    for _ in range(10):  # The client notices which nodes are silent, and c connects to e.
        table.put(key, b"old", retry=True)
        cluster.sleep(0.2)
    cluster.sleep(1.5)  # The client forgets which node lacked a quorum.
    links.keep_only("ac")
    began = cluster.now
    assert table.put(key, b"new", retry=True).partial_read
    assert cluster.now - began < PROMPT_US


def test_put_leaves_a_silent_node_for_a_reconnected_one_on_which_it_had_timed_out(cluster, client):
    table, links = client.table("default"), Links(cluster)
    key = key_owned_by(cluster, client, "bcd")
    links.keep_only()
    outage_us = 1_200_000  # The put tries every node, and a refuses it.
    cluster._world.schedule.after(outage_us, links.keep_only, "ac", "bc")
    began = cluster.now
    table.put(key, b"new", retry=True)
    assert cluster.now - began < outage_us + PROMPT_US


def stall_the_node_with_a_hinted_write(cluster, client, stall_us):
    """Return a key whose last write the owners lack, although the client reaches all nodes."""
    table, network = client.table("default"), cluster._world.network
    key = key_owned_by(cluster, client, "bcd")
    table.set(key, b"old")
    Links(cluster).keep_only("ae", "bc", "bd", "cd")
    cluster.sleep(2)
    coordinator = table.set(key, b"new").coordinator
    owners = [cluster._machine(name).member for name in "bcd"]
    network.heal([path for one in owners for path in ((FIRST_CLIENT, one), (one, FIRST_CLIENT))])
    for _ in range(10):  # The client notices that the owners respond again.
        cluster.sleep(0.1)
        table.get_many([f"other {number}" for number in range(10)], sloppy=True)
    (name,) = [name for name in "ae" if cluster._machine(name).member == coordinator]
    cluster.pause(name, at_once=True)
    cluster._world.schedule.after(stall_us, cluster._machine(name).resume)
    return key


def test_sloppy_get_reads_its_own_hinted_write_from_a_slow_node(cluster, client):
    key = stall_the_node_with_a_hinted_write(cluster, client, 50_000)
    assert b"new" in client.table("default").get(key, sloppy=True).values


def test_sloppy_get_that_misses_its_own_hinted_write_has_a_flag(cluster, client):
    key = stall_the_node_with_a_hinted_write(cluster, client, 300_000)
    found = client.table("default").get(key, sloppy=True)
    assert b"new" in found.values or found.may_miss_acknowledged


def test_sloppy_update_with_a_read_quorum_merges_its_own_hinted_write(cluster, client):
    key = stall_the_node_with_a_hinted_write(cluster, client, 300_000)
    merged = []

    def merge(values):
        merged.extend(values)
        return b"merged"

    client.table("default").update(key, merge, r=2, sloppy=True)
    assert b"new" in merged
