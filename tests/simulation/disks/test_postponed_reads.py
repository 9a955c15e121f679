"""A node that cannot write cannot enter a new reap generation, so it postpones every read."""

import pytest

import kvorum
from kvorum.testing import Cluster

KEYS = [f"key{number}" for number in range(12)]


@pytest.mark.parametrize("fault", ["fail_sync", "fail_append"])
@pytest.mark.parametrize("sloppy", [False, True])
def test_requests_use_another_owner_while_one_cannot_enter_a_reap_generation(fault, sloppy):
    with Cluster() as cluster:
        client = cluster.client("b")
        client.create_table("notes", sloppy=sloppy)
        table = client.table("notes")
        for key in KEYS:
            table.set(key, b"old")
        setattr(cluster._machine("a").disk, fault, True)
        for _ in range(8):
            for key in KEYS:
                started_at = cluster.now
                table.put(key, b"new")
                assert table.get(key).value == b"new"
                table.delete(key)
                assert cluster.now - started_at < 500_000
            cluster.sleep(3)


@pytest.mark.parametrize("nodes", [2, 5])
def test_puts_succeed_while_the_only_other_owner_or_a_holder_of_hints_postpones_reads(nodes):
    with Cluster(nodes=nodes) as cluster:
        client = kvorum.connect(cluster.address("b"), only_given=nodes == 2)
        client.create_table("notes", w=1 if nodes == 2 else 2)
        table = client.table("notes")
        if nodes == 5:
            cluster.kill("c")
        for key in KEYS:
            table.set(key, b"old")
        cluster._machine("a").disk.fail_append = True
        if nodes == 5:
            cluster.start("c", at_once=True)
        for _ in range(3):
            for key in KEYS:
                table.put(key, b"new")
                table.delete(key)
            cluster.sleep(3)
