"""A call that reaches a node during its clock check waits, within its timeout."""

import pytest

import kvorum
from kvorum.testing import Cluster

SECOND = 1_000_000
CALLS = {
    "get": lambda client: client.table("default").get("old", r=1).value == b"value",
    "put": lambda client: client.table("default").put("new", b"", ttl_seconds=9, w=1),
    "listing": lambda client: [*client.table("default").keys(r=1)] == [b"old"],
}


@pytest.fixture
def cluster():
    """Three nodes, of which only one is running, and has just started."""
    with Cluster() as cluster:
        cluster.client().table("default").put("old", b"value", ttl_seconds=3600, w=3)
        cluster.kill("abc")
        cluster.start("a", at_once=True)
        cluster.sleep(0.5)
        yield cluster


@pytest.mark.filterwarnings("ignore::kvorum.IncompleteReadWarning")
@pytest.mark.parametrize("call", CALLS)
def test_call_waits_for_the_clock_check_of_a_lone_node(cluster, call):
    client, began = cluster.client("a"), cluster.now
    assert CALLS[call](client)
    assert SECOND < cluster.now - began < 5 * SECOND


def test_put_is_refused_within_a_timeout_that_is_too_short(cluster):
    client, began = cluster.client("a", timeout_seconds=1.5), cluster.now
    with pytest.raises(kvorum.Overloaded, match="clock"):
        CALLS["put"](client)
    assert SECOND <= cluster.now - began <= 1.5 * SECOND
