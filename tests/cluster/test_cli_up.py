"""Runs ``kvorum up``, ``serve``, ``bench`` and ``demo`` as a user does."""

import json
import os
import signal
import socket
import subprocess
import sys
import urllib.request
from pathlib import Path
from typing import Any

import psutil
import pytest

import kvorum
from kvorum.cli.framework.error_handling import IN_USE
from kvorum.local.child_processes import LocalCluster, free_ports
from kvorum.local.node_failure import NodeFailed
from tests.support.command_line import kvorum as typed
from tests.support.mentions import assert_mentions
from tests.support.processes.cluster import KVORUM, ON_DISK, RunningCluster, running_cluster, up
from tests.support.processes.ports import free_port_range
from tests.support.requirements import requires
from tests.support.waiting import wait_until


def wait_until_gone(pids: list[int]) -> None:
    wait_until(lambda: not any(map(is_running, pids)), "a node outlived its kvorum up")


def is_running(pid: int) -> bool:
    try:
        return psutil.Process(pid).status() != psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return False


def pids_of(ready: Any) -> list[int]:
    return [node["pid"] for node in ready["nodes"].values()]


def test_up_command_stops_on_ctrl_c_and_keeps_its_data(tmp_path: Path) -> None:
    port = free_port_range(3)
    for number in (1, 2):
        with up(tmp_path, port, "--partitions", "32") as (process, ready):
            with kvorum.connect(ready["addresses"]) as client:
                table = client.table("default")
                assert table.get("k").value == (None if number == 1 else b"v")
                table.put("k", b"v", context=table.get("k").context)
                assert client.status("a").clean_start == (number == 2)
            process.send_signal(signal.SIGINT)
            assert process.wait() == 0
            wait_until_gone(pids_of(ready))
    assert (tmp_path / "a.log").read_text().count("stopped") == 2


def test_up_command_resizes_a_running_cluster_and_remembers_the_size(
    tmp_path: Path,
) -> None:
    port = free_port_range(2)
    scale = ("up", "--data", str(tmp_path), "--scale")
    code, _, output = typed(*scale, "2")
    assert (code, "no cluster is running in" in output) == (1, True)
    with up(tmp_path, port, "--nodes", "1", "--partitions", "16") as (process, ready):
        with kvorum.connect(ready["addresses"]) as client:
            client.table("default").put("k", b"v")
            report = json.loads(typed(*scale, "2", "--json").out)
            assert (report["nodes"], report["joined"]) == (["a", "b"], ["b"])
            assert all(len(entry.owners) == 2 for entry in client.learn_topology().partitions)
        process.send_signal(signal.SIGINT)
        assert process.wait() == 0
    with up(tmp_path, port) as (process, ready):
        assert list(ready["nodes"]) == ["a", "b"]
        code, _, output = typed(*scale, "1")
        assert (code, "To allow this, add --fewer-copies" in output) == (1, True)
        code, output, _ = typed(*scale, "1", "--fewer-copies")
        assert (code, "1 node: a; rebalancing is complete" in output) == (0, True)
        with kvorum.connect(ready["nodes"]["a"]["address"]) as client:
            assert client.table("default").get("k").value == b"v"
        assert process.stdout is not None
        assert json.loads(process.stdout.readline()) == {"left": "b"}


def test_nodes_serve_http_and_exit_when_the_up_command_is_killed(
    tmp_path: Path,
) -> None:
    port = free_port_range(6)
    options = ("--engine", "memory", "--http-port", str(port + 3), "--admin-port", "0")
    with up(tmp_path, port, *options) as (process, ready):
        urls = [node["http"] for node in ready["nodes"].values()]
        assert urls == [f"http://127.0.0.1:{port + 3 + index}" for index in range(3)]
        for url in urls:
            with urllib.request.urlopen(f"{url}/tables/default", timeout=10) as response:
                assert json.loads(response.read())["durability"] == "none"
        process.kill()
        process.wait()
        wait_until_gone(pids_of(ready))


def test_up_command_reports_a_killed_node_and_the_cluster_remains_available(tmp_path: Path) -> None:
    port = free_port_range(3)
    with up(tmp_path, port) as (process, ready):
        os.kill(ready["nodes"]["b"]["pid"], signal.SIGKILL)
        assert process.stdout is not None
        assert json.loads(process.stdout.readline()) == {"died": "b", "exit_code": -9}
        assert [name for name in "abc" if (tmp_path / f"{name}.pid").exists()] == ["a", "c"]
        with kvorum.connect(ready["addresses"]) as client:
            assert len(client.table("default").put("k", b"v").acks) == 2
            assert not client.table("default").get("k").may_miss_acknowledged
            # The surviving nodes do not wait to catch up from the dead node.
            assert [client.status(name).partitions_behind for name in "ac"] == [0, 0]
        code, _, output = typed("up", "--data", str(tmp_path), "--port", str(port))
        assert (code, "is already running" in output, "`kvorum status` shows" in output) == (
            6,
            True,
            True,
        )
        code, _, output = typed("up", "--data", str(tmp_path), "--scale", "3")
        assert (code, "no response from b. Run `kvorum status`" in output) == (0, True)
        process.terminate()
        assert process.wait() == 0, "whoever killed the node knows it"


def test_up_command_exits_with_code_1_if_a_node_has_crashed(tmp_path: Path) -> None:
    with up(tmp_path, free_port_range(3)) as (process, ready):
        os.kill(ready["nodes"]["b"]["pid"], signal.SIGABRT)
        assert process.stdout is not None
        assert json.loads(process.stdout.readline()) == {"died": "b", "exit_code": -6}
        process.terminate()
        assert process.wait() == 1


def test_commands_do_not_import_python_modules_from_the_working_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in [*sys.stdlib_module_names, "kvorum", "msgspec", "lmdb"]:
        (tmp_path / f"{name}.py").write_text("raise ImportError(__file__)")
    monkeypatch.chdir(tmp_path)
    for module in (__name__, up.__module__):
        monkeypatch.setattr(f"{module}.KVORUM", (Path(sys.executable).with_name("kvorum"),))
    with up(tmp_path / "data", free_port_range(3), "--nodes", "1") as (_, ready):
        options = ["--nodes", ready["addresses"], "--keys", "99", "--seconds", "0.1"]
        subprocess.run([*KVORUM, "bench", *options], check=True)
    subprocess.run(
        [*KVORUM, "bench-engine", "sqlite", "--records=1000", "--seconds=0.1"], check=True
    )
    # Python itself imports the other modules at startup.
    for name in sys.stdlib_module_names - {"queue"}:
        (tmp_path / f"{name}.py").unlink()
    (tmp_path / "kvorum.py").unlink()
    monkeypatch.setenv("PYTHONPATH", ":/nowhere")
    with up(tmp_path / "other", free_port_range(3), "--nodes", "1"):
        pass


def test_local_cluster_does_not_mistake_other_nodes_on_its_ports_for_its_own(
    cluster: RunningCluster, tmp_path: Path
) -> None:
    for folder in (tmp_path, cluster.folder):
        with LocalCluster(cluster.topology, folder, "memory") as second:
            second.start()
            with pytest.raises(NodeFailed) as failure:
                second.wait_until_ready()
            assert failure.value.exit_code == IN_USE
    for node in cluster.processes.values():
        assert node.pid_file.read_text() == f"{node.pid}\n"


def test_stale_pid_file_is_removed_at_the_next_start() -> None:
    with running_cluster(nodes=1, engine=ON_DISK) as cluster:
        node = cluster.processes["a"]
        node.stop()
        node.pid_file.write_text("1\n")
        node.start()
        assert not node.pid_file.exists()
        cluster.wait_until_ready()
        assert node.pid_file.read_text() == f"{node.pid}\n"


def test_up_command_reports_which_port_is_in_use(tmp_path: Path) -> None:
    port = free_port_range(3)
    with socket.create_server(("127.0.0.1", port + 1)):
        code, _, output = typed("up", "--data", str(tmp_path), "--port", str(port))
        as_json = typed("up", "--data", str(tmp_path), "--port", str(port), "--json")[2]
    assert code == 6
    assert json.loads(as_json)["kind"] == "PortInUse"
    assert_mentions(output, "node b", f"port {port + 1}", "127.0.0.1")
    assert_mentions(output, "already running", "--port", "--data")


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        (
            ["--http-port", "+1"],
            ["--http-port", "node a", "native port", "node b"],
        ),
        (
            ["--admin-port", "+2"],
            ["--admin-port", "node a", "native port", "node c"],
        ),
        (
            ["--http-port", "+3", "--admin-port", "+5"],
            ["--admin-port", "node a", "--http-port", "node c"],
        ),
    ],
)
def test_up_command_rejects_overlapping_port_ranges(
    tmp_path: Path, options: list[str], expected: list[str]
) -> None:
    port = free_port_range(6)
    port_options = [
        str(port + int(option)) if option.startswith("+") else option for option in options
    ]
    data = tmp_path / "data"
    code, _, output = typed("up", "--data", str(data), "--port", str(port), *port_options)
    assert code == 2
    assert_mentions(output, *expected)
    assert not (data / "topology.json").exists()


def test_serve_explains_invalid_options_and_exits_with_code_2(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    port, free = free_ports(2)
    own, elsewhere = f"127.0.0.1:{port}", f"127.0.0.1:{free}"
    assert typed("init", "topology.json", f"--node=a={own}").code == 0
    assert typed("init", "far.json", "--node=far=192.0.2.1:7401").code == 0
    code, _, output = typed("serve", "--topology", "far.json", "--name", "far", "--data", "far")
    assert (code, "--allow-insecure-network" in output) == (2, True)
    far = ("serve", "--topology", "far.json", "--name", "far", "--data", "far")
    code, _, output = typed(*far, "--allow-insecure-network", "--cut-file", "cut")
    assert code == 2
    assert_mentions(output, "--cut-file", "loopback")
    for arguments, *terms in (
        ([], "--data"),
        (["--data", "a", "--config", "none.toml"], "none.toml"),
        (["--data", "a", "--http", "192.0.2.1:7480"], "--allow-insecure-network"),
        (["--data", "a", "--http", "127.0.0.1:x"], "--http"),
        (["--data", "a", "--http", ""], "--http"),
        (["--data", "a", "--http", own], "--http and node a", own),
        (["--data", "a", "--admin", f"localhost:{port}"], "--admin and node a cannot both listen"),
        (
            ["--data", "a", "--http", elsewhere, "--admin", elsewhere],
            f"--admin and --http cannot both listen on {elsewhere}",
        ),
        (["--data", "a", "--admin", "0.0.0.0:0"], "the port must be a number"),
        (
            ["--data", "a", "--admin", "0.0.0.0"],
            "node a",
            "0.0.0.0:7490",
            "without TLS",
        ),
    ):
        code, _, output = typed("serve", "--topology", "topology.json", "--name", "a", *arguments)
        assert code == 2, arguments
        assert_mentions(" ".join(output.split()), *terms)
    assert not (tmp_path / "a").exists()


def tables_of(cluster: RunningCluster) -> list[str]:
    with cluster.connect() as client:
        return [table.name for table in client.tables()]


def test_bench_command_obeys_its_options_and_drops_its_table_afterwards(
    cluster: RunningCluster, is_timed: bool
) -> None:
    before = tables_of(cluster)
    options = ["--seconds", "1", "--keys", "500", "--processes", "2", "--connections", "2"]
    options += ["--distribution", "uniform", "--json", "--nodes", ",".join(cluster.addresses)]
    result = subprocess.run(
        [*KVORUM, "bench", *options], capture_output=True, text=True, check=False
    )
    assert result.returncode == 0, result.stderr
    measured = json.loads(result.stdout)
    assert (measured["load"]["distribution"], measured["errors"]) == ("uniform", {})
    assert (measured["not_found"], measured["siblings"]) == (0, 0)
    assert measured["gets"]["operations"] > (50 if is_timed else 0)
    assert measured["puts"]["p50_us"] <= measured["puts"]["p99.9_us"]
    # The puts fail, because they require disk durability and the nodes run in memory.
    options += ["--table", "default", "--durability", "quorum"]
    result = subprocess.run(
        [*KVORUM, "bench", *options], capture_output=True, text=True, check=False
    )
    assert (result.returncode, "disk" in json.loads(result.stderr)["message"]) == (1, True)
    assert tables_of(cluster) == before


def has_a_generator(pid: int) -> bool:
    """Return whether a load generator of ``kvorum bench`` has installed Python's SIGINT handler."""
    for child in Path(f"/proc/{pid}/task/{pid}/children").read_text().split():
        folder = Path("/proc", child)
        caught = (folder / "status").read_text().partition("SigCgt:")[2].split()[0]
        if "spawn_main" in (folder / "cmdline").read_text() and int(caught, 16) & 2:
            return True
    return False


@requires("linux")
def test_bench_exits_silently_when_interrupted_during_startup(
    cluster: RunningCluster,
) -> None:
    before = tables_of(cluster)
    command = [*KVORUM, "bench", "--nodes", ",".join(cluster.addresses), "--processes", "2"]
    process = subprocess.Popen(command, stderr=subprocess.PIPE, text=True, start_new_session=True)
    wait_until(lambda: has_a_generator(process.pid), "no process makes the load")
    os.killpg(process.pid, signal.SIGINT)
    _, output = process.communicate()
    assert (process.returncode, output) == (130, "")
    assert tables_of(cluster) == before


def test_demo_loses_no_writes_and_repairs_the_killed_node(is_timed: bool) -> None:
    result = subprocess.run(
        [*KVORUM, "demo", "--json", "--records", "3000"],
        capture_output=True,
        text=True,
        check=False,
    )
    assert result.returncode == 0, result.stderr
    report = json.loads(result.stdout)
    assert report["acknowledged"] == 3000
    assert (report["refused"], report["unknown"], report["lost"], report["differing"]) == (
        0,
        0,
        0,
        0,
    )
    assert report["siblings"] == 2
    assert report["while_down"] > 0
    assert report["read_first"] == 500
    assert report["read_first_mended"] <= report["read_first_lacked"] <= report["read_first"]
    # Anti-entropy repairs the remaining records without any read.
    assert report["exchanged"] >= max(report["missed"], report["while_down"] - 500, 1)
    if is_timed:
        # The demo's reads and checks race with anti-entropy, which starts 0.1 s after the restart.
        assert min(report["read_first_mended"], report["missed"]) > 0
    assert report["whole_seconds"] > 0
