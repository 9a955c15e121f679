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


def test_sloppy_get_does_not_wait_for_the_silent_node_that_took_a_hinted_write(cluster, client):
    table, links = client.table("default"), Links(cluster)
    key = key_owned_by(cluster, client, "bcd")
    links.keep_only("ac", "ae")
    cluster.sleep(2)
    assert table.put(key, b"new", retry=True).coordinator == cluster._machine("c").member
    links.keep_only("ae")
    began = cluster.now
    table.get(key, sloppy=True)
    assert cluster.now - began < PROMPT_US
