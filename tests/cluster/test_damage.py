"""Real nodes with damaged files serve until they can refill, with and without TLS."""

import os
import shutil
from contextlib import suppress

import lmdb
import pytest

from kvorum.errors import KvorumError, QuorumNotMet
from kvorum.server.tls.certificates import new_cluster
from kvorum.storage.engines.lmdb import RECORDS
from tests.support.processes.cluster import running_cluster
from tests.support.waiting import wait_until

FOLDERS = ("engine-rocksdb", "store")


@pytest.fixture
def cluster_file(tmp_path):
    file = tmp_path / "cluster.pem"
    file.touch(0o600)
    file.write_bytes(new_cluster().encode())
    return str(file)


def lose_last_write(node):
    log = max(node.data.glob("store/log-*"))
    os.truncate(log, log.read_bytes().index(b"last write"))


def write(cluster, w=3):
    with cluster.connect() as client:
        for value in (b"first write", b"last write"):
            client.table("default").set(value.split()[0], value, w=w, durability="all")


def is_caught_up(client):
    statuses = client.statuses().values()
    return not any(isinstance(one, KvorumError) or one.partitions_behind for one in statuses)


def stages(cluster, name):
    """Return the stage of each damage that a node reports, or None while the node restarts."""
    with suppress(KvorumError), cluster.connect(name) as client:
        return {damage.name: damage.stage for damage in client.status(name).damage}


@pytest.mark.parametrize("uses_tls", [False, pytest.param(True, marks=pytest.mark.long)])
def test_damaged_node_serves_its_files_until_all_other_owners_are_up(uses_tls, cluster_file):
    secure = cluster_file if uses_tls else ""
    with running_cluster(engine="rocksdb", partitions=8, secure=secure) as cluster:
        write(cluster)
        node = cluster.processes["a"]
        cluster.kill("b")
        node.kill()
        lose_last_write(node)
        node.start()
        wait_until(lambda: stages(cluster, "a") == {"a": "found"}, "a reports no damage", 30)
        cluster.processes["c"].stop()
        with cluster.connect("a") as client:
            client.table("default").put("only on a", b"value", w=1)
        assert node.stop() == 0
        assert not list(node.data.glob("*/damaged"))
        cluster.start_again("a", "b", "c")
        wait_until(lambda: stages(cluster, "a") == {"a": "done"}, "a is not refilled", 30)
        wait_until(lambda: not list(node.data.glob("*/damaged")), "the damaged files remain")
        with cluster.connect() as client:
            assert client.table("default").get("last", r=3).value == b"last write"
            assert client.table("default").get("only on a", r=3).value == b"value"


@pytest.mark.long
def test_three_damaged_nodes_run_on_their_files_and_refill_one_at_a_time(cluster_file):
    with running_cluster(engine="rocksdb", partitions=8, secure=cluster_file) as cluster:
        write(cluster)
        for node in cluster.processes.values():
            node.kill()
            lose_last_write(node)
        cluster.start_again(*"abc")
        for node in cluster.processes.values():
            report = node.data / "store/damage.json"
            wait_until(lambda report=report: '"done"' in report.read_text(), "no refill", 60)
        with cluster.connect() as client:
            assert client.table("default").get("first", r=3).value == b"first write"


@pytest.mark.long
def test_records_come_back_from_the_files_that_a_node_has_kept():
    """Follows "Old files that a node has kept" in ``docs/operate/failures.md``."""
    with running_cluster(nodes=2, engine="rocksdb", partitions=8) as cluster:
        with cluster.connect() as client:
            for value in (b"first write", b"last write"):
                client.table("default").set(value.split()[0], value, w=2, durability="all")
        node, other = cluster.processes["a"], cluster.processes["b"]
        node.kill()
        lose_last_write(node)
        node.start()
        # The node restarts after this stage, which leaves time to stop the other owner.
        report = node.data / "store/damage.json"
        wait_until(report.exists, "a finds no damage", 30)
        wait_until(lambda: '"found"' not in report.read_text(), "a does not hand over", 30)
        other.kill()
        shutil.rmtree(other.data)
        other.start()
        wait_until(lambda: stages(cluster, "a") == {"a": "done"}, "a is not refilled", 30)
        with cluster.connect() as client:
            (damage,) = client.status("a").damage
            assert damage.kept_folders == [f"{node.data}/{one}/unreadable" for one in FOLDERS]
            client.table("default").set("later", b"later write", w=2)
        assert node.stop() == 0
        refilled = node.data.rename(node.data.with_name("a.refilled"))
        for folder in FOLDERS:
            (old,) = (refilled / folder / "unreadable").iterdir()
            shutil.copytree(old, node.data / folder)
        node.start()
        with cluster.connect() as client:
            wait_until(lambda: is_caught_up(client), "a does not catch up", 30)
            found = client.table("default").get_many(["first", "later"], r=2)
            assert [one.value for one in found] == [b"first write", b"later write"]


@pytest.mark.long
def test_single_node_refuses_a_lost_record_until_it_is_replaced():
    with running_cluster(1, "lmdb", {"flush_bytes": 1 << 16}, partitions=8) as cluster:
        write(cluster, w=1)
        with cluster.connect() as client:
            client.table("default").put("filler", bytes(1 << 17))  # This causes a flush.
        engine = cluster.data_dir("a") / "engine" / "data.mdb"
        wait_until(lambda: b"last write" in engine.read_bytes(), "the write is not flushed")
        node = cluster.processes["a"]
        node.stop()
        with lmdb.open(str(node.data / "engine"), max_dbs=2, lib_version=0) as files:
            records = files.open_db(RECORDS)
            with files.begin(records, write=True) as change:
                [key] = [key for key, row in change.cursor() if b"last write" in row]
                change.delete(key)
        node.start()
        wait_until(lambda: stages(cluster, "a") == {}, "a does not start", 30)
        # This read finds the damage, so the node restarts instead of responding.
        with cluster.connect() as client, pytest.raises(KvorumError):
            client.table("default").get("last")
        wait_until(lambda: stages(cluster, "a") == {"a": "found"}, "a reports no damage", 30)
        with cluster.connect() as client:
            table = client.table("default")
            with pytest.raises(QuorumNotMet, match="damaged"):
                table.get("last")
            assert table["first"] == b"first write"
            table.put("last", b"replaced")
            assert table["last"] == b"replaced"
