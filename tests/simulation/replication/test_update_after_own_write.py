"""A last-write-wins ``update`` sees its client's writes to fallback nodes, or fails."""

import pytest

import kvorum
from kvorum.testing import Cluster

pytestmark = pytest.mark.long

KEYS = [f"k{number}" for number in range(12)]
NODE_LINKS = [way for one in (1, 2) for far in (3, 4, 5) for way in ((one, far), (far, one))]


@pytest.fixture
def cluster():
    with Cluster(5) as cluster:
        yield cluster


def write_on_the_small_side(cluster, resolution="lww", seconds=0):
    """Set the balances to 100, and reconnect only the client. Also return the hinted keys."""
    client = cluster.client("a")
    client.create_table("points", resolution=resolution)
    points = client.table("points", values=kvorum.JSON)
    points.set_many(dict.fromkeys(KEYS, 0))
    cluster.partition("ab", "cde")
    hinted = [key for key in KEYS if points.set(key, 100).primaries_acked < 2]
    assert hinted
    cluster.sleep(seconds)
    cluster.heal(at_once=True)
    cluster._world.network.cut(NODE_LINKS)
    cluster.sleep(5)
    return points, hinted


def reconnect_nodes(cluster):
    cluster._world.network.heal(NODE_LINKS)
    cluster.sleep(10)


def add_one(values):
    return max(values, default=0) + 1


@pytest.mark.parametrize(
    ("seconds", "is_holder_down", "options"),
    [(0, False, {}), (70, False, {}), (0, True, {}), (0, True, {"r": 2})],
)
def test_update_fails_until_the_write_has_reached_the_owners(
    cluster, seconds, is_holder_down, options
):
    points, hinted = write_on_the_small_side(cluster, seconds=seconds)
    if is_holder_down:
        cluster.kill("ab", at_once=True)
    for key in hinted:
        with pytest.raises(kvorum.QuorumNotMet):
            points.update(key, add_one, **options)
    if is_holder_down:
        cluster.start("ab", at_once=True)
    reconnect_nodes(cluster)
    assert {points.update(key, add_one, **options).value for key in KEYS} == {101}


def test_update_needs_no_fallback_node_once_the_owners_have_the_write(cluster):
    points, hinted = write_on_the_small_side(cluster)
    reconnect_nodes(cluster)
    cluster.kill("ab")
    assert {points.update(key, add_one).value for key in hinted} == {101}


def test_update_succeeds_after_another_client_has_deleted_the_key(cluster):
    points, hinted = write_on_the_small_side(cluster)
    reconnect_nodes(cluster)
    cluster.client("c").table("points").delete_many(hinted)
    cluster.sleep(70)
    assert not any(found.known for found in cluster.client("c").table("points").get_many(hinted))
    assert {points.update(key, add_one).value for key in hinted} == {1}


def test_update_after_an_own_delete_needs_no_fallback_node(cluster):
    client = cluster.client("a")
    client.create_table("points", resolution="lww")
    points = client.table("points", values=kvorum.JSON)
    cluster.partition("ab", "cde")
    hinted = [key for key in KEYS if points.delete(key).primaries_acked == 0]
    cluster.heal()
    cluster.sleep(70)
    cluster.kill("ab")
    assert {points.update(key, add_one).value for key in hinted} == {1}


def test_update_continues_when_the_nodes_that_took_the_write_are_removed(cluster):
    points, hinted = write_on_the_small_side(cluster)
    reconnect_nodes(cluster)
    admin = cluster.client("c")
    admin.table("points").delete_many(hinted)
    cluster.sleep(70)
    for node in "ab":
        admin.change_member(node, "leave")
        cluster.sleep(30)
    assert {member.name for member in admin.topology.members} == set("cde")
    assert {points.update(key, add_one).value for key in hinted} == {1}


def test_set_stays_available_and_lets_updates_continue(cluster):
    points, hinted = write_on_the_small_side(cluster)
    assert points.touch("missing", 60) is None
    cluster.kill("ab", at_once=True)
    points.set_many(dict.fromkeys(hinted, 200))
    assert {points.update(key, add_one).value for key in hinted} == {201}


def test_update_of_siblings_stays_available(cluster):
    points, hinted = write_on_the_small_side(cluster, "siblings")
    for key in hinted:
        points.update(key, add_one)
    reconnect_nodes(cluster)
    assert all(max(points.get(key).values) >= 100 for key in hinted)
