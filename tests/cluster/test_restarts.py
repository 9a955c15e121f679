"""Nodes of a real cluster are killed and restarted under load; what was promised stays.

SIGKILL takes nothing that the log has: whatever a node has acknowledged at the level ``os`` or
``disk`` is there when it is back.
"""

import time
from pathlib import Path
from random import Random

import pytest

from kvorum.model.quorum import DurabilityName
from kvorum.wire.messages import StatusAnswer
from tests.support.processes.broken_node import break_nodes
from tests.support.processes.cluster import RunningCluster, running_cluster
from tests.support.processes.writers import Writers

CONFIG = {"flush_bytes": 100_000, "request_timeout_ms": 2000}  # So that overlays often move.
# Of nodes that are killed: what one has afterwards is what it had itself.
ALONE = ("disable_repair", "skip_catch_up")


def status_of(cluster: RunningCluster, name: str) -> StatusAnswer:
    with cluster.connect(name) as client:
        return client.status(name)


def test_kill_9_at_any_moment(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    """One node after the other, and all three at once."""
    break_nodes(monkeypatch, tmp_path, *ALONE)
    with running_cluster(engine="lmdb", config=CONFIG) as cluster:
        for durability in ("one", "quorum"):
            kill_one_after_the_other(cluster, durability)
        writers = Writers(cluster, 2, timeout_seconds=1.0)
        with writers:
            writers.wait_for(150)
            for node in cluster.processes.values():
                node.kill()
        for node in cluster.processes.values():
            node.start()
        cluster.wait_until_ready()
        writers.check_promises()


def kill_one_after_the_other(cluster: RunningCluster, durability: DurabilityName) -> None:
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
