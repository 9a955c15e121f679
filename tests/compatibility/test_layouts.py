"""The cluster of a release keeps its layout until it is converted, and can be rolled back."""

import json
import os
import shutil
import subprocess
import sys

import pytest

from kvorum.client.net.addresses import Address
from kvorum.model.cluster.topology import ENTROPY_BYTES, Member, founding_view, make_topology
from tests.compatibility.release_order import SUPPORTED, release_named
from tests.support.command_line import kvorum
from tests.support.mentions import assert_mentions
from tests.support.processes.cluster import RunningCluster
from tests.support.processes.ports import free_port_range
from tests.support.processes.writers import Writers
from tests.support.waiting import wait_until

pytestmark = pytest.mark.long

LAST_WITHOUT_LAYOUTS = release_named("0.5.0")
FORMATS = {"ring": 1, "table": 3}
NAMES = "abc"
VALUES = {f"key {number}": b"%d" % number * 20 for number in range(300)}

# Current clients refuse the nodes of 0.5.0, so these programs run with the client of that release.
CONNECT = f"""
import kvorum, sys
client, values = kvorum.connect(sys.argv[1].split(","), timeout_seconds=60), {VALUES}
"""
FILL_TABLES = """
for table, resolution in (("kept", "atomic"), ("dropped", "lww")):
    client.create_table(table, resolution=resolution)
    client.table(table).set_many(values)
"""
CHECK_REPLICAS = """
for name in "abc":
    copies = client.local_get_many("kept", list(values), node=name)
    assert [copy.values[0] for copy in copies] == list(values.values())
    status = client.status(name)
    assert not status.damage
    assert not status.counters["leaves_mended"]
"""


@pytest.fixture
def cluster(tmp_path):
    port = free_port_range(len(NAMES))
    members = tuple(Member(at + 1, name, "127.0.0.1", port + at) for at, name in enumerate(NAMES))
    topology = founding_view(make_topology(members, 3, 16, os.urandom(ENTROPY_BYTES)))
    settings, folder = tmp_path / "settings.toml", tmp_path / "cluster"
    settings.write_text("flush_bytes = 20_000\n")
    folder.mkdir()
    with RunningCluster(topology, folder, "lmdb", ["--config", str(settings)]) as running:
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


def run_unsupported_release(cluster, source, program):
    """Start all nodes with the code in ``source``, run a program with it, and stop the nodes."""
    for node in cluster.processes.values():
        start(node, source)
    nodes, environment = ",".join(cluster.addresses), os.environ | {"PYTHONPATH": str(source)}
    for arguments in (
        ["-m", "kvorum", "status", "--check", "--wait", "1min", "--nodes", nodes],
        ["-c", CONNECT + program, nodes],
    ):
        subprocess.run([sys.executable, *arguments], env=environment, check=True)
    assert [node.stop() for node in cluster.processes.values()] == [0] * len(NAMES)


def restart(cluster, names, source=None):
    for name in names:
        cluster.processes[name].stop()
        start(cluster.processes[name], source)
        cluster.wait_until_ready(whole=True)


def replace_disk(cluster, name):
    cluster.processes[name].stop()
    shutil.rmtree(cluster.data_dir(name))
    restart(cluster, name)


def formats(cluster):
    files = [cluster.data_dir(name) / "store" / "identity" for name in cluster.processes]
    return {json.loads(file.read_text().splitlines()[0])["format"] for file in files}


def convert(cluster, layout):
    return kvorum("convert-layout", "--to", layout, "--nodes", ",".join(cluster.addresses))


def drop(client, table, names):
    """Drop a table with ``VALUES``, and wait until some nodes have removed its records."""
    client.drop_table(table)
    wait_until(
        lambda: all(
            client.status(name).counters["dropped_records"] >= len(VALUES) for name in names
        ),
        "the records of the dropped table remain",
    )


@pytest.mark.timeout(300)
def test_cluster_is_converted_and_rolled_back_without_losing_a_write(cluster, source_of):
    """All nodes are stopped for the upgrade and the rollback, as in ``deploy/early-builds.md``."""
    old = source_of(LAST_WITHOUT_LAYOUTS)
    run_unsupported_release(cluster, old, FILL_TABLES)
    found(cluster, None)

    with Writers(cluster, count=1, durability="quorum") as writers:
        replace_disk(cluster, "c")
        assert formats(cluster) == {1}

        assert convert(cluster, "table").code == 0
        assert formats(cluster) == {3}
        with cluster.connect() as client:
            drop(client, "dropped", "ab")
        refused = cluster.processes["a"]
        refused.kill()
        start(refused, old)
        assert refused.wait() == 2
        assert_mentions(refused.log_tail(), "format 3", "newer")
        restart(cluster, "a")
        replace_disk(cluster, "c")
        assert formats(cluster) == {3}

        assert convert(cluster, "ring").code == 0
        replace_disk(cluster, "c")
        assert formats(cluster) == {1}
        writers.wait_for(20)

    cluster.kill("b")
    assert [cluster.processes[name].stop() for name in "ac"] == [0, 0]
    run_unsupported_release(cluster, old, CHECK_REPLICAS)
    found(cluster, None)
    writers.check_promises()


@pytest.mark.timeout(300)
@pytest.mark.parametrize("layout", FORMATS)
@pytest.mark.parametrize("release", SUPPORTED, ids=lambda release: release.name)
def test_cluster_in_either_layout_is_upgraded_and_rolled_back_without_losing_a_write(
    release, layout, cluster, source_of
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
        assert formats(cluster) == {FORMATS[layout]}

    found(cluster, old)
    with cluster.connect(timeout_seconds=60) as client:
        for table, resolution in (("atomic", "atomic"), ("lww", "lww"), ("dropped", "lww")):
            client.create_table(table, resolution=resolution)
            client.table(table).set_many(VALUES)
    cluster.convert_layout(layout)

    with Writers(cluster, count=1, durability="quorum") as writers:
        cluster.kill("a")  # Each release must also replay the other's write-ahead log.
        for name in NAMES:
            restart_and_write(name)
        with cluster.connect(timeout_seconds=60) as client:
            drop(client, "dropped", "b")
        cluster.kill("b")
        for name in "bac":
            restart_and_write(name, old)

    writers.check_promises()
    with cluster.connect(timeout_seconds=60) as client:
        assert {table.name for table in client.tables()} == {"default", "atomic", "lww"}
        for table in ("atomic", "lww"):
            listed = {key.decode(): one.value for key, one in client.table(table).items()}
            assert listed == expected
        for status in client.statuses().values():
            assert (status.layout, status.converted_percent) == (layout, -1)
            assert not status.damage
            assert not status.counters["leaves_mended"]


@pytest.mark.parametrize("release", SUPPORTED, ids=lambda release: release.name)
def test_new_disk_and_new_node_adopt_the_ring_layout_of_a_release(release, cluster, source_of):
    found(cluster, source_of(release))
    cluster.convert_layout("ring")
    with cluster.connect(timeout_seconds=60) as client:
        client.table("default").set_many(VALUES)
        replace_disk(cluster, "c")
        wait_until(lambda: client.status("c").layout != "undecided", "c adopts no layout")
        cluster.add_node("d", Address("127.0.0.1", free_port_range(1)))
        cluster.wait_until_ready()
        client.learn_topology()
        wait_until(lambda: client.status("d").layout != "undecided", "d adopts no layout")
        assert [client.status(name).layout for name in "cd"] == ["ring", "ring"]
    assert formats(cluster) == {FORMATS["ring"]}
