"""A running node returns the disk space of removed data."""

from random import Random

import pytest

from tests.support.processes.cluster import running_cluster
from tests.support.waiting import wait_until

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
