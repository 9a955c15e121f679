"""Tests signals: log rotation, a closed terminal, and termination during startup."""

import json
import os
import pty
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from kvorum.client.sync_client import Client
from kvorum.errors import KvorumError
from kvorum.local.child_processes import free_ports
from kvorum.wire.messages import StatusAnswer
from tests.support.command_line import kvorum as typed
from tests.support.processes.broken_node import break_nodes
from tests.support.processes.cluster import running_cluster
from tests.support.processes.ports import free_port_range
from tests.support.requirements import requires
from tests.support.waiting import wait_until

# Runs a command with the terminal on its standard input as its controlling terminal.
AT_TERMINAL = (
    "import fcntl, os, sys, termios; fcntl.ioctl(0, termios.TIOCSCTTY, 0); "
    "os.execv(sys.argv[1], sys.argv[1:])"
)
KVORUM = (sys.executable, "-m", "kvorum")


def serve_command(folder: Path) -> list[str]:
    """Create a single-node topology, and return the command that runs the node."""
    topology = str(folder / "topology.json")
    assert typed("init", topology, f"--node=a=127.0.0.1:{free_ports(1)[0]}").code == 0
    command = [*KVORUM, "serve", "--name", "a", "--topology", topology]
    return [*command, "--data", str(folder / "a"), "--log-json"]


def test_sighup_reopens_a_rotated_log_and_the_node_keeps_serving() -> None:
    with running_cluster(nodes=1, options=("--log-json",)) as cluster:
        node = cluster.processes["a"]
        rotated = node.log.rename(node.log.with_suffix(".1"))
        node.signal(signal.SIGHUP)
        wait_until(lambda: node.log.exists() and node.log.read_text(), "there is no new log")
        hangup = json.loads(node.log.read_text())
        assert (hangup["event"], hangup["log_reopened"]) == ("hangup", True)
        assert "listening" in rotated.read_text()
        with cluster.connect() as client:
            client.table("default").put("key", b"value")


@requires("linux")
def test_cores_option_runs_one_node_per_core_and_restarts_a_killed_node(
    tmp_path: Path,
) -> None:
    port = free_port_range(2)
    addresses = [f"127.0.0.1:{port}", f"127.0.0.1:{port + 1}"]
    nodes = [f"--node=m-{core}={address},zone=m" for core, address in enumerate(addresses, 1)]
    topology = str(tmp_path / "topology.json")
    assert typed("init", topology, *nodes, "--durability", "none").code == 0
    command = [*KVORUM, "serve", "--name", "m", "--cores", "2", "--engine", "memory"]
    process = subprocess.Popen([*command, "--topology", topology])

    def answer() -> bool:
        with suppress(KvorumError), Client(addresses) as client:
            return all(isinstance(status, StatusAnswer) for status in client.statuses().values())
        return False

    try:
        wait_until(answer, "they do not start")
        children = Path(f"/proc/{process.pid}/task/{process.pid}/children")
        first = children.read_text().split()[0]
        os.kill(int(first), signal.SIGKILL)
        wait_until(
            lambda: first not in children.read_text() and len(children.read_text().split()) == 2,
            "it is not started again",
        )
        process.terminate()
        assert process.wait() == 0
    finally:
        process.kill()
        process.wait()


@contextmanager
def terminal_closed(
    command: list[str], output: Path, ready: str
) -> Iterator[subprocess.Popen[bytes]]:
    """Run a command in a pseudo-terminal, and close the terminal once ``ready`` is
    in the output.
    """
    terminal, child_terminal = pty.openpty()
    with output.open("wb") as output_file:
        process = subprocess.Popen(
            [sys.executable, "-c", AT_TERMINAL, *command],
            stdin=child_terminal,
            stdout=output_file,
            stderr=output_file,
            start_new_session=True,
        )
    os.close(child_terminal)
    try:
        try:
            wait_until(lambda: ready in output.read_text(), "it does not start")
        finally:
            os.close(terminal)
        yield process
    finally:
        process.kill()
        process.wait()


def test_closing_the_terminal_stops_a_node_cleanly(tmp_path: Path) -> None:
    log = tmp_path / "log"
    with terminal_closed(serve_command(tmp_path), log, "listening") as node:
        assert node.wait() == 0
    stopped = json.loads(log.read_text().splitlines()[-1])
    assert (stopped["clean"], stopped["reason"]) == (True, "its terminal was closed")


def test_closing_the_terminal_stops_the_nodes_of_kvorum_up_cleanly(tmp_path: Path) -> None:
    command = [
        *KVORUM,
        "up",
        "--nodes",
        "1",
        "--data",
        str(tmp_path),
        "--port",
        str(free_port_range(1)),
    ]
    command += ["--http-port", "0", "--admin-port", "0"]
    with terminal_closed(command, tmp_path / "output", "Ready") as up:
        assert up.wait() == 0
    assert "clean=True" in (tmp_path / "a.log").read_text().splitlines()[-1]


def test_node_under_nohup_survives_closing_the_terminal(tmp_path: Path) -> None:
    log = tmp_path / "log"
    command = ["/usr/bin/env", "nohup", *serve_command(tmp_path)]
    with terminal_closed(command, log, "listening") as node:
        wait_until(lambda: "hangup" in log.read_text(), "it takes no notice")
        assert node.poll() is None


def test_machine_under_nohup_survives_closing_the_terminal(tmp_path: Path) -> None:
    log, topology = tmp_path / "log", str(tmp_path / "topology.json")
    machine = f"--machine=m=127.0.0.1:{free_port_range(2)},cores=2"
    assert typed("init", topology, machine, "--partitions", "8").code == 0
    command = ["/usr/bin/env", "nohup", *KVORUM, "serve", "--name", "m", "--topology", topology]
    with terminal_closed([*command, "--engine", "memory"], log, "listening") as parent:
        wait_until(lambda: "hangup" in log.read_text(), "no node takes notice")
        parent.terminate()
        assert parent.wait() == 0


def test_sigterm_stops_a_node_during_wal_replay(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    break_nodes(monkeypatch, tmp_path, "replay_wal_forever")
    process = subprocess.Popen(serve_command(tmp_path), stderr=subprocess.PIPE, text=True)
    assert process.stderr is not None
    try:
        assert json.loads(process.stderr.readline())["event"] == "reading"
        process.terminate()
        _, stderr = process.communicate()
    finally:
        process.kill()
        process.wait()
    stopped = json.loads(stderr.splitlines()[-1])
    assert (process.returncode, stopped["event"], stopped["clean"]) == (0, "stopped", False)


@requires("namespaces")
def test_process_with_pid_1_exits_on_sigterm_during_startup() -> None:
    imports = "main.find_command = lambda words: os.kill(1, signal.SIGTERM)"
    code = f"import os, signal; from kvorum.cli import main; {imports}; main.main()"
    result = subprocess.run(
        ["unshare", "--pid", "--fork", sys.executable, "-c", code, "status"], check=False
    )
    assert result.returncode == 128 + signal.SIGTERM
