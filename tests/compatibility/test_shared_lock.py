"""Clients of earlier releases share a lock with current ones: one holder, and a turn for each."""

import os
import subprocess
import sys

import pytest

from tests.compatibility.release_order import release_named
from tests.support.processes.cluster import running_cluster

pytestmark = pytest.mark.long

# Takes the lock in a loop until every worker has had five turns beside the others.
WORKER = """
import kvorum, os, sys, time
address, folder, name, *names = sys.argv[1:]
def turns(name):
    return os.path.getsize(f"{folder}/{name}") if os.path.exists(f"{folder}/{name}") else -1
with kvorum.connect(address) as client, open(f"{folder}/{name}", "wb", 0) as own:
    while min(map(turns, names)) < 5:
        with client.lock("job", timeout_seconds=120):
            os.mkdir(f"{folder}/held")  # Fails if there is a second holder.
            time.sleep(0.1)
            if min(map(turns, names)) >= 0:
                own.write(b".")
            os.rmdir(f"{folder}/held")
"""


@pytest.fixture(scope="module")
def address():
    with running_cluster(1) as cluster:
        yield cluster.processes["a"].address


@pytest.mark.parametrize("name", ["0.4.0", "0.5.0"])
def test_old_and_new_clients_that_loop_all_get_turns(name, source_of, tmp_path, address):
    old = os.environ | {"PYTHONPATH": str(source_of(release_named(name)))}
    environments = {"old": old, "new": None, "other": None}
    workers = [
        subprocess.Popen(
            [sys.executable, "-c", WORKER, address, tmp_path, worker, *environments],
            env=environment,
        )
        for worker, environment in environments.items()
    ]
    try:
        assert [worker.wait(150) for worker in workers] == [0, 0, 0]
    finally:
        for worker in workers:
            worker.kill()
            worker.wait()
