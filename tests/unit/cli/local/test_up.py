"""Option handling, port assignment and node discovery in ``kvorum up``."""

import resource
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest

from kvorum.cli.local.initial_topology import local_topology
from kvorum.cli.local.scale import ScaleRequest
from kvorum.cli.local.up import report_dead_node
from kvorum.cli.node.port_checks import default_ports, further_ports, save_ports
from kvorum.errors import SettingsInvalid
from kvorum.local.child_processes import TOPOLOGY_FILE, LocalCluster, NodePorts, NodeProcess
from tests.support.command_line import kvorum
from tests.support.members import some_topology
from tests.support.mentions import assert_mentions


@pytest.mark.parametrize(
    "command", [["up"], ["serve", "--name", "a", "--topology", "topology.json"]]
)
def test_empty_data_directory_name_is_rejected(
    command: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    code, _, output = kvorum(*command, "--data", "", "--json")
    assert (code, "--data '': must name a directory" in output) == (2, True)
    assert list(tmp_path.iterdir()) == []


def test_regular_file_is_rejected_as_data_directory(tmp_path: Path) -> None:
    file = tmp_path / "file"
    file.write_text("precious")
    code, _, output = kvorum("up", "--data", str(file))
    assert code == 2
    assert_mentions(output, str(file), "not a directory", "--data")


def test_full_disk_leaves_no_partial_topology_file(tmp_path: Path) -> None:
    """Otherwise the next start would use the partial file as the cluster's topology."""
    before = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (100, before[1]))
    try:
        with pytest.raises(SettingsInvalid, match="File too large"):
            LocalCluster(some_topology(3, 3, partitions=8), tmp_path, "memory")
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, before)
    assert not (tmp_path / TOPOLOGY_FILE).exists()


@pytest.mark.parametrize(
    ("nodes", "http", "admin"),
    [(3, 7481, 7491), (10, 7481, 7491), (11, 7481, 7492), (80, 7481, 7561), (81, 7482, 7563)],
)
def test_default_port_ranges_do_not_overlap_with_many_nodes(
    nodes: int, http: int, admin: int
) -> None:
    assert default_ports(7401, nodes) == (http, admin)


def test_help_explains_the_default_ports_for_many_nodes() -> None:
    output = " ".join(kvorum("up", "--help").out.split())
    assert_mentions(output, "--port plus 80", "higher", "80 nodes")
    assert_mentions(output, "--port plus 90", "higher", "HTTP ports")


def test_dead_node_report_includes_the_restart_command(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    folder = tmp_path / "my data"
    topology = local_topology(folder, 2, "lmdb", 7401, 32)
    ports = [NodePorts(7491, 7481), NodePorts(7492, 7482)]
    with LocalCluster(topology, folder, "lmdb", (), ports) as cluster:
        report_dead_node(cluster.processes["b"])
    assert capsys.readouterr().out.splitlines()[-1] == (
        f"  kvorum serve --topology '{folder}/topology.json' --name b --engine lmdb "
        f"--data '{folder}/b' --admin 127.0.0.1:7492 --http 127.0.0.1:7482"
    )


def test_nodes_keep_their_ports_after_another_node_leaves(tmp_path: Path) -> None:
    topology = local_topology(tmp_path, 4, "lmdb", 7401, 32)
    ports = further_ports(tmp_path, list(topology.members), 7401, None, None, 0)
    assert ports == [NodePorts(7491 + index, 7481 + index) for index in range(4)]
    with LocalCluster(topology, tmp_path, "lmdb", (), ports) as cluster:
        save_ports(tmp_path, cluster.processes.values())
    staying = [member for member in topology.members if member.name != "c"]
    reused_ports = further_ports(tmp_path, staying, 7401, None, None, 0)
    assert reused_ports == [ports[0], ports[1], ports[3]]
    chosen = further_ports(tmp_path, staying, 7401, 7600, 0, 8000)
    assert chosen == [NodePorts(0, 7600 + index, 8000 + index) for index in range(3)]


@pytest.fixture
def node_c(tmp_path: Path) -> Iterator[NodeProcess]:
    topology = local_topology(tmp_path, 3, "lmdb", 7401, 32)
    with LocalCluster(topology, tmp_path, "lmdb") as cluster:
        yield cluster.processes["c"]


def test_manually_restarted_node_is_detected_by_its_data_directory_lock(
    node_c: NodeProcess,
) -> None:
    store = node_c.data / "store"
    store.mkdir(parents=True)
    assert not node_c.runs_elsewhere()
    program = (
        "import sys, time; from kvorum.server.disk.filesystem import DiskFolder\n"
        "DiskFolder(sys.argv[1]).lock(); print(flush=True); time.sleep(600)"
    )
    command = [sys.executable, "-c", program, str(store)]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as other:
        assert other.stdout is not None
        other.stdout.readline()
        assert node_c.runs_elsewhere()
        assert node_c.pid_file.read_text() == f"{other.pid}\n"
        other.kill()
    assert not node_c.runs_elsewhere()
    assert not node_c.pid_file.exists()


def test_running_in_memory_node_is_detected_by_its_port(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        topology = local_topology(tmp_path, 1, "memory", port, 32)
        with LocalCluster(topology, tmp_path, "memory") as cluster:
            assert cluster.processes["a"].runs_elsewhere()
            listener.close()
            assert not cluster.processes["a"].runs_elsewhere()


def test_scale_request_format_is_compatible_across_releases() -> None:
    answer = b'{"id": "1", "nodes": {"b": {"pid": 7}}, "problems": []}'
    assert msgspec.json.decode(answer, type=ScaleRequest).nodes == {"b": {"pid": 7}}
    encoded = msgspec.json.decode(msgspec.json.encode(ScaleRequest("1", 2, ["eu", "us"])))
    assert encoded == {"id": "1", "more": 2, "regions": ["eu", "us"], "nodes": {}, "problems": []}


def test_new_cluster_creates_the_given_number_of_nodes_in_each_region(tmp_path: Path) -> None:
    topology = local_topology(tmp_path, 2, "lmdb", 7401, 32, ["eu", "us"])
    assert [(member.name, member.region) for member in topology.members] == [
        ("a", "eu"),
        ("b", "eu"),
        ("c", "us"),
        ("d", "us"),
    ]
    with LocalCluster(topology, tmp_path, "lmdb"):
        pass
    assert local_topology(tmp_path, None, "lmdb", 7401, 32) == topology
    with pytest.raises(SettingsInvalid, match=r"with the regions eu, us\. Omit --regions"):
        local_topology(tmp_path, None, "lmdb", 7401, 32, ["eu", "asia"])


@pytest.mark.parametrize("regions", ["eu,EU", "eu,eu", "eu,,us", "eu us"])
def test_invalid_region_list_is_rejected(regions: str, tmp_path: Path) -> None:
    code, _, output = kvorum("up", "--regions", regions, "--data", str(tmp_path / "new"))
    assert (code, f"--regions {regions!r}: " in output) == (2, True)


def test_init_command_requires_a_region_for_all_nodes_or_for_none(tmp_path: Path) -> None:
    file = str(tmp_path / "topology.json")
    a, b = "--node=a=10.0.0.1:7401", "--node=b=10.0.0.2:7401"
    code, _, output = kvorum("init", file, f"{a},region=eu", b)
    assert code == 2
    assert_mentions(output, "node b", "no region")
    code, output, _ = kvorum("init", file, f"{a},region=eu", f"{b},region=us")
    assert (code, "n=3 in each region, 1024 partitions" in output) == (0, True)
