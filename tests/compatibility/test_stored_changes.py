"""Stored changes survive a rolling upgrade, the replacement of all disks, and the way back."""

import shutil

import pytest

from tests.compatibility.release_order import EARLIER_SUPPORTED
from tests.support.processes.cluster import running_cluster
from tests.support.waiting import wait_until

KEYS = [b"k%02d" % number for number in range(20)]
VALUE_BYTES = 900_000  # Together, the values make the nodes compact their log at once.


@pytest.mark.long
@pytest.mark.parametrize("earlier", EARLIER_SUPPORTED, ids=lambda release: release.name)
def test_upgraded_nodes_copy_missing_changes_which_the_release_can_read(earlier, source_of):
    def restart(name, release=False, wipe=False):
        cluster.processes[name].stop()
        if wipe:
            shutil.rmtree(cluster.data_dir(name))
        with pytest.MonkeyPatch.context() as environment:
            if release:
                environment.setenv("PYTHONPATH", str(source_of(earlier)))
            cluster.start_again(name)
        cluster.wait_until_ready(whole=True)
        wait_until(lambda: not status(name).logs_behind, f"{name} does not catch up")

    def status(name):
        with cluster.connect(name) as client:
            return client.status(name)

    def wait_for_changes(name):
        wait_until(lambda: status(name).change_bytes > VALUE_BYTES, f"{name} has no changes")

    with running_cluster(3, "lmdb", partitions=4) as cluster:
        for name in "abc":
            restart(name, release=True)
        with cluster.connect() as client:
            client.create_table("orders", resolution="atomic")
            for key in KEYS:
                client.table("orders").put("cart", bytes(VALUE_BYTES), sort_key=key)
        for name in "abc":
            wait_for_changes(name)
        restart("a", release=True, wipe=True)
        for name in "abc":
            restart(name)
        wait_for_changes("a")
        for name in "bc":
            restart(name, wipe=True)
        for name in "abc":
            restart(name, release=True)
        with cluster.connect() as client:
            table = client.table("orders")
            with table.changes("new", timeout_seconds=2) as feed:
                assert [change.sort_key for change in feed] == KEYS
