"""A cluster with nodes of a supported release creates one table in use for each name."""

import os
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from threading import Barrier
from unittest.mock import patch

import pytest

import kvorum
from kvorum.model.cluster.topology import ENTROPY_BYTES, Member, founding_view, make_topology
from tests.compatibility.release_order import EARLIER_SUPPORTED
from tests.support.processes.cluster import RunningCluster
from tests.support.processes.ports import free_port_range

pytestmark = pytest.mark.long
ROUNDS = 10


@pytest.fixture(scope="module", params=EARLIER_SUPPORTED, ids=lambda release: release.name)
def clients(request, source_of, tmp_path_factory):
    """One client for each node. Node a runs the release, and b, c and d run this build."""
    port = free_port_range(4)
    members = tuple(Member(n + 1, name, "127.0.0.1", port + n) for n, name in enumerate("abcd"))
    topology = founding_view(make_topology(members, 3, 16, os.urandom(ENTROPY_BYTES)))
    with ExitStack() as stack:
        folder = tmp_path_factory.mktemp("mixed")
        cluster = stack.enter_context(RunningCluster(topology, folder, "lmdb", []))
        old, *new = cluster.processes.values()
        with patch.dict(os.environ, PYTHONPATH=str(source_of(request.param))):
            old.start()
        for process in new:
            process.start()
        cluster.wait_until_ready()
        yield {
            name: stack.enter_context(kvorum.connect(process.address, only_given=True))
            for name, process in zip("abcd", (old, *new), strict=True)
        }


def create_at_once(clients, name):
    """Let each client create a table and add 1 to a counter. Return the ids that they were told."""
    barrier = Barrier(len(clients))

    def work(client):
        barrier.wait()
        table_id = client.create_table(name, resolution="counter").table_id
        client.counters(name)["k"].add(1)
        return table_id

    with ThreadPoolExecutor(len(clients)) as pool:
        return set(pool.map(work, clients))


@pytest.mark.parametrize("order", ["ab", "ba"])
def test_table_is_created_changed_dropped_and_recreated_through_old_and_new_nodes(clients, order):
    first, second = (clients[name] for name in order)
    created = first.create_table(order, resolution="lww")
    assert second.create_table(order, resolution="lww").table_id == created.table_id
    second.set_table(order, ttl_seconds=1000)
    with pytest.raises(kvorum.BadRequest, match="ttl_seconds"):
        first.create_table(order, ttl_seconds=5)
    first.table(order).put("k", b"value")
    assert second.table(order).get("k").value == b"value"
    second.drop_table(order)
    assert first.create_table(order, resolution="lww").table_id != created.table_id
    assert not second.table(order).get("k")


def test_concurrent_creations_through_old_and_new_nodes_yield_one_table(clients):
    for number in range(ROUNDS):
        name = f"mixed-{number}"
        (table_id,) = create_at_once(clients.values(), name)
        for client in clients.values():
            assert [one.table_id for one in client.tables() if one.name == name] == [table_id]
            assert client.counters(name)["k"].read() == len(clients)


def test_puts_that_follow_each_other_are_forwarded_between_old_and_new_nodes(clients):
    clients["b"].create_table("series")
    values = (b"first", b"second", b"third")
    for node, client in clients.items():
        keys = [f"{node}{number}" for number in range(40)]
        client.table("series").put_many([(key, value, None) for value in values for key in keys])
        for found in client.table("series").get_many(keys):
            assert set(found.values) == set(values)
