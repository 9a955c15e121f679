"""Kills and restarts real nodes under load, and checks that acknowledged writes survive.

SIGKILL does not affect data in the write-ahead log. Every write that a node acknowledged at the
durability level ``os`` or ``disk`` must be present after its restart.
"""

import shutil
import time
from pathlib import Path
from random import Random

import pytest

from kvorum.base.config import NodeConfig
from kvorum.model.quorum import DurabilityName
from kvorum.server.disk.datadir import open_data
from kvorum.wire.messages import StatusAnswer
from tests.support.fakes.summaries import assert_summary_matches_records
from tests.support.processes.broken_node import break_nodes
from tests.support.processes.cluster import ON_DISK, RunningCluster, running_cluster
from tests.support.processes.writers import Writers
from tests.support.waiting import wait_until

# A small flush limit makes the nodes flush their write buffers often.
CONFIG = {"flush_bytes": 100_000, "request_timeout_ms": 2000}
# Repair is disabled, so that a restarted node has only the data from its own disk.
WITHOUT_REPAIR = ("disable_repair", "skip_catch_up")


def status_of(cluster: RunningCluster, name: str) -> StatusAnswer:
    with cluster.connect(name) as client:
        return client.status(name)


def test_acknowledged_writes_survive_sigkill_at_random_moments(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """The nodes are first killed one at a time, and then all together."""
    break_nodes(monkeypatch, tmp_path, *WITHOUT_REPAIR)
    with running_cluster(engine=ON_DISK, config=CONFIG) as cluster:
        for durability in ("one", "quorum"):
            kill_nodes_one_at_a_time(cluster, durability)
        writers = Writers(cluster, 2, timeout_seconds=1.0)
        with writers:
            writers.wait_for(150)
            for node in cluster.processes.values():
                node.kill()
        for node in cluster.processes.values():
            node.start()
        cluster.wait_until_ready()
        writers.check_promises()


def kill_nodes_one_at_a_time(cluster: RunningCluster, durability: DurabilityName) -> None:
    random = Random(f"kill {durability}")
    store_ids = [status_of(cluster, name).store_id for name in "abc"]
    with Writers(cluster, 2, durability) as writers:
        for _ in range(2):
            name = random.choice("abc")
            writers.wait_for(random.randrange(20, 120))
            time.sleep(random.random() * 0.05)
            cluster.processes[name].kill()
            writers.wait_for(40)
            cluster.start_again(name)
            status = status_of(cluster, name)
            assert not status.clean_start
            assert status.store_id not in store_ids, "dots could be given out twice"
            store_ids.append(status.store_id)
    assert not writers.failed, writers.failed[:3]
    writers.check_promises()


def test_node_killed_under_load_recovers_its_merkle_leaves_without_reading_all_records(
    tmp_path: Path,
) -> None:
    """The kill can interrupt a flush. The check opens a copy of the directory as a start does."""
    with running_cluster(engine=ON_DISK, config={**CONFIG, "flush_bytes": 10_000}) as cluster:
        with Writers(cluster, 2) as writers:
            writers.wait_for(200)
            cluster.kill("c")
            writers.wait_for(20)
        copy = shutil.copytree(cluster.data_dir("c"), tmp_path / "copy")
        data = open_data(cluster.topology, cluster.topology.members[2], copy, "", NodeConfig())
        try:
            assert assert_summary_matches_records(data.store)
            recovered = len(data.store.scan(b"\x01", b"\x02", 1 << 30, False, 1 << 30))
        finally:
            data.close(0)
        cluster.start_again("c")
        assert not status_of(cluster, "c").leaves_stale
        cluster.wait_until_ready(whole=True)
        wait_until(
            lambda: status_of(cluster, "c").counters["records_scanned"] >= recovered,
            "c has not verified its records",
        )
        status = status_of(cluster, "c")
        assert status.counters["records_scanned"]
        assert not status.counters["leaves_mended"]
        assert status.records >= len(writers.written)
        writers.check_promises()
