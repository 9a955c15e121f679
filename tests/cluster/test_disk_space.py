"""A running node returns the disk space of removed data."""

from random import Random

import pytest

from kvorum.storage.engines.compaction_space import file_bytes
from tests.support.processes.cluster import running_cluster
from tests.support.waiting import wait_for, wait_until

MB = 1 << 20


@pytest.mark.long
@pytest.mark.parametrize(("engine", "removal"), [("lmdb", "drop"), ("rocksdb", "delete")])
def test_engine_shrinks_without_a_restart(engine, removal):
    random = Random(1)
    kept = {f"kept {number}": random.randbytes(1000) for number in range(100)}
    with running_cluster(1, engine, {"flush_bytes": 8 * MB}) as cluster:
        with cluster.connect(timeout_seconds=60) as client:
            client.table("default").put_many(kept)
            client.create_table("old")
            for number in range(40):
                client.table("old").put(str(number), random.randbytes(MB))
            wait_until(lambda: client.status("a").engine_bytes > 30 * MB, "nothing is flushed")
            # The node samples the size of its data once a second.
            sampled = client.status("a").uptime + 1_100_000
            wait_until(lambda: client.status("a").uptime > sampled, "the node's clock stands still")
            if removal == "drop":
                client.drop_table("old")
            else:
                for number in range(40):
                    client.table("old").delete(str(number))
            # Less than 16 MiB may remain, if a compaction began before all data was removed.
            wait_until(lambda: client.status("a").engine_bytes < 20 * MB, "no space is returned")
        cluster.kill("a")
        cluster.start_again("a")
        with cluster.connect() as client:
            assert [found.value for found in client.table("default").get_many(kept)] == [
                *kept.values()
            ]


@pytest.mark.parametrize("stop", ["stop", "kill"])
def test_restarted_node_returns_the_space_of_overwritten_values(stop):
    random, keys = Random(1), [str(number) for number in range(24)]
    with running_cluster(1, "rocksdb", {"flush_bytes": 8 * MB}) as cluster:
        with cluster.connect(timeout_seconds=60) as client:
            for key in keys + keys[:9]:
                client.table("default").set(key, value := random.randbytes(MB))
        getattr(cluster.processes["a"], stop)()
        cluster.start_again("a")
        data = cluster.data_dir("a")

        def has_shrunk():
            size = file_bytes(str(data / "engine-rocksdb"), ".sst")[1]
            return size + file_bytes(str(data / "store"), ".kvl")[1] < 1.2 * len(keys) * MB

        wait_for("the return of the space", has_shrunk, 120)
        with cluster.connect() as client:
            assert client.table("default")[keys[8]] == value
