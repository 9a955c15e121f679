"""Runs a user's first steps on Linux, without the calls that macOS or Windows lack."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from kvorum.cli.framework.registry import NAMES, Command
from tests.support.mentions import assert_mentions
from tests.support.processes.cluster import ON_DISK, running_cluster
from tests.support.requirements import requires
from tests.support.waiting import wait_until

pytestmark = requires("linux")

ROOT = Path(__file__).parents[2]
BOTH_CLIENTS = """
import asyncio, kvorum
with kvorum.connect() as client:
    client.table("default")["python"] = b"value"
async def read():
    async with kvorum.aconnect() as client:
        print((await client.table("default")["python"]).decode())
asyncio.run(read())
"""


def imitate(system, monkeypatch):
    """Make the processes that the test starts from now on imitate a system."""
    monkeypatch.setenv("IMITATED_SYSTEM", system)
    monkeypatch.setenv("PYTHONPATH", str(ROOT / "tests/support/imitation"), prepend=os.pathsep)


def python(*arguments, code=0, cwd=None):
    result = subprocess.run(
        [sys.executable, *map(str, arguments)], cwd=cwd, capture_output=True, text=True, check=False
    )
    assert result.returncode == code, result.stdout + result.stderr
    return result.stderr if code else result.stdout


def kvorum(*words, code=0):
    return python("-m", "kvorum", *words, code=code)


@pytest.mark.parametrize("system", ["darwin", "win32"])
def test_build_backend_gives_the_same_version_as_on_linux(system, monkeypatch):
    expected = python("setup.py", "--version", cwd=ROOT)
    imitate(system, monkeypatch)
    assert "No such file" in python("-c", "open('/proc/self/stat')", code=1)
    assert python("setup.py", "--version", cwd=ROOT) == expected


def test_macos_runs_a_node_with_tls_clients_and_backups(tmp_path, monkeypatch):
    imitate("darwin", monkeypatch)
    secure = str(tmp_path / "cluster.pem")
    kvorum("secure", "init", secure)
    monkeypatch.setenv("KVORUM_SECURE", secure)
    with running_cluster(1, ON_DISK, secure=secure) as cluster:
        monkeypatch.setenv("KVORUM_NODES", cluster.addresses[0])
        assert "(disk)" in kvorum("put", "key", "value")
        assert python("-c", BOTH_CLIENTS) == "value\n"
        kvorum("backup", tmp_path / "backups")
        kvorum("backup", "verify", tmp_path / "backups")
        with cluster.connect() as client:
            [status] = client.statuses().values()
        assert status.disk_free_bytes > 0
        assert status.memory_bytes > 0
        node = cluster.processes["a"]
        node.log.rename(node.log.with_suffix(".1"))
        node.signal(signal.SIGHUP)
        wait_until(node.log.exists, "the node did not reopen its log")
        assert node.stop() == 0


@pytest.mark.long
def test_macos_runs_the_demo(monkeypatch):
    imitate("darwin", monkeypatch)
    result = json.loads(kvorum("demo", "--json", "--records", "1000"))
    assert (result["acknowledged"], result["lost"], result["differing"]) == (1000, 0, 0)


INSPECTION = """
import os, time
from kvorum.base.operating_system import busy_seconds, has_file_open
while time.process_time() < 0.3: pass
with open("file", "w"):
    held = has_file_open(os.getpid(), "file")
print(busy_seconds(os.getpid()) >= 0.2, busy_seconds(2**22 + 1))
print(held, has_file_open(os.getpid(), "file"))
"""


def test_processes_are_inspected_on_macos_without_the_proc_file_system(tmp_path, monkeypatch):
    imitate("darwin", monkeypatch)
    assert python("-c", INSPECTION, cwd=tmp_path) == "True 0.0\nTrue False\n"


def test_windows_runs_clients_and_client_commands(tmp_path, monkeypatch):
    with running_cluster(1) as cluster:
        monkeypatch.setenv("KVORUM_NODES", cluster.addresses[0])
        imitate("win32", monkeypatch)
        assert python("-c", BOTH_CLIENTS) == "value\n"
        assert kvorum("get", "python") == "value\n"
        kvorum("status")
        kvorum("export", tmp_path / "records.jsonl")
        kvorum("import", tmp_path / "records.jsonl")
        kvorum("backup", tmp_path / "backups")
        kvorum("restore", tmp_path / "backups", "--table", "default", "--as", "copy")
        assert kvorum("get", "python", "--table", "copy") == "value\n"
        kvorum("bench", "--keys", "100", "--seconds", "0.2")


PRUNING = """
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path
from kvorum.backup.creation.create import make_backup
from kvorum.backup.repository import BackupRepository
from kvorum.backup.pruning.retention import remove_older
from kvorum.testing import Cluster

with Cluster() as cluster:
    client = cluster.client()
    for keys in (20, 10):
        client.table("default").set_many([(str(key), b"value") for key in range(keys)], w=3)
        path, manifest = make_backup(client, Path("backups"), "test")
tomorrow = datetime.now(UTC) + timedelta(days=1)
with closing(BackupRepository(path.parent, manifest.cluster, lambda: tomorrow)) as repository:
    remove_older(repository, timedelta(hours=1))
print([file.stem > path.stem for file in path.parent.glob("*.old")])
"""


def test_windows_compacts_the_data_of_an_expired_backup(tmp_path, monkeypatch):
    imitate("win32", monkeypatch)
    assert python("-c", PRUNING, cwd=tmp_path) == "[True]\n"


def test_windows_passes_the_portable_tests(monkeypatch):
    imitate("win32", monkeypatch)
    plugins = ["--disable-plugin-autoload", "-p", "kvorum", "-p", "timeout"]
    python("-m", "pytest", *plugins, "--noconftest", "--timeout=0", "tests/portable", cwd=ROOT)


def test_commands_that_start_nodes_recommend_wsl_on_windows(monkeypatch):
    imitate("win32", monkeypatch)
    names = [
        name
        for name, command in NAMES.items()
        if isinstance(command, Command) and command.needs_posix
    ]
    assert {"up", "serve", "demo"} <= set(names)
    for name in names:
        message = kvorum(*name.split(), code=2)
        assert_mentions(message, f"kvorum {name}", "Linux", "macOS", "WSL")
    program = "from kvorum.testing import Processes\nwith Processes(): pass"
    assert_mentions(python("-c", program, code=1), "WSL", "container")
