"""A release opens a data directory of the current code, and the current code then takes it back."""

import os
import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from kvorum.base.config import NodeConfig
from kvorum.model.cluster.topology import ENTROPY_BYTES, Member, founding_view, make_topology
from kvorum.model.keyspace import BEYOND_MISSED, SPACE_MISSED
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


@pytest.mark.long
@pytest.mark.parametrize("release", SUPPORTED, ids=lambda path: path.name)
def test_release_ignores_the_lists_of_missed_keys(
    release: Path, source_of: Callable[[Path], Path], tmp_path: Path
) -> None:
    """The lists lack the release's writes afterwards, which the Merkle comparison must find."""
    members = tuple(
        Member(number, name, "127.0.0.1", free_port_range(1)) for number, name in enumerate("ab", 1)
    )
    topology = founding_view(make_topology(members, 2, 16, os.urandom(ENTROPY_BYTES)))
    settings, folder = tmp_path / "settings.toml", tmp_path / "cluster"
    settings.write_text("flush_bytes = 10_000\n")
    folder.mkdir()

    def missed_rows(data: Path) -> int:
        copy = shutil.copytree(data, tmp_path / "copy")
        opened = open_data(topology, members[0], copy, "rocksdb", NodeConfig())
        rows = opened.store.scan(SPACE_MISSED, BEYOND_MISSED, 10 * RECORDS)
        opened.close(0)
        shutil.rmtree(copy)
        return len(rows)

    with RunningCluster(topology, folder, "rocksdb", ["--config", str(settings)]) as cluster:
        node = cluster.processes["a"]
        cluster.start_again("a", "b")
        cluster.wait_until_ready(whole=True)
        cluster.kill("b")
        put_and_kill(cluster, range(RECORDS), "current")
        assert missed_rows(node.data) > 1
        with pytest.MonkeyPatch.context() as environment:
            environment.setenv("PYTHONPATH", str(source_of(release)))
            node.start()
            put_and_kill(cluster, range(RECORDS // 2, 2 * RECORDS), "release")
        assert missed_rows(node.data) > 1
        cluster.start_again("a", "b")
        cluster.wait_until_ready(whole=True)
        with cluster.connect("a") as client:
            wait_until(
                lambda: not client.status("a").peers[0].missed_writes, "keys are still listed"
            )
            assert not client.status("a").counters["leaves_mended"]
        cluster.kill("a")
        with cluster.connect("b") as client:
            table = client.table("default")
            for key in range(2 * RECORDS):
                writer = b"current" if key < RECORDS // 2 else b"release"
                assert table.get(f"key {key}", r=1).value == writer * 200
