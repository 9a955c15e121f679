"""Checks that writes that were acknowledged as on disk survive a power loss.

``kill -9`` cannot test this, because the kernel's page cache survives. Instead, each affected node
has its own ext4 file system in an image file. Shutting that file system down without flushing its
journal discards unsynced data, as a power loss does.

The node is paused first, because a real power loss stops the process and the disk together.
Otherwise, Linux sometimes reports success for a sync that is in progress during the shutdown,
although the data is lost. (On Linux 6.18, this happened in 15 of 400 runs of a program that only
appends and syncs.)

``KVORUM_POWER_CUTS`` sets how many times the whole cluster loses power.
"""

import os
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from pathlib import Path
from tempfile import mkdtemp
from typing import Final

import pytest

from kvorum.model.quorum import DurabilityName
from tests.support.processes.broken_node import break_nodes
from tests.support.processes.cluster import ON_DISK, RunningCluster, running_cluster
from tests.support.processes.disks import Disk
from tests.support.processes.writers import Writers
from tests.support.requirements import requires
from tests.support.waiting import wait_until

pytestmark = requires("loop-mounts")

CONFIG = {"flush_bytes": 100_000}  # A small limit makes the nodes flush their write buffers often.
# Repair is disabled, so that a restarted node has only the data from its own disk.
WITHOUT_REPAIR = ("disable_repair", "skip_catch_up")
ACKNOWLEDGED_WRITES: Final = (
    100  # The number of acknowledged writes to wait for before a power loss.
)
# How many times the whole cluster loses power.
POWER_CUTS: Final = int(os.environ.get("KVORUM_POWER_CUTS", "1"))


@contextmanager
def cluster_with_disks(
    names: str, folder: Path, config: Mapping[str, int] | None = None
) -> Iterator[tuple[RunningCluster, list[Disk]]]:
    """Run a cluster in which the nodes in ``names`` store their data on a ``Disk`` each."""
    disks: list[Disk] = []
    with ExitStack() as stack:

        def prepare(cluster: RunningCluster) -> None:
            stack.close()
            disks.clear()
            for name in names:
                mount_point = Path(mkdtemp(prefix=name, dir=folder))
                disk = Disk(mount_point.with_suffix(".image"), mount_point)
                disk.mount()
                stack.callback(disk.unmount)
                disks.append(disk)
                cluster.data_dir(name).symlink_to(mount_point)

        with running_cluster(engine=ON_DISK, config=config, prepare=prepare) as cluster:
            yield cluster, disks


def disk_acks_from_c(cluster: RunningCluster, writers: Writers) -> int:
    """Return the number of writes that node c has acknowledged as on disk."""
    member = cluster.processes["c"].member.id
    written = list(writers.written.values())
    return sum((member, "disk") in [ack[:2] for ack in stored.acks] for stored in written)


def is_stopped(pid: int) -> bool:
    """Return whether the process's main thread, which sends the responses, is stopped."""
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] == "T"


def cut_power(cluster: RunningCluster, names: str, disks: list[Disk]) -> None:
    """Simulate a simultaneous power loss of some nodes, and mount their disks again."""
    nodes = [cluster.processes[name] for name in names]
    for node in nodes:
        node.pause()
    wait_until(lambda: all(is_stopped(node.pid) for node in nodes), "a node does not stop")
    for disk in disks:
        disk.lose_power()
    for node in nodes:
        node.kill()
    for disk in disks:
        disk.remount()


def test_writes_acknowledged_as_on_disk_survive_power_loss_of_one_node(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    break_nodes(monkeypatch, tmp_path, *WITHOUT_REPAIR)
    with cluster_with_disks("c", tmp_path, CONFIG) as (cluster, disks):
        durabilities: tuple[DurabilityName, ...] = ("quorum", "all")
        for durability in durabilities:
            with Writers(cluster, 2, durability) as writers:
                wait_until(
                    lambda current=writers: (
                        disk_acks_from_c(cluster, current) > ACKNOWLEDGED_WRITES
                    ),
                    "c acknowledges too little",
                )
                cut_power(cluster, "c", disks)
                writers.wait_for(100)
                cluster.start_again("c")
            assert not writers.failed, writers.failed[:3]
            writers.check_promises("disk")


def test_no_durable_write_is_lost_when_the_whole_cluster_loses_power(tmp_path: Path) -> None:
    with cluster_with_disks("abc", tmp_path, CONFIG) as (cluster, disks):
        rounds = [Writers(cluster, 4) for _ in range(POWER_CUTS)]
        for writers in rounds:
            with writers:
                writers.wait_for(ACKNOWLEDGED_WRITES)
                cut_power(cluster, "abc", disks)
            cluster.start_again(*"abc")
            cluster.wait_until_ready(whole=True)
            writers.check_promises("disk")
        for writers in rounds[:-1]:
            writers.check_promises("disk")


def test_power_loss_check_detects_nodes_that_never_sync_their_write_ahead_log(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    break_nodes(monkeypatch, tmp_path, *WITHOUT_REPAIR, "never_syncs_its_log")
    with cluster_with_disks("abc", tmp_path) as (cluster, disks):
        with Writers(cluster, durability="all") as writers:
            writers.wait_for(ACKNOWLEDGED_WRITES)
            cut_power(cluster, "abc", disks)
        cluster.start_again(*"abc")
        with pytest.raises(AssertionError, match=r"acknowledged .*, but does not have it"):
            writers.check_promises("disk")
