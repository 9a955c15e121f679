"""Checks that a node that cannot start exits with a clear error and changes no data."""

import shutil
import socket
import subprocess
import sys
from pathlib import Path

import msgspec
import pytest

from kvorum.local.child_processes import free_ports
from kvorum.model.cluster.topology import Topology, encode_topology
from kvorum.model.quorum import Durability
from tests.support.command_line import kvorum as typed
from tests.support.mentions import assert_mentions
from tests.support.processes.cluster import ON_DISK, running_cluster
from tests.support.requirements import requires

EXIT_BAD_SETTINGS = 2
EXIT_IN_USE = 6


def init_topology(folder: Path, port: int = 0) -> Path:
    """Create the topology file of a single node, on ``port`` or on a free port."""
    file, port = folder / "topology.json", port or free_ports(1)[0]
    assert typed("init", str(file), "--force", f"--node=a=127.0.0.1:{port}").code == 0
    return file


def write_topology(folder: Path, topology: Topology) -> Path:
    file = folder / "topology.json"
    file.write_bytes(encode_topology(topology))
    return file


def serve(topology: Path, data: Path, name: str = "a", *options: str) -> tuple[int, str]:
    """Run a node that is expected not to start, and return its exit code and output."""
    command = [sys.executable, "-m", "kvorum", "serve", "--name", name]
    command += ["--topology", str(topology), "--data", str(data), *options]
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    output = result.stdout + result.stderr
    assert "Traceback" not in output
    return result.returncode, " ".join(output.split())


def content_of(folder: Path) -> dict[str, bytes]:
    return {
        str(file.relative_to(folder)): file.read_bytes()
        for file in sorted(folder.rglob("*"))
        if file.is_file() and file.name not in ("lock", "lock.mdb")
    }


@pytest.fixture(scope="module")
def used(tmp_path_factory: pytest.TempPathFactory) -> tuple[Topology, Path]:
    """Provide the topology and the data directory of a single node after a clean stop."""
    folder = tmp_path_factory.mktemp("used")
    with running_cluster(nodes=1, engine=ON_DISK) as cluster:
        with cluster.connect() as client:
            client.table("default").put("key", b"value")
        assert cluster.processes["a"].stop() == 0
        shutil.copytree(cluster.data_dir("a"), folder / "data")
        return cluster.topology, folder / "data"


def test_serve_fails_if_a_port_is_in_use(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:
        port = other.getsockname()[1]
        http = ["--http", f"127.0.0.1:{port}"]
        for node_port, options in ((port, []), (0, http)):
            topology = init_topology(tmp_path, node_port)
            code, output = serve(topology, tmp_path / "data", "a", *options)
            assert code == EXIT_IN_USE
            assert f"port {port}" in output
            assert "in use" in output
    assert not (tmp_path / "data").exists()


def test_serve_rejects_the_data_directory_of_another_node(
    tmp_path: Path, used: tuple[Topology, Path]
) -> None:
    topology, data = used
    members = (
        msgspec.structs.replace(topology.members[0], id=2, name="b"),
        *topology.members[1:],
    )
    entries = tuple(
        msgspec.structs.replace(assignment, owners=(2,)) for assignment in topology.partitions
    )
    other = msgspec.structs.replace(topology, members=members, partitions=entries)
    before = content_of(data)
    code, output = serve(write_topology(tmp_path, other), data, "b")
    assert code == EXIT_BAD_SETTINGS
    assert_mentions(output, "'a' (id 1)", "'b' (id 2)")
    assert content_of(data) == before


def test_memory_engine_rejects_a_directory_that_contains_data(
    tmp_path: Path, used: tuple[Topology, Path]
) -> None:
    topology, data = used
    in_memory = msgspec.structs.replace(topology, default_durability=Durability.NONE)
    before = content_of(data)
    code, output = serve(write_topology(tmp_path, in_memory), data, "a", "--engine", "memory")
    assert code == EXIT_BAD_SETTINGS
    assert_mentions(output, "node's data", "--engine memory")
    assert content_of(data) == before


@pytest.mark.parametrize("kind", ["a file", "in a file", "read-only"])
def test_serve_rejects_an_unwritable_data_directory(tmp_path: Path, kind: str) -> None:
    topology = init_topology(tmp_path)
    (tmp_path / "file").write_bytes(b"")
    data = {"a file": tmp_path / "file", "in a file": tmp_path / "file/data"}.get(
        kind, Path("/proc/kvorum")
    )
    code, output = serve(topology, data)
    assert code == EXIT_BAD_SETTINGS
    assert f"the data directory {data} cannot be used" in output


@requires("tmpfs-mounts")
@pytest.mark.parametrize(
    ("options", "expected", "message"),
    [
        ("ro", EXIT_BAD_SETTINGS, "Read-only file system"),
        ("size=16k", 1, "No space left on device"),
    ],
)
def test_read_only_disk_is_reported_as_a_settings_error_but_a_full_disk_is_not(
    tmp_path: Path, options: str, expected: int, message: str
) -> None:
    """The exit codes differ because a service manager does not restart a misconfigured node."""
    data = tmp_path / "data"
    data.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", options, "none", str(data)], check=True)
    try:
        code, output = serve(init_topology(tmp_path), data)
    finally:
        subprocess.run(["umount", str(data)], check=True)
    assert (code, message in output) == (expected, True), output
