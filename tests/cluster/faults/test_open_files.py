"""Checks that idle connections cannot lock clients out of a node with a low open file limit."""

import contextlib
import json
import socket
import subprocess
import sys
import urllib.request
from pathlib import Path

import kvorum
from tests.support.processes.ports import free_port_range

FILES = 256
TIMEOUT_SECONDS = 60
# ``ulimit -n`` lowers the hard limit too, so the node cannot raise it again.
LOW_LIMIT = ("sh", "-c", f'ulimit -n {FILES} && exec "$@"', "sh")


def test_idle_connections_are_closed_when_file_descriptors_run_out(tmp_path: Path) -> None:
    """All ports share the file descriptors, so a flood on one port would block all of them."""
    first = free_port_range(3)
    command = [*LOW_LIMIT, sys.executable, "-m", "kvorum", "up", "--json", "--nodes", "1"]
    command += ["--data", str(tmp_path / "data"), "--partitions", "8"]
    command += ["--port", str(first), "--http-port", str(first + 1)]
    command += ["--admin-port", str(first + 2)]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as up:
        assert up.stdout is not None
        try:
            node = json.loads(up.stdout.readline())["nodes"]["a"]
            for flooded in range(first, first + 3):
                flood(flooded, node)
        finally:
            up.terminate()
            up.wait()
    log = (tmp_path / "data" / "a.log").read_text()
    assert "few_open_files" in log
    assert "no more file descriptors are available" in log


def flood(port: int, node: dict[str, str]) -> None:
    """Use all ports of a node while many idle connections to ``port`` are open."""
    with contextlib.ExitStack() as idle:
        for _ in range(FILES):
            idle.enter_context(
                socket.create_connection(("127.0.0.1", port), timeout=TIMEOUT_SECONDS)
            )
        with kvorum.connect(node["address"], timeout_seconds=TIMEOUT_SECONDS) as client:
            # This is enough data to make the write-ahead log open new segments.
            for number in range(20):
                client.table("default").put(f"key-{port}-{number}", bytes(1_000_000))
        for url in (f"{node['admin']}health", f"{node['http']}/tables"):
            with urllib.request.urlopen(url, timeout=TIMEOUT_SECONDS) as response:
                assert response.status == 200
