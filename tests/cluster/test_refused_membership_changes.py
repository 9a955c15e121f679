"""Checks that a refused membership change is explained and leaves the cluster unchanged."""

import shutil
import time
from pathlib import Path

import pytest

from kvorum.cli import main
from kvorum.local.child_processes import free_ports
from kvorum.server.disk.folders import engine_folder
from tests.support.processes.cluster import RunningCluster

JOIN = ["serve", "--name", "d", "--engine", "memory"]


def assert_refused(cluster: RunningCluster, words: list[str], option: str = "--nodes") -> None:
    """Assert that a command fails without changing the topology or stopping a node."""
    with cluster.connect() as client:
        # A new cluster raises its epoch by itself, but only changes of members enter the history.
        before = [note.why for note in client.learn_topology().history]
        assert main.run([*words, option, ",".join(cluster.addresses)]) in (1, 2, 6)
        assert [note.why for note in client.learn_topology().history] == before
    assert all(node.running for node in cluster.processes.values())


def test_misconfigured_node_cannot_join(
    cluster: RunningCluster, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    address = f"127.0.0.1:{free_ports(1)[0]}"
    for words, expected in (
        (["--name", "b", "--listen", address], "there is already a member b"),
        (["--listen", cluster.processes["a"].address], "is in use by another program"),
        (["--listen", "192.0.2.1:7401"], "use --allow-insecure-network"),
        (["--listen", address, "--engine", "lmdb"], "needs a data directory"),
        (["--listen", address, "--weight", "0"], "--weight"),
    ):
        assert_refused(cluster, [*JOIN, *words], "--join")
        assert expected in " ".join(capsys.readouterr().err.split())


def test_node_with_large_clock_skew_cannot_join(
    cluster: RunningCluster, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    real_time_ns = time.time_ns
    monkeypatch.setattr(time, "time_ns", lambda: real_time_ns() + 3600 * 10**9)
    assert_refused(cluster, [*JOIN, "--listen", f"127.0.0.1:{free_ports(1)[0]}"], "--join")
    stderr = " ".join(capsys.readouterr().err.split())
    assert "the clock of d is 3" in stderr
    assert "s ahead of that of" in stderr


def test_copy_of_a_running_node_cannot_take_its_address(
    on_disks: RunningCluster, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    clone = tmp_path / "clone"
    shutil.copytree(on_disks.data_dir("c") / "store", clone / "store")
    serve = ["serve", "--listen", f"127.0.0.1:{free_ports(1)[0]}", "--name"]
    for words, expected in (
        (["c", "--data", str(clone)], f"running at {on_disks.processes['c'].address}"),
        (["b", "--data", str(clone)], "belongs to node c"),
        (["c", "--data", str(on_disks.data_dir("c"))], "in use by another process"),
    ):
        assert_refused(on_disks, [*serve, *words], "--join")
        assert expected in " ".join(capsys.readouterr().err.split())


def test_stopped_node_keeps_its_address_if_it_cannot_start_at_the_new_one(
    on_disks: RunningCluster, tmp_path: Path
) -> None:
    on_disks.processes["c"].stop()
    shutil.copytree(
        *(engine_folder(data, on_disks.engine) for data in (on_disks.data_dir("c"), tmp_path))
    )
    serve = ["serve", "--listen", f"127.0.0.1:{free_ports(1)[0]}", "--join", on_disks.addresses[0]]
    own = ["--name", "c", "--data", str(on_disks.data_dir("c"))]
    with on_disks.connect("a") as client:
        before = [member.address for member in client.learn_topology().members]
        for words in (
            [*own, "--engine", "sqlite"],
            [*own, "--engine", "memory"],
            ["--name", "d", "--data", str(tmp_path)],
        ):
            assert main.run([*serve, *words]) == 2
            assert [member.address for member in client.learn_topology().members] == before
