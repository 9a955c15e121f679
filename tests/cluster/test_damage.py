"""Real nodes with damaged files serve until they can refill, with and without TLS."""

import os
from contextlib import suppress

import pytest

from kvorum.errors import KvorumError
from kvorum.server.tls.certificates import new_cluster
from tests.support.processes.cluster import running_cluster
from tests.support.waiting import wait_until


@pytest.fixture
def cluster_file(tmp_path):
    file = tmp_path / "cluster.pem"
    file.touch(0o600)
    file.write_bytes(new_cluster().encode())
    return str(file)


def lose_last_write(node):
    log = max(node.data.glob("store/log-*"))
    os.truncate(log, log.read_bytes().index(b"last write"))


def write(cluster):
    with cluster.connect() as client:
        for value in (b"first write", b"last write"):
            client.table("default").set(value.split()[0], value, w=3, durability="all")


def stages(cluster, name):
    """Return the stage of each damage that a node reports, or None while the node restarts."""
    with suppress(KvorumError), cluster.connect(name) as client:
        return {damage.name: damage.stage for damage in client.status(name).damage}


@pytest.mark.parametrize("uses_tls", [False, pytest.param(True, marks=pytest.mark.long)])
def test_damaged_node_serves_its_files_until_all_other_owners_are_up(uses_tls, cluster_file):
    secure = cluster_file if uses_tls else ""
    with running_cluster(engine="lmdb", partitions=8, secure=secure) as cluster:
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
    with running_cluster(engine="lmdb", partitions=8, secure=cluster_file) as cluster:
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
