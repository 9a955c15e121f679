"""A node that cannot write cannot enter a new reap generation, and must not hold up reads."""

import pytest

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


@pytest.mark.parametrize("fault", [("fail_append", True), ("fail_sync", True), ("free_bytes", 0)])
@pytest.mark.parametrize("nodes", [2, 5])
def test_puts_are_prompt_if_the_only_other_owner_or_a_holder_of_hints_cannot_write(nodes, fault):
    with Cluster(nodes=nodes) as cluster:
        client = cluster.client("b")
        client.create_table("notes", w=1 if nodes == 2 else 2)
        table = client.table("notes")
        if nodes == 5:
            cluster.kill("c")
        for key in KEYS:
            table.set(key, b"old")
        setattr(cluster._machine("a").disk, *fault)
        if nodes == 5:
            cluster.start("c", at_once=True)
        for _ in range(3):
            for key in KEYS:
                started_at = cluster.now
                table.put(key, b"new")
                table.delete(key)
                assert cluster.now - started_at < 500_000
            cluster.sleep(3)
