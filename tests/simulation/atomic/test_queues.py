"""Polling a queue reads each tombstone once on the leader, and once on one follower."""

import pytest

from kvorum.features.atomic.feature import AtomicTables
from kvorum.model.key_hashing import engine_key
from kvorum.protocol.requests.local_get import local_get
from kvorum.protocol.requests.range_chunks import end_of_key
from kvorum.testing import Cluster
from kvorum.wire.client_frames import LEADER_SCAN, get_frame
from kvorum.wire.scan_result import decode_scan_result
from tests.support.job_costs import count_costs

pytestmark = [pytest.mark.long, pytest.mark.pure]
FINISHED = 1200


def poll_at_once(cluster, consumers, reverse):
    """Let several consumers look for the next job at the same moment, and return their jobs."""
    process, jobs = cluster._machine("a").process, []
    node = process.node
    table_id = node.registry.by_name("jobs").id
    prefix = engine_key(node.ring.hash_key, table_id, b"open", b"")

    def scan(start, end):
        def on_result(result):
            read = decode_scan_result(result.values[0].data)
            if read.rows:
                jobs.append(read.rows[0][1])
            else:
                scan(*((start, read.start) if reverse else (read.end, end)))

        local_get(node, get_frame(0, LEADER_SCAN, table_id, start, end, reverse, 1), on_result)

    process.defer(lambda: [scan(prefix, end_of_key(prefix)) for _ in range(consumers)])
    cluster.sleep(0.3)
    return jobs


@pytest.mark.parametrize("reverse", [0, 1])
def test_consumers_share_the_work_of_reading_past_tombstones(monkeypatch, reverse):
    costs = count_costs(monkeypatch)
    with Cluster() as cluster:
        client = cluster.client()
        client.create_table("jobs", resolution="atomic")
        table = client.table("jobs")
        keys = sorted((("open", f"{number:04}") for number in range(FINISHED + 1)), reverse=reverse)
        table.put_many(dict.fromkeys(keys, b"job"))
        table.delete_many(keys[:FINISHED])
        cluster.sleep(1.5)
        for name in "abc":
            process = cluster._machine(name).process
            process.store.buffer.flush_requested = True
            process.keep_disk_busy()
        cluster.sleep(0.1)
        costs.clear()
        assert poll_at_once(cluster, 8, reverse) == 8 * [b"job"]
        assert 2 * FINISHED <= costs["rows"] <= 2.2 * FINISHED
        # Followers that have forgotten the tombstones are not asked about them again.
        for name in "abc":
            if not cluster._machine(name).process.node.feature(AtomicTables).groups.leaders:
                cluster.kill(name)
                cluster.start(name)
        cluster.sleep(3)
        costs.clear()
        assert poll_at_once(cluster, 1, reverse) == [b"job"]
        assert costs["rows"] <= 10
