"""The data directories and the backup folder that a release leaves in a cluster of two regions.

``make.py`` lets the release's own nodes write the sample, and ``test_regions.py`` opens it with
today's nodes. Node ``a`` is the primary region ``eu``, and node ``b`` is the region ``us``. Each of
them holds a write that the other has not received, because the other was down at the time.
"""

import contextlib
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import kvorum
from kvorum.backup.formats.manifest import read_manifest
from kvorum.backup.pruning.retention import remove_older
from kvorum.backup.repository import BackupRepository, backups_in
from tests.compatibility.features import IN_THE_PAST, PastNodes
from tests.support.waiting import wait_until

REGIONS = {"a": "eu", "b": "us"}
BACKUP_DAYS = (0, 2, 4)  # The first backup is pruned after the last one has been made.
MINUTES_PER_DAY = 24 * 60
END_MINUTES = BACKUP_DAYS[-1] * MINUTES_PER_DAY


class PastRegions(PastNodes):
    """Two regions of one node each, with clocks that show a time in 2016."""

    def found(self) -> None:
        members = [
            f"--node={name}={address},region={REGIONS[name]}"
            for name, address in zip(REGIONS, self.addresses, strict=True)
        ]
        self.run("init", "topology.json", *members, "--n=1", "--partitions=16")

    def run(self, *words: str) -> None:
        """Run a command with the real clock."""
        subprocess.run([sys.executable, "-m", "kvorum", *words], cwd=self.folder, check=True)

    def start(self, names: str = "ab") -> None:
        for name in names:
            kvorum_in_2016 = [sys.executable, "-c", IN_THE_PAST, str(self._behind)]
            serve = ["serve", "--name", name, "--topology", "topology.json", "--data", name]
            self.processes[name] = subprocess.Popen([*kvorum_in_2016, *serve], cwd=self.folder)

    def shut_down(self, name: str) -> None:
        self.processes[name].terminate()
        assert self.processes[name].wait() == 0

    def connect(self) -> kvorum.Client:
        return kvorum.connect(self.addresses)

    def wait_until_replicated(self) -> None:
        """Wait until both nodes have a complete replica of all 16 partitions."""
        with self.connected() as client:
            wait_until(
                lambda: all(client.status(name).whole == b"\xff\xff" for name in REGIONS),
                "a region is not fully replicated",
            )

    @contextlib.contextmanager
    def client_of(self, name: str) -> Iterator[kvorum.Client]:
        """Return a client that uses one node only, as soon as that node serves reads."""
        address = self.addresses["ab".index(name)]

        def serves_reads() -> bool:
            with contextlib.suppress(kvorum.KvorumError), kvorum.connect(address) as client:
                return not client.status(name).partitions_not_ready
            return False

        wait_until(serves_reads, f"node {name} does not serve reads")
        with kvorum.connect(address, only_given=True) as client:
            yield client


def write_regions(folder: Path) -> None:
    """Write the sample into ``folder``: the data directories ``a`` and ``b``, and ``backups``."""
    PastRegions(folder, 0).found()
    for day in BACKUP_DAYS:
        nodes = PastRegions(folder, day * MINUTES_PER_DAY)
        nodes.move()
        nodes.start()
        try:
            nodes.wait_until_replicated()
            _write_one_day(nodes, day)
            nodes.run("backup", "backups", "--nodes", nodes.addresses[0])
            if day == BACKUP_DAYS[-1]:
                _let_the_regions_diverge(nodes)
            else:
                nodes.shut_down("a")
                nodes.shut_down("b")
        finally:
            nodes.stop()
    _prune_first_backup(folder / "backups")


def _prune_first_backup(folder: Path) -> None:
    """Prune as ``--keep`` does. The option itself removes nothing while the cluster is in 2016."""
    first, second, last = map(read_manifest, backups_in(folder))
    keep = last.ended - second.ended + (second.ended - first.ended) / 2
    with contextlib.closing(BackupRepository(folder, last.cluster, lambda: last.ended)) as target:
        assert remove_older(target, keep) == 1


def _write_one_day(nodes: PastRegions, day: int) -> None:
    with nodes.client_of("a") as eu, nodes.client_of("b") as us:
        eu.create_table("stock", resolution="atomic")
        eu.create_table("carts", resolution="map")
        for client, region in ((eu, "eu"), (us, "us")):
            client.table("default").set(f"{region} day {day}", b"book")
            client.table("stock", values=kvorum.JSON).add("pens", 1)
            client.maps("carts")["alice"][region] = day
        wait_until(lambda: eu.maps("carts")["alice"].read() == {"eu": day, "us": day}, "no write")
        time.sleep(1)  # Let the last writes reach both disks.


def _let_the_regions_diverge(nodes: PastRegions) -> None:
    nodes.shut_down("b")
    with nodes.client_of("a") as eu:
        eu.table("default").set("only in eu", b"lamp")
        eu.table("default").put("in both", b"eu", context=None)
        eu.table("stock", values=kvorum.JSON).add("pens", 10)
    nodes.shut_down("a")
    nodes.start("b")
    with nodes.client_of("b") as us:
        us.table("default").set("only in us", b"lamp")
        us.table("default").put("in both", b"us", context=None)
    nodes.processes["b"].kill()
