"""A cluster of 0.5.0 is upgraded, converted, converted back and rolled back, all under load."""

import json
import os
import shutil

import pytest

from kvorum.model.cluster.topology import ENTROPY_BYTES, Member, founding_view, make_topology
from tests.compatibility.release_order import RELEASES
from tests.support.command_line import kvorum
from tests.support.mentions import assert_mentions
from tests.support.processes.cluster import RunningCluster
from tests.support.processes.ports import free_port_range
from tests.support.processes.writers import Writers
from tests.support.waiting import wait_until

pytestmark = pytest.mark.long

(LAST_WITHOUT_LAYOUTS,) = (release for release in RELEASES if release.name == "0.5.0")
NAMES = "abc"
VALUES = {f"key {number}": b"%d" % number * 20 for number in range(300)}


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
    files = [cluster.data_dir(name) / "store" / "identity" for name in NAMES]
    return {json.loads(file.read_text().splitlines()[0])["format"] for file in files}


def convert(cluster, layout):
    return kvorum("convert-layout", "--to", layout, "--nodes", ",".join(cluster.addresses))


def test_cluster_is_converted_and_rolled_back_without_losing_a_write(cluster, source_of):
    old = source_of(LAST_WITHOUT_LAYOUTS)
    for node in cluster.processes.values():
        start(node, old)
    cluster.wait_until_ready(whole=True)
    with cluster.connect(timeout_seconds=60) as client:
        for table, resolution in (("kept", "atomic"), ("dropped", "lww")):
            client.create_table(table, resolution=resolution)
            client.table(table).set_many(VALUES)

    with Writers(cluster, count=1, durability="quorum") as writers:
        restart(cluster, "ab")
        assert_mentions(convert(cluster, "table").err, "node c", "0.5.0")
        restart(cluster, "c")
        assert formats(cluster) == {1}

        assert convert(cluster, "table").code == 0
        assert formats(cluster) == {3}
        with cluster.connect() as client:
            client.drop_table("dropped")
            wait_until(
                lambda: all(
                    client.status(name).counters["dropped_records"] >= len(VALUES) for name in "ab"
                ),
                "the records of the dropped table remain",
            )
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
        cluster.kill("b")
        restart(cluster, "bac", old)
        writers.wait_for(20)

    writers.check_promises()
    with cluster.connect() as client:
        for name in NAMES:
            copies = client.local_get_many("kept", list(VALUES), node=name)
            assert [copy.values[0] for copy in copies] == list(VALUES.values())
            status = client.status(name)
            assert not status.layout, "only the release reports none"
            assert not status.damage
            assert not status.counters["leaves_mended"]
