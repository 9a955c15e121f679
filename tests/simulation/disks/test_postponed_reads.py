"""A node that cannot write cannot enter a new reap generation, so it postpones every read."""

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
