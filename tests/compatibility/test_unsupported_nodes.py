"""Nodes and clients of unsupported releases are refused, and such nodes are upgraded at once."""

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from unittest.mock import patch

import pytest

import kvorum
from kvorum.model.cluster.topology import ENTROPY_BYTES, Member, founding_view, make_topology
from tests.compatibility.old_writer import write_keys
from tests.compatibility.release_order import UNSUPPORTED
from tests.support.mentions import assert_mentions
from tests.support.processes.cluster import KVORUM, RunningCluster, running_cluster
from tests.support.processes.ports import free_port_range
from tests.support.waiting import wait_until

ADVICE = "Stop all nodes"


@pytest.mark.long
@pytest.mark.parametrize(
    "release", [UNSUPPORTED[1], UNSUPPORTED[-1]], ids=lambda release: release.name
)
def test_rolling_upgrade_is_refused_without_harm_and_stopping_all_nodes_works(
    release: Path, source_of: Callable[[Path], Path], tmp_path: Path
) -> None:
    """The releases between these two name themselves in the same way.

    The very first one reports the installed package's version, which here is the current one.
    """
    port = free_port_range(3)
    members = (Member(1, "a", "127.0.0.1", port), Member(2, "b", "127.0.0.1", port + 1))
    topology = founding_view(make_topology(members, 2, 16, os.urandom(ENTROPY_BYTES)))
    with RunningCluster(topology, tmp_path, "lmdb", []) as cluster:
        a, b = cluster.processes.values()

        def start_old_nodes_and_write(names: str, key: str) -> None:
            with patch.dict(os.environ, PYTHONPATH=str(source_of(release))):
                for name in names:
                    cluster.processes[name].start()
                write_keys(a.address, 2, [key], key)

        start_old_nodes_and_write("ab", "first")
        with pytest.raises(kvorum.NoNodeReachable) as refusal:
            kvorum.connect(a.address, timeout_seconds=60)
        assert_mentions(str(refusal.value), a.address, "0.9.0", ADVICE)
        join = ["--join", a.address, "--listen", f"127.0.0.1:{port + 2}", "--engine", "memory"]
        command = [*KVORUM, "serve", "--name", "c", *join]
        joined = subprocess.run(command, capture_output=True, text=True, check=False)
        assert (joined.returncode, ADVICE in joined.stderr) == (2, True), joined.stderr

        # A start converts a store with the ring layout, which the oldest releases then refuse.
        can_return = release == UNSUPPORTED[-1]
        if not can_return:
            start_old_nodes_and_write("", "second")

        # The operator upgrades only one node, reads either log, and returns to the old release.
        assert b.stop() == 0
        b.start()
        wait_until(
            lambda: all("to 0.9.0 first" in node.log.read_text() for node in (a, b)),
            "a node has not logged the upgrade path",
        )
        if can_return:
            assert b.stop() == 0
            start_old_nodes_and_write("b", "second")

        assert (a.stop(), b.stop()) == (0, 0)
        cluster.start()
        cluster.wait_until_ready(whole=True)
        with cluster.connect(timeout_seconds=60) as client:
            for name in "ab":
                copies = client.local_get_many("default", ["first", "second"], node=name)
                assert [set(copy.values) for copy in copies] == [{b"first"}, {b"second"}]


@pytest.mark.long
def test_client_and_command_of_an_unsupported_release_are_told_to_upgrade(
    source_of: Callable[[Path], Path],
) -> None:
    program = "import kvorum, sys; kvorum.connect(sys.argv[1], timeout_seconds=60)"
    environment = os.environ | {"PYTHONPATH": str(source_of(UNSUPPORTED[-1]))}
    with running_cluster(1) as cluster:
        for arguments in (["-c", program], ["-m", "kvorum", "get", "key", "--nodes"]):
            command = [sys.executable, *arguments, cluster.addresses[0]]
            old = subprocess.run(
                command, env=environment, capture_output=True, text=True, check=False
            )
            assert old.returncode != 0
            assert_mentions(old.stderr, "0.9.0", "Upgrade", "upgrade.md")
