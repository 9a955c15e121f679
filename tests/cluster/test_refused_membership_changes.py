"""Checks that a refused membership change is explained and leaves the cluster unchanged."""

import time
from pathlib import Path

import pytest

from kvorum.cli import main
from kvorum.cli.node.child_processes import free_ports
from tests.support.processes.cluster import RunningCluster

JOIN = ["serve", "--name", "d", "--engine", "memory"]


def assert_refused(cluster: RunningCluster, words: list[str], option: str = "--nodes") -> None:
    """Assert that a command fails without changing the topology or stopping a node."""
    with cluster.connect() as client:
        before = client.learn_topology().epoch
        assert main.run([*words, option, ",".join(cluster.addresses)]) in (1, 2, 6)
        assert client.learn_topology().epoch == before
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
