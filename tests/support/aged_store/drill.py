"""Runs the drill: ages one node's store, and then takes the node through each kind of work."""

import json
import os
import subprocess
import time
from contextlib import ExitStack
from unittest import mock

from kvorum.client.net.addresses import Address
from tests.support.aged_store.clients import TIMEOUT_SECONDS, Clients
from tests.support.aged_store.contents import LARGE_VALUE_BYTES, MB, Contents
from tests.support.command_line import kvorum
from tests.support.processes.cluster import running_cluster
from tests.support.processes.ports import free_port_range
from tests.support.waiting import wait_until

# The share of its disk that an engine's files may fill, by "Disk size" in ``production.md``.
PLANNED_SHARES = {"lmdb": 0.6, "rocksdb": 0.3}
# The size of the dropped table. A node compacts its files when a fifth of its data is gone, so only
# a smaller drop leaves free pages. On RocksDB, a large drop would leave a conversion spare room.
DROPPED_SHARES = {"lmdb": 0.15, "rocksdb": 0.02}
LOADING_DISK_BYTES = 1 << 36  # A tmpfs takes memory only for its contents.
SETTINGS = {
    # The write buffer is scaled down with the data, so that a delayed flush soon fills it.
    "flush_bytes": 2 * MB,
    "overlay_bytes_max": 16 * MB,
    # On a busy machine, background work would otherwise get less time, and the drill would crawl.
    "background_share_min_percent": 40,
    "background_share_moves_percent": 40,
}
SCRUB_INTERVAL_SECONDS = 2
STALL_SECONDS = 1.5
WRITES_AFTER_STEP = 20
STEP_SECONDS_MAX = 600


def run_drill(engine, size, seed, report):
    """Raise an error if a request fails or a record is wrong. Return the number of writes."""
    with ExitStack() as stack:
        cluster = stack.enter_context(
            running_cluster(1, engine, SETTINGS, partitions=size.partitions)
        )
        client = stack.enter_context(cluster.connect(timeout_seconds=TIMEOUT_SECONDS))
        contents = Contents(size)
        drill = Drill(cluster, client, contents, Clients(cluster, contents, seed))
        stack.callback(drill.remove_disks)
        report(drill.age())
        with drill.clients as clients:
            for step in drill.steps:
                began, writes = time.monotonic(), clients.writes
                step()
                clients.wait_for(WRITES_AFTER_STEP)
                drill.check_nodes()
                seconds, writes = time.monotonic() - began, clients.writes - writes
                report(f"{step.__name__.replace('_', ' ')}: {writes:,} writes in {seconds:.0f} s")
        report(clients.describe_fallbacks())
        contents.check(client)
        drill.check_nodes()
        return clients.writes


class Drill:
    def __init__(self, cluster, client, contents, clients):
        self._cluster = cluster
        self._client = client
        self._contents = contents
        self.clients = clients
        self._node = cluster.processes["a"]
        self._disks = []
        self._disk_bytes = LOADING_DISK_BYTES
        self.steps = (
            self.scrub,
            self.crash,
            self.back_up,
            self.join,
            self.stall,
        )

    def _add_disk(self, name):
        folder = self._cluster.folder / name
        folder.mkdir(exist_ok=True)
        options = f"size={self._disk_bytes},mode=700"
        subprocess.run(["mount", "-t", "tmpfs", "-o", options, "none", folder], check=True)
        self._disks.append(folder)

    def remove_disks(self):
        for node in self._cluster.processes.values():
            node.kill()
        for folder in self._disks:
            subprocess.run(["umount", folder], check=True)

    def _status(self):
        return self._client.status("a")

    def _wait_until(self, condition, problem):
        wait_until(lambda: self.clients.raise_failure() or condition(), problem, STEP_SECONDS_MAX)

    def _restart(self, stop):
        with self.clients.during_restart():
            stop()
            self._cluster.start_again("a")

    def _run(self, *words):
        result = kvorum(*words, "--json")
        assert result.code == 0, result.err
        return json.loads(result.out)

    def age(self):
        """Load the store, and then shrink its disk to the planned size. Return a description."""
        self._node.stop()
        self._add_disk("a")
        self._cluster.start_again("a")
        engine = self._cluster.engine
        dropped = self._contents.load(self._client, DROPPED_SHARES[engine])
        self._wait_until(
            lambda: self._status().counters["dropped_records"] >= dropped,
            "the records of the dropped table remain",
        )
        self._restart(self._node.stop)  # A start flushes the drop.
        if engine == "lmdb":
            self._wait_until(
                lambda: self._status().reusable_bytes > dropped * LARGE_VALUE_BYTES // 2,
                "the dropped table has left no free pages",
            )
        status = self._status()
        self._disk_bytes = int(status.engine_bytes / PLANNED_SHARES[engine])
        options = f"remount,size={self._disk_bytes}"
        subprocess.run(["mount", "-o", options, self._node.data], check=True)
        return (
            f"{status.tables} tables with {status.records:,} records and {status.data_bytes // MB} "
            f"MB, in {status.engine_bytes // MB} MB of files with {status.reusable_bytes // MB} MB "
            f"free, on a disk of {self._disk_bytes // MB} MB"
        )

    def _wait_until_all_records_are_read(self):
        def has_read_all():
            status = self._status()
            return status.counters["records_scanned"] >= status.records

        self._wait_until(has_read_all, "the node does not verify its records")

    def scrub(self):
        with mock.patch.dict(os.environ, KVORUM_SCRUB_INTERVAL_S=str(SCRUB_INTERVAL_SECONDS)):
            self._restart(self._node.stop)
        self._wait_until_all_records_are_read()

    def crash(self):
        self._restart(self._node.kill)
        self._wait_until_all_records_are_read()

    def back_up(self):
        location = str(self._cluster.folder / "backup")
        self._run("backup", location, "--nodes", self._node.address)
        self._run("backup", "verify", location)

    def join(self):
        def has_moved():
            entries = self._client.learn_topology().partitions
            owners = {owner for entry in entries for owner in entry.owners}
            return len(owners) == 2 and not any(one.others or one.keepers for one in entries)

        self._add_disk("b")
        self._cluster.add_node("b", Address("127.0.0.1", free_port_range(1)))
        self._cluster.wait_until_ready()
        self._wait_until(has_moved, "the partitions do not move to the new node")

    def stall(self):
        """Freeze each node until its peer responds in its place, as it does beside a busy disk."""
        for node in self._cluster.processes.values():
            node.pause()
            try:
                time.sleep(STALL_SECONDS)
            finally:
                node.resume()
            self.clients.wait_for(WRITES_AFTER_STEP)

    def check_nodes(self):
        for name in self._cluster.processes:
            status = self._client.status(name)
            assert status.writable, status.unwritable_reason
            assert not status.damage
            assert not status.counters["leaves_mended"]
