"""Full and failing disks: the node reports the fault, and the cluster loses no writes."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

import kvorum
from kvorum.client.sync_client import Client
from tests.support.processes.broken_node import break_nodes
from tests.support.processes.cluster import RunningCluster, running_cluster
from tests.support.processes.shim import Shim
from tests.support.requirements import requires
from tests.support.waiting import wait_for

BALLAST = "ballast"


@contextmanager
def on_small_disk(cluster: RunningCluster, name: str, size: str) -> Iterator[Path]:
    """Restart a node with its data directory on an empty tmpfs of the given size."""
    node = cluster.processes[name]
    node.stop()
    folder = cluster.data_dir(name)
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size}", "none", str(folder)], check=True)
    try:
        cluster.start_again(name)
        yield folder
    finally:
        node.kill()
        subprocess.run(["umount", str(folder)], check=True)


def fill(folder: Path, leave: int = 0) -> None:
    """Fill the file system with a ballast file, leaving at most ``leave`` bytes free."""
    with (folder / BALLAST).open("wb", buffering=0) as file:
        with suppress(OSError):
            while file.write(bytes(1 << 16)):
                pass
        assert os.statvfs(folder).f_bavail == 0
        file.truncate(file.tell() - leave)


def is_unwritable_because(cluster: RunningCluster, name: str, *terms: str) -> bool:
    with cluster.connect(name) as client:
        status = client.status(name)
    return not status.writable and all(term in status.unwritable_reason for term in terms)


@pytest.fixture
def cluster(on_disks: RunningCluster) -> RunningCluster:
    return on_disks


@pytest.mark.parametrize("replaced", [False, True])
def test_node_refuses_writes_after_its_data_directory_is_removed_or_replaced(
    cluster: RunningCluster, replaced: bool
) -> None:
    """The node must not acknowledge writes to files that it would not find after a restart."""
    folder = cluster.data_dir("c")
    with cluster.connect() as client:
        client.table("default").put(f"before {replaced}", b"v")
    if replaced:
        folder.rename(folder.with_name("moved"))
        shutil.copytree(folder.with_name("moved"), folder)
    else:
        shutil.rmtree(folder)
        folder.mkdir()
    reason = "removed or replaced"
    wait_for(
        "c says that its directory is gone", lambda: is_unwritable_because(cluster, "c", reason)
    )
    with Client(cluster.processes["c"].address, only_given=True) as to_c:
        with pytest.raises(kvorum.Overloaded, match=f"{reason}.*nothing was written"):
            to_c.table("default").put("key", b"v")
        assert to_c.table("default").get(f"before {replaced}").value == b"v"
    with Client(cluster.processes["a"].address, only_given=True) as to_a:
        assert len(to_a.table("default").put("key", b"v", w=2).acks) == 2
        with pytest.raises((kvorum.QuorumNotMet, kvorum.OutcomeUnknown)):
            to_a.table("default").put("all", b"v", w=3, sloppy=False)
    assert cluster.processes["c"].stop() == 0
    assert reason in cluster.processes["c"].log_tail()
    assert "Traceback" not in cluster.processes["c"].log_tail()


def test_moved_data_directory_is_intact_after_it_is_moved_back() -> None:
    with running_cluster(nodes=1, engine="lmdb") as cluster:
        folder, node = cluster.data_dir("a"), cluster.processes["a"]
        with cluster.connect() as client:
            client.table("default").put("key", b"v")
        folder.rename(folder.with_name("moved"))
        advice = "move the directory back"
        wait_for("a says what to do", lambda: is_unwritable_because(cluster, "a", advice))
        assert node.stop() == 0
        folder.with_name("moved").rename(folder)
        cluster.start_again("a")
        with cluster.connect() as client:
            assert client.table("default").get("key").value == b"v"
            client.table("default").put("more", b"v")


@requires("tmpfs-mounts")
def test_node_with_full_disk_refuses_writes_until_space_is_freed() -> None:
    """The node reports the reason, keeps serving reads, and recovers without a restart."""
    with running_cluster(engine="lmdb") as cluster, on_small_disk(cluster, "c", "4m") as folder:
        written: dict[str, bytes] = {}
        with cluster.connect() as client:
            table = client.table("default")

            def put_some(count: int) -> None:
                for _ in range(count):
                    key = f"key-{len(written)}"
                    stored = table.put(key, key.encode() * 100, retry=True)
                    assert len(stored.acks) >= 2
                    written[key] = key.encode() * 100

            put_some(20)
            fill(folder, leave=1 << 15)
            # The write-ahead log has room for only some of these. All succeed on the other
            # replicas.
            put_some(500)
            wait_for(
                "c says that it is full",
                lambda: is_unwritable_because(cluster, "c", "No space left"),
            )
            with Client(cluster.processes["c"].address, only_given=True) as to_c:
                with pytest.raises(kvorum.Overloaded, match=r"No space left.*nothing was written"):
                    to_c.table("default").put("to c", b"value")
                assert to_c.table("default").get("key-0").value == written["key-0"]
            put_some(50)
            (folder / BALLAST).unlink()
            wait_for("c writes again", lambda: is_writable(cluster, "c"))
            with Client(cluster.processes["c"].address, only_given=True) as to_c:
                assert "to c" not in written
                assert to_c.table("default").get("to c", r=3).values == ()
                to_c.table("default").put("to c", b"now", w=3)
        cluster.processes["c"].kill()
        cluster.start_again("c")
        with cluster.connect("c") as client:
            table = client.table("default")
            for key, value in written.items():
                assert table.get(key).value == value
            assert table.get("to c").value == b"now"


def is_writable(cluster: RunningCluster, name: str) -> bool:
    with cluster.connect(name) as client:
        return bool(client.status(name).writable)


@requires("tmpfs-mounts")
def test_node_started_on_a_full_disk_keeps_its_data(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    break_nodes(monkeypatch, tmp_path, "disable_repair", "skip_catch_up")
    with running_cluster(engine="lmdb") as cluster, on_small_disk(cluster, "c", "4m") as folder:
        with cluster.connect() as client:
            client.table("default").put("key", b"value", w=3)
        node = cluster.processes["c"]
        assert node.stop() == 0
        fill(folder)
        node.start()
        cluster.wait_until_ready()
        assert local_values(cluster, "c", "key") == (b"value",)
        node.kill()
        (folder / BALLAST).unlink()
        cluster.start_again("c")
        assert local_values(cluster, "c", "key") == (b"value",)
        with Client(node.address, only_given=True) as client:
            client.table("default").put("another", b"value", w=3)


def local_values(cluster: RunningCluster, name: str, key: str) -> tuple[bytes, ...]:
    """Return the values in the node's own replica. A normal get might be served by other nodes."""
    with cluster.connect(name) as client:
        (record,) = client.local_get_many("default", [key], node=name)
        return record.values


@requires("tmpfs-mounts")
def test_node_buffers_and_then_refuses_writes_while_its_engine_is_full() -> None:
    """The node accepts writes until its write buffer is full, and resumes once there is space."""
    settings = {"flush_bytes": 200_000, "overlay_bytes_max": 1_000_000}
    with running_cluster(engine="lmdb", config=settings) as cluster:
        node = cluster.processes["c"]
        assert node.stop() == 0
        engine = cluster.data_dir("c") / "engine"
        engine_files = {file.name: file.read_bytes() for file in engine.iterdir()}
        command = ["mount", "-t", "tmpfs", "-o", "size=500k", "none", str(engine)]
        subprocess.run(command, check=True)
        try:
            for name, content in engine_files.items():
                (engine / name).write_bytes(content)
            cluster.start_again("c")
            written: dict[str, bytes] = {}
            with cluster.connect() as client:
                table = client.table("default")
                terms = ("write buffer", "LMDB", "disk space")
                while not is_unwritable_because(cluster, "c", *terms):
                    assert len(written) < 5_000, "the engine took it all"
                    batch = {f"key-{len(written) + offset}": bytes(1000) for offset in range(100)}
                    # These succeed on the other two replicas.
                    table.put_many(batch.items(), retry=True)
                    written |= batch
                with Client(node.address, only_given=True) as to_c:
                    with pytest.raises(kvorum.Overloaded, match="the write buffer is full"):
                        to_c.table("default").put("to c", b"value")
                    assert to_c.table("default").get("key-0").value == written["key-0"]
                assert "engine_full" in node.log_tail()
                subprocess.run(["mount", "-o", "remount,size=64m", str(engine)], check=True)
                wait_for("c writes again", lambda: is_writable(cluster, "c"))
                with Client(node.address, only_given=True) as to_c:
                    to_c.table("default").put("to c", b"now", w=3)
            node.kill()
            cluster.start_again("c")
            with cluster.connect("c") as client:
                results = client.table("default").get_many(list(written))
                assert [result.value for result in results] == list(written.values())
        finally:
            node.kill()
            subprocess.run(["umount", str(engine)], check=True)


@requires("compiler")
@requires("linux")
def test_node_refuses_writes_after_a_failed_fsync_until_it_restarts(
    cluster: RunningCluster, tmp_path: Path
) -> None:
    shim = Shim(tmp_path)
    node = cluster.processes["c"]
    node.stop()
    with shim.loaded():
        cluster.start_again("c")
    with cluster.connect("c") as client:
        store_id = client.status("c").store_id
    with cluster.connect() as client:
        table = client.table("default")
        table.put("synced", b"value", w=3, durability="all")
        shim.fail_syncs()
        for number in range(30):
            stored = table.put(f"unsynced-{number}", b"value", retry=True, durability="one")
            assert len(stored.acks) >= 2
        text = "could not be synced"
        wait_for("c says that a sync failed", lambda: is_unwritable_because(cluster, "c", text))
        # A later successful sync does not prove that the earlier data reached the disk.
        shim.fail_syncs(False)
        with Client(node.address, only_given=True) as to_c:
            with pytest.raises(kvorum.Overloaded, match=text):
                to_c.table("default").put("to c", b"value")
            assert to_c.table("default").get("synced").value == b"value"
    with (
        cluster.connect(timeout_seconds=1.5) as client,
        pytest.raises((kvorum.OutcomeUnknown, kvorum.QuorumNotMet)),
    ):
        client.table("default").put("all three", b"value", w=3, durability="all")
    assert node.stop() == 0
    cluster.start_again("c")
    with cluster.connect("c") as client:
        status = client.status("c")
        assert status.writable
        assert not status.clean_start, "no clean stop may be claimed after a failed sync"
        assert status.store_id != store_id
        for number in range(30):
            assert client.table("default").get(f"unsynced-{number}").value == b"value"
