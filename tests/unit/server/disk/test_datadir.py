"""Tests for opening a node's data directory, including permanent and transient failures."""

import errno
import os
import re
import shutil
import signal
import subprocess
import sys
from importlib.metadata import EntryPoint
from pathlib import Path
from unittest.mock import Mock

import msgspec
import pytest

from kvorum.base.config import NodeConfig
from kvorum.errors import KvorumError, NotNow, SettingsInvalid
from kvorum.model.cluster.topology import encode_topology
from kvorum.server.crash_marker import CRASH_FILE
from kvorum.server.disk import datadir, engine_registry
from kvorum.server.disk.datadir import TOPOLOGY_FILE, holder_of, open_data
from kvorum.storage.engine import EngineFailed, EngineFull
from kvorum.storage.flush import drain
from tests.support.members import some_topology
from tests.support.requirements import requires

CONFIG = NodeConfig()
TOPOLOGY = some_topology()
KEY = b"\2 a key behind the storage's own"
FULL = os.strerror(errno.ENOSPC)


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (OSError(errno.ENOSPC, FULL), NotNow),
        (EngineFailed(f"LMDB cannot be opened: mdb_txn_commit: {FULL}"), NotNow),
        (EngineFull("the database server cannot be opened: nobody is there"), NotNow),
        (OSError(errno.EMFILE, os.strerror(errno.EMFILE)), NotNow),
        (OSError(errno.EACCES, os.strerror(errno.EACCES)), SettingsInvalid),
        (OSError(errno.EROFS, os.strerror(errno.EROFS)), SettingsInvalid),
        (EngineFailed("LMDB cannot be opened: it is damaged"), SettingsInvalid),
    ],
)
def test_transient_open_errors_are_distinguished_from_invalid_settings(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, error: Exception, expected: type[KvorumError]
) -> None:
    def open_engine(name: str, folder: str, url: str) -> None:
        raise error

    monkeypatch.setattr(datadir, "open_engine", open_engine)
    with pytest.raises(expected, match="cannot be used"):
        open_data(TOPOLOGY, TOPOLOGY.members[0], tmp_path, "lmdb", CONFIG)


def open_node(path: Path, entries: int = 0) -> bytes | None:
    """Open the data directory, write ``KEY`` ``entries`` times, and close it cleanly.

    Return the value that ``KEY`` had when the directory was opened.
    """
    opened = open_data(TOPOLOGY, TOPOLOGY.members[0], path, "lmdb", CONFIG)
    assert drain(opened.store.buffer)
    previous_value = opened.store.get(KEY)
    for _ in range(entries):
        opened.store.put(KEY, b"value")
    assert opened.close(0)
    return previous_value


@pytest.mark.parametrize("emptied", [False, True])
def test_node_refuses_to_start_if_engine_files_are_missing(tmp_path: Path, emptied: bool) -> None:
    open_node(tmp_path, entries=3)
    open_node(tmp_path)  # Reopening flushes the entries from the write-ahead log into the engine.
    engine, elsewhere = tmp_path / "engine", tmp_path / "elsewhere"
    engine.rename(elsewhere)
    if emptied:
        engine.mkdir()
    with pytest.raises(SettingsInvalid, match=r"data.mdb is missing.* entry 4\..*mount"):
        open_node(tmp_path)
    assert engine.exists() == emptied, "a failed start must not create a new engine directory"
    assert not emptied or not list(engine.iterdir())
    elsewhere.replace(engine)
    assert open_node(tmp_path) == b"value"


def test_restart_reports_corruption_instead_of_repeating_an_engine_crash(tmp_path: Path) -> None:
    """A corrupt size in a page would make LMDB read past the end of its file and crash again."""
    open_node(tmp_path, entries=3)
    open_node(tmp_path)  # Reopening flushes the entries from the write-ahead log into the engine.
    dying = (
        "import os, signal, sys; from kvorum.server.crash_marker import CrashMarker; "
        "CrashMarker(sys.argv[1]).begin(); os.kill(os.getpid(), signal.SIGBUS)"
    )
    command = [sys.executable, "-c", dying, str(tmp_path / "store")]
    assert subprocess.run(command, check=False).returncode == -signal.SIGBUS
    assert "Bus error" in (tmp_path / "store" / CRASH_FILE).read_text()
    data = tmp_path / "engine" / "data.mdb"
    content = data.read_bytes()
    # Corrupt the value size that precedes the key, in every copy of the page in the file.
    data.write_bytes(re.sub(b"..(?=.{6}" + re.escape(KEY) + b")", b"\xff\xff", content, flags=re.S))
    for _ in range(2):
        with pytest.raises(SettingsInvalid, match=r"page .* is damaged: .*the other replicas"):
            open_node(tmp_path)
    data.write_bytes(content)
    assert open_node(tmp_path) == b"value"
    assert (tmp_path / "store" / CRASH_FILE).read_text() == ""


def test_missing_engine_is_rebuilt_from_complete_write_ahead_log(tmp_path: Path) -> None:
    """A power loss during the node's first run can lose the engine's directory."""
    open_node(tmp_path, entries=3)
    shutil.rmtree(tmp_path / "engine")
    assert open_node(tmp_path) == b"value"


@requires("linux")
def test_new_directories_and_their_parents_are_fsynced(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    synced = []
    fsync = os.fsync

    def note(descriptor: int) -> None:
        synced.append(os.readlink(f"/proc/self/fd/{descriptor}"))
        fsync(descriptor)

    monkeypatch.setattr(os, "fsync", note)
    open_node(tmp_path / "new" / "a")
    new = tmp_path / "new"
    assert {
        str(directory) for directory in (tmp_path, new, new / "a", new / "a" / "engine")
    } <= set(synced)
    synced.clear()
    open_node(tmp_path / "new" / "a")
    assert set(synced) == {str(new / "a" / "store")}


@requires("linux")
def test_non_utf8_directory_name_works_except_with_rocksdb(tmp_path: Path) -> None:
    folder = tmp_path / os.fsdecode(b"caf\xe9")
    for engine in ("lmdb", "sqlite"):
        assert open_data(TOPOLOGY, TOPOLOGY.members[0], folder / engine, engine, CONFIG).close(0)
    with pytest.raises(SettingsInvalid, match=r"UTF-8.*rename"):
        open_data(TOPOLOGY, TOPOLOGY.members[0], folder / "rocksdb", "rocksdb", CONFIG)


def test_closed_data_directory_is_not_reported_as_lost(tmp_path: Path) -> None:
    opened = open_data(TOPOLOGY, TOPOLOGY.members[0], tmp_path, "lmdb", CONFIG)
    assert opened.close(0)
    assert not opened.detect_loss()


def test_data_directory_loss_is_still_detected_after_transient_stat_error(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    opened = open_data(TOPOLOGY, TOPOLOGY.members[0], tmp_path / "a", "lmdb", CONFIG)
    with monkeypatch.context() as patched:
        patched.setattr(os, "stat", Mock(side_effect=PermissionError(errno.EACCES, "denied")))
        assert not opened.detect_loss()
    assert not opened.detect_loss()
    (tmp_path / "a").rename(tmp_path / "b")
    assert opened.detect_loss()
    opened.close(0)


def test_stale_pid_in_lock_file_is_not_reported_as_lock_holder(tmp_path: Path) -> None:
    opened = open_data(TOPOLOGY, TOPOLOGY.members[0], tmp_path, "lmdb", CONFIG)
    assert holder_of(tmp_path) == os.getpid()
    assert opened.close(0)
    assert (tmp_path / "store" / "lock").read_text() == f"{os.getpid()}\n"
    assert holder_of(tmp_path) == 0


def test_data_directory_stores_topology_of_last_successful_start(tmp_path: Path) -> None:
    member, edited = TOPOLOGY.members[0], some_topology(4)
    for topology in (TOPOLOGY, edited, TOPOLOGY):
        assert open_data(topology, member, tmp_path, "lmdb", CONFIG).close(0)
        assert (tmp_path / TOPOLOGY_FILE).read_bytes() == encode_topology(topology)
    foreign = msgspec.structs.replace(TOPOLOGY, cluster_id=b"another1")
    with pytest.raises(SettingsInvalid, match="belongs to cluster"):
        open_data(foreign, member, tmp_path, "lmdb", CONFIG)
    assert (tmp_path / TOPOLOGY_FILE).read_bytes() == encode_topology(TOPOLOGY)


def test_node_starts_even_if_topology_file_cannot_be_written(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    original_replace = datadir.DiskFolder.replace

    def replace(folder: datadir.DiskFolder, name: str, data: bytes) -> None:
        if name == TOPOLOGY_FILE:
            raise OSError(errno.EROFS, os.strerror(errno.EROFS))
        original_replace(folder, name, data)

    monkeypatch.setattr(datadir.DiskFolder, "replace", replace)
    assert open_data(TOPOLOGY, TOPOLOGY.members[0], tmp_path, "lmdb", CONFIG).close(0)
    assert not (tmp_path / TOPOLOGY_FILE).exists()


def test_data_directory_keeps_its_original_engine(tmp_path: Path) -> None:
    member = TOPOLOGY.members[0]
    opened = open_data(TOPOLOGY, member, tmp_path, "sqlite", CONFIG)
    opened.store.put(KEY, b"value")
    assert opened.close(0)
    for _ in range(2):
        with pytest.raises(SettingsInvalid, match=r"engine sqlite, not lmdb.*migrate-engine"):
            open_data(TOPOLOGY, member, tmp_path, "", NodeConfig(engine="lmdb"))
        opened = open_data(TOPOLOGY, member, tmp_path, "", CONFIG)
        assert opened.engine.capabilities.name == "sqlite"
        assert opened.store.clean_start
        assert opened.store.get(KEY) == b"value"
        assert opened.close(0)
    assert not (tmp_path / "engine").exists()


def test_third_party_engines_are_found_through_entry_points(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    known = {
        name: EntryPoint(name, f"kvorum.storage.engines.{place}", engine_registry.GROUP)
        for name, place in (("paper", "sqlite:SqliteEngine"), ("wrong", "sqlite:DATA_FILE"))
    }
    monkeypatch.setattr(engine_registry, "published", lambda: known)
    engine_registry.open_engine("paper", str(tmp_path), "").close()
    with pytest.raises(SettingsInvalid, match="does not refer to a storage engine"):
        engine_registry.find_engine("wrong")
    with pytest.raises(SettingsInvalid, match=r"'stone' is unknown.* lmdb, .*paper"):
        engine_registry.find_engine("stone")
