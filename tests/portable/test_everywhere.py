"""Tests that also run on Windows, where no node can be started.

There they run with ``--noconftest``, so they use nothing from ``tests/support``.
"""

import asyncio
import os
import re
import socket
import subprocess
import sys

import pytest

import kvorum
from kvorum.cli.framework.registry import NAMES, Command


def run(*words, cwd=None):
    command = [sys.executable, "-m", "kvorum", *words]
    return subprocess.run(command, cwd=cwd, capture_output=True, text=True, check=False)


@pytest.fixture
def closed_address():
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"127.0.0.1:{reserved.getsockname()[1]}"


def test_both_clients_work_with_the_simulated_cluster(kvorum_cluster):
    async def read():
        async with kvorum.aconnect() as client:
            return await client.table("default")["key"]

    with kvorum.connect() as client:
        client.table("default")["key"] = b"value"
    kvorum_cluster.kill("b")
    assert asyncio.run(read()) == b"value"


def test_both_clients_report_an_unreachable_node(closed_address):
    async def read():
        async with kvorum.aconnect(closed_address, timeout_seconds=0.5) as client:
            await client.table("default")["key"]

    with pytest.raises(kvorum.NoNodeReachable):
        asyncio.run(read())
    with (
        pytest.raises(kvorum.NoNodeReachable),
        kvorum.connect(closed_address, timeout_seconds=0.5) as client,
    ):
        client.table("default")["key"]


def test_client_commands_can_be_loaded():
    for command in NAMES.values():
        if isinstance(command, Command) and not command.needs_posix:
            assert callable(command.load())


def test_init_and_secure_commands_write_their_files(tmp_path):
    assert run("init", "topology.json", "--node", "a=127.0.0.1:7401", cwd=tmp_path).returncode == 0
    assert run("secure", "init", "cluster.pem", cwd=tmp_path).returncode == 0
    before = (tmp_path / "cluster.pem").read_bytes()
    assert run("secure", "rotate", "cluster.pem", cwd=tmp_path).returncode == 0
    assert (tmp_path / "cluster.pem").read_bytes() != before


def test_new_files_are_private(tmp_path):
    assert run("init", "topology.json", "--node", "a=127.0.0.1:7401", cwd=tmp_path).returncode == 0
    assert run("secure", "init", "cluster.pem", cwd=tmp_path).returncode == 0
    for file in (tmp_path / "topology.json", tmp_path / "cluster.pem"):
        if sys.platform == "win32":
            entries = subprocess.check_output(["icacls", file], text=True, errors="replace")
            # The owner, the system and the administrators have full access. Nothing is inherited.
            assert re.findall(r":(\(\S+\))", entries) == ["(F)"] * 3
        else:
            assert file.stat().st_mode & 0o777 == 0o600


def test_up_command_recommends_wsl_only_on_windows():
    result = run("up", "--help")
    expected = (0, False) if hasattr(os, "fork") else (2, True)
    assert (result.returncode, "WSL" in result.stderr) == expected
