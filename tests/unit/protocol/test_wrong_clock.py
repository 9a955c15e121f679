"""One node's wrong clock changes no result, because the node uses the time of its peers."""

import pytest

from kvorum.base.thresholds import lowered
from kvorum.errors import Overloaded
from kvorum.testing import Cluster

KEYS = [b"k%02d" % number for number in range(12)]
MONTH = 30 * 86_400
ERRORS = pytest.mark.parametrize("error_seconds", [7, -7, MONTH, -MONTH])


@pytest.fixture
def cluster():
    with lowered({"raft_log_bytes": 1}), Cluster() as cluster:
        yield cluster


def table_of(cluster, resolution):
    client = cluster.client()
    client.create_table("things", resolution=resolution, ttl_seconds=15)
    return client.sets("things") if resolution == "set" else client.table("things")


def present(table):
    return [key for key in KEYS if table.get(key)]


@ERRORS
@pytest.mark.parametrize("resolution", ["atomic", "siblings", "lww"])
def test_values_expire_neither_early_nor_late(cluster, resolution, error_seconds):
    table = table_of(cluster, resolution)
    table.set_many(dict.fromkeys(KEYS[::2], b"before"))
    cluster.clock("b", error_seconds, at_once=True)
    table.set_many(dict.fromkeys(KEYS[1::2], b"after"))
    cluster.sleep(10)
    assert present(table) == KEYS
    cluster.sleep(8)
    assert present(table) == []


@pytest.mark.parametrize("dead", ["", "c"], ids=["two peers", "one peer"])
@pytest.mark.parametrize("resolution", ["atomic", "siblings", "set"])
def test_fast_clock_destroys_nothing(cluster, resolution, dead):
    table = table_of(cluster, resolution)
    for key in KEYS:
        table[key].add("first") if resolution == "set" else table.put(key, b"first")
    if dead:
        cluster.kill(dead)
    cluster.clock("b", MONTH)
    for key in KEYS:
        if resolution == "set":
            table[key].add("second")
            assert len(table[key].read()) == 2
        else:
            assert table.touch(key, ttl_seconds=15)
            assert table.get(key).value == b"first"


@ERRORS
def test_stored_changes_keep_all_replicas(cluster, error_seconds):
    cluster.clock("b", error_seconds)
    table = table_of(cluster, "atomic")
    table.set_many(dict.fromkeys(KEYS, bytes(10_000)))
    cluster.sleep(4)
    for status in cluster.client().statuses().values():
        assert status.change_bytes > len(KEYS) * 10_000


@ERRORS
@pytest.mark.parametrize("resolution", ["atomic", "siblings"])
def test_node_that_starts_with_a_wrong_clock_adopts_the_time_of_one_peer(
    cluster, resolution, error_seconds
):
    table = table_of(cluster, resolution)
    cluster.kill("bc")
    cluster.clock("b", error_seconds)
    cluster.start("b")
    table.set_many(dict.fromkeys(KEYS, b"value"))
    cluster.sleep(13)
    assert present(table) == KEYS
    cluster.sleep(3)
    assert present(table) == []


def test_lone_node_refuses_only_what_depends_on_the_time_and_only_at_first(cluster):
    table_of(cluster, "siblings").put("key", b"value", ttl_seconds=600, w=3)
    cluster.kill("abc")
    cluster.start("a", at_once=True)
    cluster.client(timeout_seconds=1.5).table("default").put("lasting", b"value", w=1)
    table = cluster.client(timeout_seconds=0.7).table("things")  # A refused call waits that long.
    with pytest.raises(Overloaded):
        table.put("other", b"value", w=1)
    with pytest.raises(Overloaded):
        table.get("key", r=1)
    table = cluster.client().table("things")
    table.put("other", b"value", w=1)
    assert table.get("key", r=1)


def test_correction_outlasts_the_peers_and_further_jumps(cluster):
    table = table_of(cluster, "siblings")
    cluster.clock("a", MONTH)
    table.put("key", b"value", ttl_seconds=60, w=3)
    cluster.kill("bc")
    for error_seconds in (MONTH, 100, -MONTH, 0):
        cluster.clock("a", error_seconds)
        assert table.get("key", r=1)
    cluster.later(60)
    assert not table.get("key", r=1)


def test_changes_are_not_backdated_after_the_machine_was_suspended(cluster):
    table = table_of(cluster, "atomic")
    for node in "abc":
        cluster.clock(node, MONTH, at_once=True)
    table.set("key", bytes(10_000))
    cluster.sleep(4)
    with table.changes("new", timeout_seconds=1) as feed:
        assert next(feed).value == bytes(10_000)
