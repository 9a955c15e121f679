"""An upgrade converts old stores, and leaves those of the last release fit for a rollback."""

import os
import re
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from itertools import product
from threading import Event

import pytest

from kvorum.model.cluster.topology import ENTROPY_BYTES, Member, founding_view, make_topology
from tests.compatibility.release_order import EARLIER_SUPPORTED, release_named
from tests.support.old_stores import identity_of
from tests.support.processes.cluster import RunningCluster
from tests.support.processes.ports import free_port_range
from tests.support.processes.writers import Writers
from tests.support.waiting import wait_until

pytestmark = pytest.mark.long

NAMES = "abc"
VALUES = {f"key {number}": b"%d" % number * 20 for number in range(300)}
LAST_KEY = list(VALUES)[-1]  # No test changes its value.

# Current clients refuse old nodes, so this program runs with the client of their release.
FILL_TABLES = f"""
import kvorum, sys, time
client = kvorum.connect(sys.argv[1].split(","), timeout_seconds=60)
for table in ("atomic", "lww"):
    client.create_table(table, resolution=table)
    client.table(table).set_many({VALUES})
    # A write succeeds before the third replica has it.
    for name in "{NAMES}":
        while not all(one.values for one in client.local_get_many(table, {[*VALUES]}, node=name)):
            time.sleep(0.05)
"""


@pytest.fixture
def cluster(tmp_path):
    port = free_port_range(len(NAMES))
    members = tuple(Member(at + 1, name, "127.0.0.1", port + at) for at, name in enumerate(NAMES))
    topology = founding_view(make_topology(members, 3, 16, os.urandom(ENTROPY_BYTES)))
    settings, folder = tmp_path / "settings.toml", tmp_path / "cluster"
    settings.write_text("flush_bytes = 20_000\n")
    folder.mkdir()
    with RunningCluster(topology, folder, "", ["--config", str(settings)]) as running:
        yield running


def start(node, source=None):
    """Start a node with the code in ``source``, or else with the current code."""
    with pytest.MonkeyPatch.context() as environment:
        if source is not None:
            environment.setenv("PYTHONPATH", str(source))
        node.start()


def found(cluster, source):
    for node in cluster.processes.values():
        start(node, source)
    cluster.wait_until_ready(whole=True)


def run_unsupported_release(cluster, source, *programs):
    """Start all nodes with the code in ``source``, run Python with it, and stop the nodes."""
    for node in cluster.processes.values():
        start(node, source)
    nodes, environment = ",".join(cluster.addresses), os.environ | {"PYTHONPATH": str(source)}
    for arguments in (
        ["-m", "kvorum", "status", "--check", "--wait", "1min", "--nodes"],
        *programs,
    ):
        subprocess.run([sys.executable, *arguments, nodes], env=environment, check=True)
    assert [node.stop() for node in cluster.processes.values()] == [0] * len(NAMES)


def restart(cluster, names, source=None):
    for name in names:
        cluster.processes[name].stop()
        start(cluster.processes[name], source)
        cluster.wait_until_ready(whole=True)


def stores(cluster):
    """Return the engines and layouts that the identity files name."""
    identities = [identity_of(cluster.data_dir(name)) for name in cluster.processes]
    return {(identity.engine, identity.layout) for identity in identities}


def events(cluster, name):
    return re.findall(r"\bconversion_[a-z]+", cluster.processes[name].log.read_text())


def assert_intact(client):
    for status in client.statuses().values():
        assert not status.damage
        assert not status.counters["leaves_mended"]


@pytest.mark.timeout(300)
@pytest.mark.parametrize(
    ("release", "layout"), [("0.5.0", "ring"), ("0.8.0", "ring"), ("0.8.0", "table")]
)
def test_lmdb_cluster_is_converted_without_losing_a_record(release, layout, cluster, source_of):
    """All nodes are stopped for the upgrade, as in ``docs/operate/upgrade.md``."""
    programs = [["-c", FILL_TABLES]]
    if release == "0.8.0":
        programs.append(["-m", "kvorum", "convert-layout", "--to", layout, "--nodes"])
    run_unsupported_release(cluster, source_of(release_named(release)), *programs)
    assert stores(cluster) == {("lmdb", layout)}
    found(cluster, None)
    assert events(cluster, "b") == ["conversion_started", "conversion_finished"]
    assert stores(cluster) == {("rocksdb", "table")}
    with cluster.connect(timeout_seconds=60) as client:
        for name, table in product(NAMES, ("atomic", "lww")):
            copies = client.local_get_many(table, list(VALUES), node=name)
            assert [copy.values[0] for copy in copies] == list(VALUES.values())
        assert_intact(client)


@pytest.mark.timeout(300)
@pytest.mark.parametrize("release", EARLIER_SUPPORTED, ids=lambda release: release.name)
def test_cluster_is_upgraded_and_rolled_back_under_load_without_a_failed_request(
    release, cluster, source_of
):
    old, expected = source_of(release), dict(VALUES)
    unchanged = iter(VALUES)

    def restart_and_write(name, source=None):
        """Restart a node, and then overwrite and delete some of the oldest records."""
        restart(cluster, name, source)
        with cluster.connect(timeout_seconds=60) as client:
            for _ in range(10):
                changed, deleted = next(unchanged), next(unchanged)
                expected[changed] = b"changed"
                del expected[deleted]
                for table in ("atomic", "lww"):
                    client.table(table).set(changed, b"changed")
                    client.table(table).delete(deleted)
        writers.wait_for(20)

    def keep_reading():
        with cluster.connect(timeout_seconds=60) as client:
            while not is_over.wait(0.005):
                for table in ("atomic", "lww"):
                    assert client.table(table).get(LAST_KEY).value == VALUES[LAST_KEY]

    found(cluster, old)
    with cluster.connect(timeout_seconds=60) as client:
        for table in ("atomic", "lww"):
            client.create_table(table, resolution=table)
            client.table(table).set_many(VALUES)

    is_over = Event()
    with (
        Writers(cluster, count=1, durability="quorum", timeout_seconds=60) as writers,
        ThreadPoolExecutor(1) as threads,
        ExitStack() as stack,
    ):
        reads = threads.submit(keep_reading)
        stack.callback(is_over.set)
        cluster.kill("a")  # Each release must also replay the other's write-ahead log.
        for name in "abc":
            restart_and_write(name)
        wait_until(lambda: "upgrade_finished" in cluster.logs(), "the upgrade does not finish")
        cluster.kill("b")
        for name in "bac":
            restart_and_write(name, old)

    reads.result()
    assert writers.failed == []
    writers.check_promises()
    with cluster.connect(timeout_seconds=60) as client:
        for table in ("atomic", "lww"):
            listed = {key.decode(): one.value for key, one in client.table(table).items()}
            assert listed == expected
        assert {status.engine for status in client.statuses().values()} == {"rocksdb"}
        assert_intact(client)
