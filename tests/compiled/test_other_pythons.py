"""A user's first steps on conda-forge's Python, which lacks calls that Debian's has."""

import json

import pytest

from tests.support.processes.installations import Environment, copy_working_tree
from tests.support.requirements import CONDA_PYTHON, requires

pytestmark = [requires("conda-python"), pytest.mark.timeout(900)]

SECURE_CLUSTER = """
import asyncio, os, subprocess, sys
import kvorum
from kvorum.local.child_processes import LocalCluster
from kvorum.testing.processes import running

def command(*words):
    subprocess.run([sys.executable, "-m", "kvorum", *words], check=True, stdout=subprocess.DEVNULL)

async def read():
    async with kvorum.aconnect() as client:
        return await client.table("default")["key"]

command("secure", "init", "cluster.pem")
secure = os.environ["KVORUM_SECURE"] = os.path.abspath("cluster.pem")
with running(LocalCluster, 3, "lmdb", secure=secure, http=True, admin=True) as cluster:
    os.environ["KVORUM_NODES"] = ",".join(cluster.addresses)
    with kvorum.connect() as client, client.lock("job"):
        client.table("default")["key"] = b"value"
    command("status")
    command("backup", "backups")
    command("backup", "verify", "backups")
    print(asyncio.run(read()).decode())
"""


def test_python_from_conda_forge_runs_the_demo_and_a_secure_cluster(tmp_path, monkeypatch):
    monkeypatch.delenv("PYTHONPATH", raising=False)
    environment = Environment(tmp_path / "environment", CONDA_PYTHON)
    environment.pip("install", f"{copy_working_tree(tmp_path / 'clone')}[secure]")
    result = json.loads(environment.run(environment.kvorum, "demo", "--json", "--records", "500"))
    assert (result["acknowledged"], result["lost"], result["differing"]) == (500, 0, 0)
    assert environment.run(environment.python, "-c", SECURE_CLUSTER) == "value\n"
