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

from kvorum.cli.node.child_processes import free_ports
from kvorum.client.sync_client import Client
from kvorum.model.cluster.topology import encode_topology
from tests.support.processes.cluster import RunningCluster

KEYS = [f"key-{number}" for number in range(20)]


@pytest.fixture
def cluster(on_disks: RunningCluster) -> RunningCluster:
    return on_disks


def store_of(cluster: RunningCluster, name: str) -> bytes:
    with cluster.connect(name) as client:
        return client.status(name).store_id


def write_all(cluster: RunningCluster, text: str) -> None:
    """Overwrite the value of every key on all three replicas, through node a."""
    with Client(cluster.processes["a"].address, only_given=True) as client:
        table = client.table("default")
        for key in KEYS:
            found = table.get(key, r=3)
            table.put(key, f"{key} {text}".encode(), context=found.context, w=3)


def add_to_all(cluster: RunningCluster, text: str) -> None:
    """Add a sibling to every key on all three replicas, through node a."""
    with Client(cluster.processes["a"].address, only_given=True) as client:
        for key in KEYS:
            client.table("default").put(key, f"{key} {text}".encode(), w=3)


def check_all(cluster: RunningCluster, *texts: str) -> None:
    """Assert that every key has exactly these siblings, and that their dots are distinct."""
    with cluster.connect() as client:
        for key in KEYS:
            found = client.table("default").get(key, r=3)
            assert sorted(found.values) == sorted(f"{key} {text}".encode() for text in texts)
            assert len({one.dot for one in found.siblings}) == len(texts)


def test_a_backup_that_is_restored_in_place(cluster: RunningCluster, tmp_path: Path) -> None:
    """The files are copied over the old ones, so the directory and the inodes stay the same."""
    node = cluster.processes["a"]
    write_all(cluster, "one")
    original = store_of(cluster, "a")
    assert node.stop() == 0
    shutil.copytree(node.data, tmp_path / "backup")
    cluster.start_again("a")
    add_to_all(cluster, "two")
    assert node.stop() == 0
    shutil.rmtree(node.data / "engine")
    for file in (node.data / "store").iterdir():
        if not (tmp_path / "backup/store" / file.name).exists():
            file.unlink()
    shutil.copytree(tmp_path / "backup", node.data, dirs_exist_ok=True)
    cluster.start_again("a")
    assert store_of(cluster, "a") != original
    add_to_all(cluster, "three")
    check_all(cluster, "one", "two", "three")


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


def said_at_its_end(process: "subprocess.Popen[str]") -> str:
    output, _ = process.communicate()
    return " ".join(output.split())


def test_a_copy_that_runs_beside_the_original_stops(
    cluster: RunningCluster, tmp_path: Path
) -> None:
    node = cluster.processes["a"]
    write_all(cluster, "one")
    original = store_of(cluster, "a")
    assert node.stop() == 0
    shutil.copytree(node.data, tmp_path / "copy")
    cluster.start_again("a")
    with second_process(cluster, tmp_path / "copy") as copy:
        said = said_at_its_end(copy)
        assert copy.returncode == 6
    assert "another process is already running as node a" in said
    assert "Is a copy of this node's data directory in use? Stop one of the two" in said
    assert "Traceback" not in said
    assert node.running
    assert store_of(cluster, "a") == original
    add_to_all(cluster, "two")
    check_all(cluster, "one", "two")
