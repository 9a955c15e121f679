"""A node accounts for its space alike on ext4, XFS and btrfs, and warns about risky setups."""

import os
import shutil
import subprocess
import time
from contextlib import contextmanager
from functools import partial
from types import SimpleNamespace

import pytest

from kvorum.base.config import NodeConfig
from kvorum.base.operating_system import copies_on_write, file_system_type
from kvorum.client.results import Stored
from kvorum.errors import Overloaded
from kvorum.server.disk import ballast, datadir
from tests.support.command_line import kvorum
from tests.support.members import some_topology
from tests.support.processes.cluster import running_cluster
from tests.support.processes.disks import Disk
from tests.support.requirements import requires
from tests.support.waiting import wait_for

pytestmark = requires("loop-mounts")

MB = 1 << 20
DISK_BYTES = 200 * MB
TOPOLOGY = some_topology()


@contextmanager
def mounted(file_system, parent, size=DISK_BYTES):
    folder, image = parent / file_system, parent / "image"
    folder.mkdir()
    disk = Disk(image, folder, size, file_system)
    disk.mount()
    try:
        yield folder
    finally:
        disk.unmount()
        image.unlink()


@contextmanager
def opened(data):
    found = datadir.open_data(TOPOLOGY, TOPOLOGY.members[0], data, "lmdb", NodeConfig())
    try:
        yield found
    finally:
        found.close(0)


def percent_used(folder, engine):
    """Store 70 MB on a node, and return their share of the disk according to its status."""

    def use_folder(cluster):
        cluster.data_dir("a").symlink_to(folder)

    with running_cluster(1, engine, prepare=use_folder) as cluster, cluster.connect() as client:
        for batch in range(70):
            values = {f"{batch} {number}": os.urandom(200_000) for number in range(5)}
            wait_for("room in the write buffer", partial(write, client, values))
        # The output of a running compaction would count as neither used nor free.
        wait_for("the end of flushes and compactions", partial(is_at_rest, folder), 60)
        status = client.status("a")
    stored = status.used_bytes - status.reusable_bytes
    return 100 * stored / (status.used_bytes + status.disk_free_bytes)


def is_at_rest(folder):
    def state():
        subprocess.run(["sync", "-f", folder], check=True)  # btrfs counts blocks at its commits.
        return shutil.disk_usage(folder).free // MB, sorted(folder.rglob("*"))

    before = state()
    time.sleep(2)
    return state() == before


def write(client, values):
    results = client.table("default").set_many(values, return_exceptions=True)
    assert all(isinstance(result, Stored | Overloaded) for result in results)
    return all(isinstance(result, Stored) for result in results)


@pytest.mark.long
@requires("xfs", "btrfs")
@pytest.mark.parametrize("engine", ["lmdb", "rocksdb"])
def test_disk_use_is_within_five_points_of_that_on_ext4(engine, tmp_path):
    with mounted("ext4", tmp_path, 300 * MB) as folder:
        size = shutil.disk_usage(folder).free
        expected = percent_used(folder, engine)
    assert 23 < expected < 35
    for file_system in ("xfs", "btrfs"):
        with mounted(file_system, tmp_path, size) as folder:
            assert percent_used(folder, engine) == pytest.approx(expected, abs=5)


@requires("btrfs")
def test_new_files_on_btrfs_are_overwritten_in_place_and_old_ones_can_be_converted(
    tmp_path, monkeypatch
):
    with mounted("btrfs", tmp_path) as folder:
        subprocess.run(["btrfs", "-q", "subvolume", "create", folder / "volume"], check=True)
        data = folder / "volume" / "data"
        with monkeypatch.context() as earlier_release:
            earlier_release.setattr(datadir, "disable_copy_on_write", lambda _: None)
            with opened(data) as old:
                old.store.buffer.put(b"\1key", b"value")
                old.store.buffer.end_turn()
        with opened(data):
            assert "data.mdb" in datadir.file_system_warning(data, "lmdb")
        for engine in ("sqlite", "lmdb"):
            assert kvorum("migrate-engine", str(data), "--to", engine).code == 0
        with opened(data) as converted:
            assert converted.store.buffer.get(b"\1key") == b"value"
            assert not datadir.file_system_warning(data, "lmdb")
        with opened(folder / "new"):
            files = [*(folder / "new").glob("*/*.mdb"), *(folder / "new").glob("*/*.kvl")]
            assert len(files) == 3
            assert not any(map(copies_on_write, files))


@pytest.mark.parametrize(
    ("file_system", "named"), [("zfs", "ZFS"), ("nfs4", "nfs4"), ("xfs", ""), ("", "")]
)
def test_only_risky_file_systems_get_a_warning(file_system, named, tmp_path, monkeypatch):
    monkeypatch.setattr(datadir, "file_system_type", lambda _: file_system)
    warning = datadir.file_system_warning(tmp_path, "lmdb")
    assert named in warning if named else not warning


@pytest.mark.parametrize("file_system", ["ext3", "ext4"])
def test_ballast_takes_space_with_or_without_fallocate(file_system, tmp_path):
    with mounted(file_system, tmp_path) as folder:
        assert file_system_type(folder) == file_system
        keeper, before = ballast.Ballast(folder, SimpleNamespace()), shutil.disk_usage(folder).free
        for size in (4 * MB, 8 * MB):
            keeper._resize(size)
            assert before - shutil.disk_usage(folder).free == pytest.approx(size, rel=0.1)
        keeper._resize(2 * DISK_BYTES)
        assert before - shutil.disk_usage(folder).free < 9 * MB, "a failure returns the space"
