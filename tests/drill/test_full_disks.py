"""Three nodes fill their disks and restart. Each remedy that status names then works."""

import os
import shutil
import time
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from itertools import count
from random import Random

import pytest

from kvorum.client.net.addresses import Address
from kvorum.errors import KvorumError
from kvorum.storage.engines.compaction_space import allocated_bytes
from tests.support.command_line import kvorum
from tests.support.mentions import assert_mentions
from tests.support.processes.cluster import running_cluster
from tests.support.processes.disks import WITHOUT_RESERVED_BLOCKS, Disk
from tests.support.processes.ports import free_port_range
from tests.support.requirements import requires
from tests.support.waiting import wait_for

# On a slow machine, the time to live of the values alone can exceed the default timeout.
pytestmark = [requires("loop-mounts"), pytest.mark.long, pytest.mark.timeout(600)]

DISK_BYTES = 128 << 20
VALUE_BYTES = 40_000
RESTART_SECONDS = 30
TIMEOUT_SECONDS = 120


def setups(*engines):
    """Return each engine on ext4, and the two main ones on the other file systems too."""
    return [
        pytest.param(name, engine, marks=requires(*{name, engine} & {"xfs", "btrfs", "bdb"}))
        for name in ("ext4", "xfs", "btrfs")
        for engine in engines
        if name == "ext4" or engine in ("lmdb", "rocksdb")
    ]


@contextmanager
def on_disks(file_system, engine, images, size=DISK_BYTES):
    with ExitStack() as mounts:

        def mount_disks(cluster):
            for name in "abc":
                cluster.data_dir(name).mkdir(parents=True, exist_ok=True)
                disk = Disk(images / name, cluster.data_dir(name), size, file_system)
                disk.mount()
                cluster.processes[name]._command[:0] = WITHOUT_RESERVED_BLOCKS
                mounts.callback((images / name).unlink)
                mounts.callback(disk.unmount)
                mounts.callback(cluster.kill, name)

        config = {"max_clock_skew_ms": 2000}  # Expired values are kept for this long.
        with (
            running_cluster(3, engine, config, partitions=32, prepare=mount_disks) as cluster,
            mounts,
        ):
            yield cluster


def value_of(key):
    return Random(key).randbytes(VALUE_BYTES)


def write(client, table, keys, **options):
    """Return the keys if they were acknowledged."""
    with suppress(KvorumError):
        client.table(table).put_many({key: value_of(key) for key in keys}, **options)
        return keys
    return []


def batch(name, size=20):
    return [f"{name} {number}" for number in range(size)]


def fill(cluster):
    """Write until most nodes are full, and return the acknowledged keys."""
    keys, deadline = [], time.monotonic() + TIMEOUT_SECONDS
    with cluster.connect(timeout_seconds=2) as client:
        for number in count(time.time_ns()):
            keys += (written := write(client, "logs", batch(number)))
            if not written and sum(client.status(name).uses_reserve for name in "abc") > 1:
                break
            assert time.monotonic() < deadline, "the nodes never report full disks"
    return keys


def take_free_space(path, left=0):
    """Allocate in steps, because btrfs allocates nothing if the whole request does not fit."""
    step, free = 256 << 10, shutil.disk_usage(path.parent).free - left
    with path.open("wb") as file, suppress(OSError):
        for offset in range(0, free, step):
            os.posix_fallocate(file.fileno(), offset, min(step, free - offset))


def assert_stored(client, table, keys, **options):
    assert keys
    for key, found in zip(keys, client.table(table).get_many(keys, **options), strict=True):
        # If the owners stall, added nodes respond as fallback nodes, which lack the earlier writes.
        stored = client.table(table).get(key, sloppy=False) if found.fallback_read else found
        assert {*stored.values} == {value_of(key)}


def assert_writes_resume(client):
    def have_room():
        return all(client.status(name).writable for name in "abc")

    for name in "vwxyz":  # Together, these take more than the room at which a node stops.
        wait_for("room on all nodes", have_room, TIMEOUT_SECONDS)
        # The owners themselves must accept these writes. A get could miss one that is only hinted.
        write_strictly = partial(write, client, "default", batch(name), sloppy=False)
        wait_for("writes", write_strictly, TIMEOUT_SECONDS)
        assert_stored(client, "default", batch(name), sloppy=False)


@pytest.mark.parametrize("remedy", ["delete keys", "let them expire", "drop a table", "add nodes"])
@pytest.mark.parametrize(("file_system", "engine"), setups("lmdb", "rocksdb", "sqlite", "bdb"))
def test_full_cluster_restarts_and_recovers(file_system, engine, remedy, tmp_path):
    with (
        on_disks(file_system, engine, tmp_path) as cluster,
        cluster.connect(timeout_seconds=30) as client,
    ):
        began = time.monotonic()
        kept = [key for name in "klmnopqrst" for key in write(client, "default", batch(name))]
        # No value may expire before the disks are full, however slow the machine is.
        fill_seconds = (time.monotonic() - began) * DISK_BYTES / (len(kept) * VALUE_BYTES)
        ttl_seconds = round(3 * fill_seconds) + RESTART_SECONDS if "expire" in remedy else 0
        client.create_table("logs", ttl_seconds=ttl_seconds)
        logs = fill(cluster)
        assert cluster.processes["a"].stop() == 0
        cluster.kill("b")
        cluster.kill("c")
        cluster.start_again(*"abc")
        logs += fill(cluster)
        status = kvorum("status", "--nodes", ",".join(cluster.addresses))
        assert_mentions(status.out + status.err, "disk full", remedy, "reads continue")
        if remedy == "delete keys":
            for _ in range(len(logs) // 3):
                client.table("logs").delete(logs.pop())
        elif remedy == "let them expire":
            time.sleep(max(began + ttl_seconds - time.monotonic(), 0))
        elif remedy == "drop a table":
            client.drop_table("logs")
        elif remedy == "add nodes":
            for name in "de":
                cluster.add_node(name, Address("127.0.0.1", free_port_range(1)))
        assert_writes_resume(client)
        assert_stored(client, "default", kept)
        if remedy in ("delete keys", "add nodes"):
            assert_stored(client, "logs", logs)


@pytest.mark.parametrize(
    "engine", ["lmdb", "rocksdb", "sqlite", pytest.param("bdb", marks=requires("bdb"))]
)
def test_overwrites_with_small_values_make_room_on_nearly_full_disks(engine, tmp_path):
    """A full node refuses them too, so a few deletes must come first."""

    def shrink(keys):
        with suppress(KvorumError):
            return client.table("logs").set_many(dict.fromkeys(keys, b"small"), w=3, sloppy=False)
        return None

    with (
        on_disks("ext4", engine, tmp_path) as cluster,
        cluster.connect(timeout_seconds=30) as client,
    ):
        client.create_table("logs")
        logs = fill(cluster)
        deleted, shrunk, kept = logs[::10], logs[1::2], logs[2::10]
        client.table("logs").delete_many(deleted)
        wait_for("the overwrites", partial(shrink, shrunk), TIMEOUT_SECONDS)
        # These values need twice the room that the deletes have made.
        for number in range(len(deleted) // 10):
            write_strictly = partial(write, client, "logs", batch(number), w=3, sloppy=False)
            wait_for("writes", write_strictly, TIMEOUT_SECONDS)
        assert_writes_resume(client)
        assert_stored(client, "logs", kept)
        assert {found.value for found in client.table("logs").get_many(shrunk)} == {b"small"}


@pytest.mark.parametrize(("file_system", "engine"), setups("lmdb", "sqlite", "bdb"))
def test_ballast_lets_a_table_be_dropped_after_another_program_has_filled_the_disks(
    file_system, engine, tmp_path
):
    # A file of Berkeley DB's log takes a third of the ballast that a smaller disk releases.
    size = (3 if engine == "bdb" else 2) * DISK_BYTES
    with (
        on_disks(file_system, engine, tmp_path, size) as cluster,
        cluster.connect() as client,
    ):
        client.create_table("logs")
        kept = write(client, "default", batch("kept"))
        fill(cluster)
        for name in "abc":
            take_free_space(cluster.data_dir(name) / "other")
        # btrfs shows freed space only after its next commit, which can take 30 seconds.
        wait_for(
            "ballast",
            lambda: all(client.status(name).disk_free_bytes > 1 << 20 for name in "abc"),
            TIMEOUT_SECONDS,
        )
        client.drop_table("logs")
        assert_writes_resume(client)
        assert_stored(client, "default", kept)


def test_rocksdb_compacts_once_the_space_that_it_lacked_is_free_again(tmp_path):
    def files_bytes():
        return allocated_bytes(str(next(cluster.data_dir("a").rglob("CURRENT")).parent), ".sst")

    def has_settled():
        before = files_bytes()
        time.sleep(5)
        return files_bytes() == before

    def failures():
        return cluster.processes["a"].log.read_text().count("compaction_failed")

    with on_disks("ext4", "rocksdb", tmp_path) as cluster, cluster.connect() as client:
        client.create_table("logs")
        kept = [key for name in "klmnopqrst" for key in write(client, "default", batch(name))]
        fill(cluster)
        wait_for("the end of the compactions", has_settled, TIMEOUT_SECONDS)
        before, other = failures(), cluster.data_dir("a") / "other"
        take_free_space(other, left=len(kept) * VALUE_BYTES)
        client.drop_table("logs")
        wait_for("a compaction that lacks space", lambda: failures() > before, TIMEOUT_SECONDS)
        time.sleep(10)  # The drop has ended by then, so it causes no further compaction.
        other.unlink()
        wait_for("a compaction", lambda: files_bytes() < DISK_BYTES // 4, TIMEOUT_SECONDS)
        assert_writes_resume(client)
        assert_stored(client, "default", kept)


@pytest.mark.parametrize(("file_system", "engine"), setups("rocksdb"))
def test_overwrites_of_the_planned_amount_of_data_are_never_refused(file_system, engine, tmp_path):
    with (
        on_disks(file_system, engine, tmp_path, 3 * DISK_BYTES) as cluster,
        cluster.connect(timeout_seconds=60) as client,
    ):
        planned_bytes = shutil.disk_usage(cluster.data_dir("a")).free * 3 // 10
        keys = batch("page", planned_bytes // VALUE_BYTES)
        for _ in range(4):
            for first in range(0, len(keys), 50):
                values = {key: value_of(key) for key in keys[first : first + 50]}
                client.table("default").put_many(values)
        assert_stored(client, "default", keys)
        assert not any("state=full" in node.log.read_text() for node in cluster.processes.values())
