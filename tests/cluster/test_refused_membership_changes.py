"""Checks that a refused membership change is explained and leaves the cluster unchanged."""

import time
from pathlib import Path

import pytest

from kvorum.cli import main
from kvorum.cli.node.child_processes import free_ports
from tests.support.processes.cluster import RunningCluster

JOIN = ["serve", "--name", "d", "--engine", "memory"]


def refused(cluster: RunningCluster, words: list[str], option: str = "--nodes") -> None:
    """Assert that a command fails without changing the topology or stopping a node."""
    with cluster.connect() as client:
        before = client.learn_topology().epoch
        assert main.run([*words, option, ",".join(cluster.addresses)]) in (1, 2, 6)
        assert client.learn_topology().epoch == before
    assert all(node.running for node in cluster.processes.values())


def test_a_node_that_could_not_run_is_not_let_in(
    cluster: RunningCluster, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    here = f"127.0.0.1:{free_ports(1)[0]}"
    for words, expected in (
        (["--name", "b", "--listen", here], "there is already a member b"),
        (["--listen", cluster.processes["a"].address], "is in use by another program"),
        (["--listen", "192.0.2.1:7401"], "use --allow-insecure-network"),
        (["--listen", here, "--engine", "lmdb"], "needs a data directory"),
        (["--listen", here, "--weight", "0"], "--weight"),
    ):
        refused(cluster, [*JOIN, *words], "--join")
        assert expected in " ".join(capsys.readouterr().err.split())


def test_a_node_whose_clock_is_far_off_is_not_let_in(
    cluster: RunningCluster, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    present = time.time_ns
    monkeypatch.setattr(time, "time_ns", lambda: present() + 3600 * 10**9)
    refused(cluster, [*JOIN, "--listen", f"127.0.0.1:{free_ports(1)[0]}"], "--join")
    said = " ".join(capsys.readouterr().err.split())
    assert "the clock of d is 3" in said
    assert "s ahead of that of" in said
