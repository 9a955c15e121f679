"""Tests for migrating a stopped node's data between engines, and for read-only inspection."""

import os
from collections.abc import Callable
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from kvorum.base.config import NodeConfig
from kvorum.errors import InUse, SettingsInvalid
from kvorum.model.key_hashing import engine_key
from kvorum.model.tables import DEFAULT_TABLE_ID
from kvorum.server.disk.datadir import OpenedData, open_data
from kvorum.server.disk.engine_migration import migrate
from kvorum.server.disk.inspect import inspect_data_dir
from kvorum.storage.flush import drain
from kvorum.storage.migrations import chunks
from tests.support.members import some_topology
from tests.support.requirements import requires

TOPOLOGY = some_topology()
CONFIG = NodeConfig()
RECORDS = {
    engine_key(TOPOLOGY.hash_key, DEFAULT_TABLE_ID, b"%d" % n, b"s" * (n % 3 * 400)): bytes([n])
    for n in range(200)
}
ENGINES = ("lmdb", "sqlite", "rocksdb")


def opened(path: Path, engine: str = "") -> OpenedData:
    return open_data(TOPOLOGY, TOPOLOGY.members[0], path, engine, CONFIG)


def fill(path: Path, engine: str) -> bytes:
    """Write half of the records to the engine and half to the write-ahead log;
    return the store id.
    """
    node = opened(path, engine)
    for number, (key, entry) in enumerate(RECORDS.items()):
        node.store.put(key, entry)
        if number == len(RECORDS) // 2:
            assert drain(node.store.buffer)
    store_id = node.store.store_id
    assert node.close(1)
    return store_id


def ignore_progress(copied: int, total: int) -> None:
    pass


def assert_data_intact(path: Path, engine: str, store_id: bytes) -> None:
    node = opened(path)
    assert node.engine.capabilities.name == engine
    assert {key: node.store.get(key) for key in RECORDS} == RECORDS
    assert node.store.store_id == store_id, "migration must preserve the store id"
    assert drain(node.store.buffer)
    assert node.close(1)


def test_data_survives_migration_through_every_engine(tmp_path: Path) -> None:
    store_id = fill(tmp_path, "lmdb")
    for before, after in zip(ENGINES, [*ENGINES[1:], ENGINES[0]], strict=True):
        moved = migrate(tmp_path, after, CONFIG, ignore_progress)
        assert moved.engine == before
        assert len([path for path in tmp_path.iterdir() if path.name.startswith("engine")]) == 1
        assert_data_intact(tmp_path, after, store_id)
    assert migrate(tmp_path, "lmdb", CONFIG, ignore_progress).records == 0


class Interrupted(Exception):
    pass


@pytest.mark.parametrize("runs_between", [False, True])
def test_interrupted_migration_resumes_unless_the_node_has_run_since(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, runs_between: bool
) -> None:
    monkeypatch.setattr(chunks, "CHUNK_ROWS", 20)
    store_id = fill(tmp_path, "lmdb")
    # This also flushes the write-ahead log into the engine.
    assert_data_intact(tmp_path, "lmdb", store_id)

    def interrupt(percent: int) -> Callable[[int, int], None]:
        def on_progress(done: int, total: int) -> None:
            if 100 * done >= percent * total:
                raise Interrupted

        return on_progress

    with pytest.raises(Interrupted):
        migrate(tmp_path, "sqlite", CONFIG, interrupt(50))
    if runs_between:
        assert_data_intact(tmp_path, "lmdb", store_id)
    moved = migrate(tmp_path, "sqlite", CONFIG, ignore_progress)
    assert moved.resumed != runs_between
    assert (moved.records > len(RECORDS)) == runs_between
    assert_data_intact(tmp_path, "sqlite", store_id)


def test_migration_and_inspection_require_data_directory_of_stopped_node(tmp_path: Path) -> None:
    with pytest.raises(SettingsInvalid, match="not a node's data directory"):
        migrate(tmp_path, "sqlite", CONFIG, ignore_progress)
    node = opened(tmp_path)
    uses: list[Callable[[], object]] = [
        lambda: migrate(tmp_path, "sqlite", CONFIG, ignore_progress),
        lambda: inspect_data_dir(tmp_path, CONFIG),
    ]
    for use in uses:
        with pytest.raises(InUse, match="in use by another process"):
            use()
    assert node.close(1)


@pytest.mark.parametrize("engine", ENGINES)
def test_inspection_does_not_modify_any_file(tmp_path: Path, engine: str) -> None:
    def files() -> dict[Path, tuple[int, bytes]]:
        inspected = [path for path in tmp_path.rglob("*") if path.is_file()]
        return {path: (path.stat().st_mtime_ns, path.read_bytes()) for path in inspected}

    fill(tmp_path, engine)
    before = files()
    inspected = inspect_data_dir(tmp_path, CONFIG)
    assert files() == before
    assert inspected.clean_stop
    assert [(table.name, table.records) for table in inspected.tables] == [
        ("default", len(RECORDS))
    ]
    assert inspected.last_position == len(RECORDS)
    assert inspected.moved_position == len(RECORDS) // 2 + 1
    assert not inspected.damaged


@requires("root")
def test_migration_by_root_leaves_all_files_to_the_user_of_the_node() -> None:
    with TemporaryDirectory() as folder:  # Other users cannot enter pytest's directories.
        data = Path(folder)
        fill(data, "lmdb")
        for path in (data, *data.rglob("*")):
            os.chown(path, 1234, 5678)
        migrate(data, "sqlite", CONFIG, ignore_progress)
        assert (os.geteuid(), os.getegid()) == (0, os.getgid())
        owners = {(path.stat().st_uid, path.stat().st_gid) for path in data.rglob("*")}
        assert owners == {(1234, 5678)}
        assert inspect_data_dir(data, CONFIG).identity.engine == "sqlite"


def test_migration_to_an_unusable_engine_leaves_no_folder_behind(tmp_path: Path) -> None:
    fill(tmp_path, "lmdb")
    before = sorted(tmp_path.iterdir())
    with pytest.raises(SettingsInvalid):
        migrate(tmp_path, "mysql", CONFIG, ignore_progress)  # It lacks the setting engine_url.
    assert sorted(tmp_path.iterdir()) == before
