"""``follow()`` raises ``ChangesLost`` if receipts may be lost, but not after a harmless fault."""

from collections.abc import Iterator

import pytest

from kvorum import TEXT, ChangesLost, Client
from kvorum.client.follow.requests import LEASE_KEY
from kvorum.client.follow.worker import Worker
from kvorum.client.ops.requests import make_delete
from kvorum.testing import Cluster
from kvorum.triggers import run_trigger
from tests.support.mentions import assert_mentions

KEYS = [f"k{number}" for number in range(8)]


def delivered(client: Client, anew: bool = False) -> list[str]:
    table = client.table("default", values=TEXT)
    with table.follow("copy", anew=anew, timeout_seconds=5) as changes:
        return sorted(change.key for change in changes)


def with_a_consumer(cluster: Cluster) -> Client:
    client = cluster.client()
    client.table("default", values=TEXT).set_many(dict.fromkeys(KEYS, "1"))
    assert delivered(client) == KEYS
    cluster.sleep(3)
    return client


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    with Cluster(5) as running:
        yield running


def replace_disks(cluster: Cluster, nodes: str) -> None:
    cluster.kill(nodes)
    for machine in cluster._machines(nodes):
        machine.wipe()
    cluster.start(nodes)
    cluster.sleep(10)


def test_two_lost_disks_stop_the_consumer_until_it_starts_anew(cluster: Cluster) -> None:
    client = with_a_consumer(cluster)
    replace_disks(cluster, "bc")
    for _ in range(2):
        with pytest.raises(ChangesLost) as raised:
            delivered(client)
        assert_mentions(str(raised.value), "b, c", "anew=True")
    with pytest.raises(ChangesLost):
        run_trigger(client.table("default"), "copy", lambda change: None)
    assert delivered(client, anew=True) == KEYS
    assert delivered(client) == []


def test_running_consumer_notices_two_lost_disks(cluster: Cluster) -> None:
    with with_a_consumer(cluster).table("default").follow("copy", timeout_seconds=5) as changes:
        assert list(changes) == []
        replace_disks(cluster, "bc")
        with pytest.raises(ChangesLost):
            next(changes)


def test_disks_that_are_replaced_in_turn_raise_no_alarm(cluster: Cluster) -> None:
    client = with_a_consumer(cluster)
    for node in "bcd":
        replace_disks(cluster, node)
        assert delivered(client) == []


def test_power_loss_of_all_nodes_raises_no_alarm(cluster: Cluster) -> None:
    client = with_a_consumer(cluster)
    cluster.lose_power("abcde")
    cluster.start("abcde")
    assert delivered(client) == []


def test_two_rolled_back_disks_stop_the_consumer(cluster: Cluster) -> None:
    client = with_a_consumer(cluster)
    images = {machine: machine.snapshot() for machine in cluster._machines("bc")}
    client.table("default", values=TEXT).set_many(dict.fromkeys(KEYS, "2"))
    assert delivered(client) == KEYS
    cluster.sleep(3)
    cluster.kill("bc")
    for machine, image in images.items():
        machine.restore(image)
    cluster.start("bc")
    cluster.sleep(10)
    with pytest.raises(ChangesLost):
        delivered(client)


@pytest.mark.parametrize("removed", ["d", "de"])
def test_forced_removal_stops_the_consumer_only_with_two_nodes(
    cluster: Cluster, removed: str
) -> None:
    client = with_a_consumer(cluster)
    cluster.kill(removed)
    for node in removed:
        client.change_member(node, "lose")
    cluster.sleep(60)
    if len(removed) == 1:
        assert delivered(client) == []
    else:
        with pytest.raises(ChangesLost):
            delivered(client)


def test_nodes_that_leave_in_order_raise_no_alarm(cluster: Cluster) -> None:
    client = with_a_consumer(cluster)
    for node in "de":
        client.change_member(node, "leave")
    while len(client.learn_topology().members) > 3:
        cluster.sleep(5)
    assert delivered(client) == []


def test_missing_lease_stops_a_consumer_that_has_receipts(cluster: Cluster) -> None:
    client = with_a_consumer(cluster)
    worker = Worker(client.runtime, "default", "copy", TEXT)
    worker.open()
    client.runtime.run(make_delete(worker._opened.lease_table, LEASE_KEY, None, b""))
    with pytest.raises(ChangesLost, match="lease"):
        delivered(client)


@pytest.mark.parametrize("lost", ["eu", "us"])
def test_lost_region_stops_only_a_consumer_that_has_used_it(lost: str) -> None:
    with Cluster(1, regions=("eu", "us")) as cluster:
        cluster.sleep(3)
        with_a_consumer(cluster)
        dead, survivor = "ab" if lost == "eu" else "ba"
        cluster.kill(dead)
        client = cluster.client(survivor)
        client.recover_topology(regions=[lost])
        cluster.sleep(20)
        if lost == "us":
            assert delivered(client) == []
        else:
            with pytest.raises(ChangesLost, match="eu"):
                delivered(client)
            assert delivered(client, anew=True) == KEYS
