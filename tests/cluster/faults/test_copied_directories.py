"""Checks that no dot is issued twice after a data directory is copied, restored or rolled back.

A node that may be missing writes made under its store id generates a new id. If two processes run
as the same member, the second one exits.
"""

import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import msgspec
import pytest

from kvorum.client.sync_client import Client
from kvorum.local.child_processes import free_ports
from kvorum.model.cluster.topology import encode_topology
from kvorum.server.disk.folders import engine_folder
from tests.support.mentions import assert_mentions
from tests.support.processes.cluster import RunningCluster

KEYS = [f"key-{number}" for number in range(20)]


@pytest.fixture
def cluster(on_disks: RunningCluster) -> RunningCluster:
    return on_disks


def store_id_of(cluster: RunningCluster, name: str) -> bytes:
    with cluster.connect(name) as client:
        return client.status(name).store_id


def write_all(cluster: RunningCluster, text: str) -> None:
    """Overwrite the value of every key on all three replicas, through node a."""
    with Client(cluster.processes["a"].address, only_given=True) as client:
        table = client.table("default")
        for key in KEYS:
            result = table.get(key, r=3)
            table.put(key, f"{key} {text}".encode(), context=result.context, w=3)


def add_siblings(cluster: RunningCluster, text: str) -> None:
    """Add a sibling to every key on all three replicas, through node a."""
    with Client(cluster.processes["a"].address, only_given=True) as client:
        for key in KEYS:
            client.table("default").put(key, f"{key} {text}".encode(), context=None, w=3)


def assert_siblings(cluster: RunningCluster, *texts: str) -> None:
    """Assert that every key has exactly these siblings, and that their dots are distinct."""
    with cluster.connect() as client:
        for key in KEYS:
            result = client.table("default").get(key, r=3)
            assert sorted(result.values) == sorted(f"{key} {text}".encode() for text in texts)
            assert len({sibling.dot for sibling in result.siblings}) == len(texts)


def test_node_gets_a_new_identity_when_its_data_directory_is_restored_from_a_copy(
    cluster: RunningCluster, tmp_path: Path
) -> None:
    """The files are copied over the old ones, so the directory and the inodes stay the same."""
    node = cluster.processes["a"]
    write_all(cluster, "one")
    original = store_id_of(cluster, "a")
    assert node.stop() == 0
    shutil.copytree(node.data, tmp_path / "backup")
    cluster.start_again("a")
    add_siblings(cluster, "two")
    assert node.stop() == 0
    shutil.rmtree(engine_folder(node.data, cluster.engine))
    for file in (node.data / "store").iterdir():
        if not (tmp_path / "backup/store" / file.name).exists():
            file.unlink()
    shutil.copytree(tmp_path / "backup", node.data, dirs_exist_ok=True)
    cluster.start_again("a")
    assert store_id_of(cluster, "a") != original
    add_siblings(cluster, "three")
    assert_siblings(cluster, "one", "two", "three")


@contextmanager
def second_process(cluster: RunningCluster, data: Path) -> Iterator[subprocess.Popen[str]]:
    """Start a second process as member a, with a topology file that gives it another port."""
    first, *others = cluster.topology.members
    moved = msgspec.structs.replace(first, port=free_ports(1)[0])
    topology = msgspec.structs.replace(cluster.topology, members=(moved, *others))
    file = data.with_suffix(".json")
    file.write_bytes(encode_topology(topology))
    command = [sys.executable, "-m", "kvorum", "serve", "--name", "a"]
    process = subprocess.Popen(
        [*command, "--topology", str(file), "--data", str(data)],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    try:
        yield process
    finally:
        process.kill()
        process.wait()
        assert process.stdout is not None
        process.stdout.close()


def output_at_exit(process: "subprocess.Popen[str]") -> str:
    output, _ = process.communicate()
    return " ".join(output.split())


def test_cloned_node_exits_while_the_original_is_running(
    cluster: RunningCluster, tmp_path: Path
) -> None:
    node = cluster.processes["a"]
    write_all(cluster, "one")
    original = store_id_of(cluster, "a")
    assert node.stop() == 0
    shutil.copytree(node.data, tmp_path / "copy")
    cluster.start_again("a")
    with second_process(cluster, tmp_path / "copy") as copy:
        output = output_at_exit(copy)
        assert copy.returncode == 6
    assert_mentions(output, "already running", "node a", "copy", "data directory", "Stop")
    assert "Traceback" not in output
    assert node.running
    assert store_id_of(cluster, "a") == original
    add_siblings(cluster, "two")
    assert_siblings(cluster, "one", "two")
