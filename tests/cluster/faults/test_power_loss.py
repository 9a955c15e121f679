"""Machines lose power: what was acknowledged as on disk is there, whatever else is gone.

Each such node has a file system of its own, ext4 in a file. Cut off without flushing its journal,
it keeps, of what was written, only what had been synced; mounted again it is what a disk is after a
power loss. ``kill -9`` cannot show this: the kernel lives on.

The node is stopped first, as power takes both at once: of a sync that is under way when the file
system is cut off, Linux says now and then that it has succeeded (6.18: in 15 of 400 tries of a
program that only appends and syncs), and nothing of it is there.

``KVORUM_POWER_CUTS`` has the whole cluster lose power more often.
"""

import fcntl
import os
import subprocess
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from shutil import copyfile
from struct import Struct
from tempfile import mkdtemp
from typing import Final

import pytest

from kvorum.model.quorum import DurabilityName
from tests.support.processes.broken_node import break_nodes
from tests.support.processes.cluster import RunningCluster, running_cluster
from tests.support.processes.writers import Writers
from tests.support.requirements import requires
from tests.support.waiting import wait_until

pytestmark = requires("loop-mounts")

CONFIG = {"flush_bytes": 100_000}  # So that overlays often move.
# What the node has afterwards is what it had itself.
ALONE = ("disable_repair", "skip_catch_up")
IMAGE_BYTES: Final = 64 << 20
GO_DOWN: Final = 0x8004587D  # FS_IOC_GOINGDOWN
WITHOUT_FLUSHING: Final = 2
PROMISES: Final = 100  # of c, before it loses power
CUTS: Final = int(os.environ.get("KVORUM_POWER_CUTS", "1"))  # of the whole cluster


class Disk:
    """A file system in a file."""

    def __init__(self, image: Path, folder: Path) -> None:
        self._image = image
        self._folder = folder
        with image.open("wb") as file:
            file.truncate(IMAGE_BYTES)
        subprocess.run(["mkfs.ext4", "-q", "-m", "0", str(image)], check=True)

    def mount(self) -> None:
        command = ["mount", "-o", "loop", str(self._image), str(self._folder)]
        subprocess.run(command, check=True)

    def unmount(self) -> None:
        subprocess.run(["umount", str(self._folder)], check=True)

    def lose_power(self) -> None:
        descriptor = os.open(self._folder, os.O_RDONLY)
        try:
            fcntl.ioctl(descriptor, GO_DOWN, Struct("<I").pack(WITHOUT_FLUSHING))
        finally:
            os.close(descriptor)

    def come_back(self) -> None:
        """Mount a copy of what the disk has.

        The file system that was cut off lives on where a process in a mount namespace of its own
        still has it, and mounting the same file would bring just that one back.
        """
        self.unmount()
        copy = self._image.with_name(f"{self._image.name}+")
        copyfile(self._image, copy)
        copy.replace(self._image)
        self.mount()


@contextmanager
def cluster_with_disks(
    names: str, folder: Path, config: Mapping[str, int] | None = None
) -> Iterator[tuple[RunningCluster, list[Disk]]]:
    """A cluster in which each of the nodes ``names`` has its data on a disk that can lose power."""
    disks: list[Disk] = []
    with ExitStack() as stack:

        def prepare(cluster: RunningCluster) -> None:
            stack.close()
            disks.clear()
            for name in names:
                place = Path(mkdtemp(prefix=name, dir=folder))
                disk = Disk(place.with_suffix(".image"), place)
                disk.mount()
                stack.callback(disk.unmount)
                disks.append(disk)
                cluster.data_dir(name).symlink_to(place)

        with running_cluster(engine="lmdb", config=config, prepare=prepare) as cluster:
            yield cluster, disks


def promised_by_c(cluster: RunningCluster, writers: Writers) -> int:
    """How many writes c has acknowledged as on its disk."""
    member = cluster.processes["c"].member.id
    written = list(writers.written.values())
    return sum((member, "disk") in [ack[:2] for ack in stored.acks] for stored in written)


def is_stopped(pid: int) -> bool:
    """Whether the thread that sends answers has come to rest."""
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "T"


def cut_power(cluster: RunningCluster, names: str, disks: list[Disk]) -> None:
    """Let some nodes lose power at once; their disks are what they then are."""
    nodes = [cluster.processes[name] for name in names]
    for node in nodes:
        node.pause()
    wait_until(lambda: all(is_stopped(node.pid) for node in nodes), "a node does not stop")
    for disk in disks:
        disk.lose_power()
    for node in nodes:
        node.kill()
    for disk in disks:
        disk.come_back()


def test_what_was_told_to_be_on_disk_is_there_after_a_power_loss(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    break_nodes(monkeypatch, tmp_path, *ALONE)
    with cluster_with_disks("c", tmp_path, CONFIG) as (cluster, disks):
        durabilities: tuple[DurabilityName, ...] = ("quorum", "all")
        for durability in durabilities:
            with Writers(cluster, 2, durability) as writers:
                wait_until(
                    lambda each=writers: promised_by_c(cluster, each) > PROMISES,
                    "c acknowledges too little",
                )
                cut_power(cluster, "c", disks)
                writers.wait_for(100)
                cluster.start_again("c")
            assert not writers.failed, writers.failed[:3]
            writers.check_promises("disk")


def test_no_durable_write_is_lost_when_the_whole_cluster_loses_power(tmp_path: Path) -> None:
    with cluster_with_disks("abc", tmp_path, CONFIG) as (cluster, disks):
        rounds = [Writers(cluster, 4) for _ in range(CUTS)]
        for writers in rounds:
            with writers:
                writers.wait_for(PROMISES)
                cut_power(cluster, "abc", disks)
            cluster.start_again(*"abc")
            cluster.wait_until_ready(whole=True)
            writers.check_promises("disk")
        for writers in rounds[:-1]:
            writers.check_promises("disk")


def test_nodes_that_do_not_sync_their_logs_are_noticed(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    break_nodes(monkeypatch, tmp_path, *ALONE, "never_syncs_its_log")
    with cluster_with_disks("abc", tmp_path) as (cluster, disks):
        with Writers(cluster, durability="all") as writers:
            writers.wait_for(PROMISES)
            cut_power(cluster, "abc", disks)
        cluster.start_again(*"abc")
        with pytest.raises(AssertionError, match=r"acknowledged .*, but does not have it"):
            writers.check_promises("disk")
