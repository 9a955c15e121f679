"""A release opens a data directory of the current code, and the current code then takes it back."""

import os
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from kvorum.base.config import NodeConfig
from kvorum.model.cluster.topology import ENTROPY_BYTES, Member, founding_view, make_topology
from kvorum.server.disk.datadir import open_data
from tests.compatibility.old_writer import write_keys
from tests.compatibility.release_order import SUPPORTED
from tests.support.processes.cluster import RunningCluster
from tests.support.processes.ports import free_port_range
from tests.support.waiting import wait_until

RECORDS = 60


def put_and_kill(cluster: RunningCluster, keys: range, value: str) -> None:
    write_keys(cluster.addresses[0], 1, [f"key {key}" for key in keys], value * 200)
    cluster.kill("a")


@pytest.mark.long
@pytest.mark.parametrize("release", SUPPORTED, ids=lambda path: path.name)
def test_merkle_leaves_are_correct_after_a_release_has_changed_the_records(
    release: Path, source_of: Callable[[Path], Path], tmp_path: Path
) -> None:
    """The stored summary remains valid, because the release keeps it up to date."""
    member = Member(1, "a", "127.0.0.1", free_port_range(1))
    topology = founding_view(make_topology((member,), 1, 16, os.urandom(ENTROPY_BYTES)))
    settings, folder = tmp_path / "settings.toml", tmp_path / "cluster"
    settings.write_text("flush_bytes = 10_000\n")
    folder.mkdir()

    def has_summary(data: Path) -> bool:
        copy = shutil.copytree(data, tmp_path / "copy")
        opened = open_data(topology, member, copy, "lmdb", NodeConfig())
        opened.close(0)
        shutil.rmtree(copy)
        return opened.store.summary is not None

    with RunningCluster(topology, folder, "lmdb", ["--config", str(settings)]) as cluster:
        node = cluster.processes["a"]
        node.start()
        put_and_kill(cluster, range(RECORDS), "current")
        assert has_summary(node.data)
        with pytest.MonkeyPatch.context() as environment:
            environment.setenv("PYTHONPATH", str(source_of(release)))
            node.start()
            put_and_kill(cluster, range(RECORDS // 2, 2 * RECORDS), "release")
        assert has_summary(node.data)
        node.start()
        cluster.wait_until_ready(whole=True)
        with cluster.connect() as client:
            table = client.table("default")
            wait_until(
                lambda: client.status("a").counters["records_scanned"] >= 2 * RECORDS,
                "the node has not read all records",
            )
            assert not client.status("a").counters["leaves_mended"]
            for key in range(2 * RECORDS):
                writer = b"current" if key < RECORDS // 2 else b"release"
                assert table.get(f"key {key}").value == writer * 200
