"""Real nodes apply RocksDB's settings, and tell the user if its package cannot be loaded."""

from random import Random

import psutil
import pytest

import kvorum
from kvorum.server.disk.folders import engine_folder
from kvorum.storage.engines.compaction_space import allocated_bytes
from kvorum.testing import Processes
from tests.support.mentions import assert_mentions
from tests.support.processes.cluster import NodeFailed, running_cluster
from tests.support.requirements import requires
from tests.support.unusable_packages import break_rocksdict
from tests.support.waiting import wait_for

MIB = 1 << 20
KEYS = [f"key {number}" for number in range(1536)]


def value_of(key):
    return Random(key).randbytes(32 << 10)


def memory_after_reading_all_values(cache_bytes):
    config = {"rocksdb_cache_bytes": cache_bytes, "flush_bytes": MIB}
    with running_cluster(1, "rocksdb", config) as cluster:
        with cluster.connect(timeout_seconds=60) as client:
            for key in KEYS:
                client.table("default").set(key, value_of(key))
        node = cluster.processes["a"]
        files = str(engine_folder(node.data, "rocksdb"))
        wait_for("sorted files", lambda: allocated_bytes(files, ".sst") > 40 * MIB)
        assert node.stop() == 0  # A new process has none of the memory that the writes needed.
        cluster.start_again("a")
        with cluster.connect(timeout_seconds=60) as client:
            assert all(client.table("default").get(key).value == value_of(key) for key in KEYS)
        memory = psutil.Process(node.pid).memory_info()
        return memory.rss - memory.shared


@requires("linux")
def test_setting_limits_the_memory_of_the_cache():
    small, large = map(memory_after_reading_all_values, (MIB, 64 * MIB))
    assert large - small > 16 * MIB


def test_node_with_a_broken_rocksdict_says_so_and_starts_after_the_repair(tmp_path):
    with running_cluster(1, "") as cluster:
        with cluster.connect() as client:
            client.table("default").set("key", b"value")
        assert cluster.processes["a"].stop() == 0
        with pytest.MonkeyPatch.context() as patch:
            terms = break_rocksdict(patch, tmp_path)
            with pytest.raises(NodeFailed) as failed:
                cluster.start_again("a")
        assert_mentions(str(failed.value), *terms)
        assert "--engine" not in str(failed.value)
        cluster.start_again("a")
        with cluster.connect() as client:
            assert client.table("default").get("key").value == b"value"


def test_test_cluster_with_a_broken_rocksdict_warns_and_works(monkeypatch, tmp_path):
    terms = break_rocksdict(monkeypatch, tmp_path)
    with pytest.warns(RuntimeWarning) as warned:
        processes = Processes(1)
    assert_mentions(str(warned[0].message), "LMDB", *terms)
    with processes, kvorum.connect(processes.addresses) as client:
        client.table("default").set("key", b"value")
