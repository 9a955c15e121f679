"""A start moves an old store to RocksDB and to the table layout, and never loses a record."""

import re
import shutil
from contextlib import closing, contextmanager, nullcontext, suppress
from itertools import count
from pathlib import Path

import pytest
from structlog.testing import capture_logs

from kvorum.base.config import NodeConfig
from kvorum.errors import NotNow, SettingsInvalid
from kvorum.model.cluster.topology import ENTROPY_BYTES, Member, make_topology
from kvorum.model.keyspace import KEY_CONVERSION, KEY_ENGINE, SPACE_HINTS, SPACE_RECORDS
from kvorum.server.disk import start_conversion
from kvorum.server.disk.datadir import DataDamaged, open_data
from kvorum.server.disk.engine_migration import migrate
from kvorum.server.disk.engine_registry import find_engine
from kvorum.server.disk.filesystem import DiskFolder
from kvorum.server.disk.inspect import inspect_data_dir
from kvorum.server.disk.neighbor_stores import neighbor_sizes
from kvorum.storage.engine import EngineDamaged
from kvorum.storage.flush import drain
from kvorum.storage.migrations import chunks
from kvorum.storage.migrations.room import StoreSize, missing_for_copies
from kvorum.storage.stored_keys import table_key
from kvorum.storage.write_buffer import add_checksum
from tests.support.mentions import assert_mentions
from tests.support.old_stores import (
    HINT,
    engine_folders,
    engine_of,
    identity_of,
    record_of,
    records_of,
    some_records,
    write_old_store,
)
from tests.support.processes.disks import small_disk
from tests.support.requirements import requires
from tests.support.unusable_packages import each_fault_of_rocksdict

MEMBERS = tuple(Member(at + 1, name, "127.0.0.1", 7401 + at) for at, name in enumerate("abc"))
TOPOLOGY = make_topology(MEMBERS[:1], 1, 16, bytes(ENTROPY_BYTES))
RECORDS = some_records(TOPOLOGY, 60)
FLUSHED = list(RECORDS)[7]  # The key of a record that is only in the engine.
ENGINES = ("lmdb", "rocksdb", "sqlite")
# The engine and layout of a store, the option of its start, and its engine afterward.
CONVERSIONS = [
    ("lmdb", "table", "", "rocksdb"),
    ("lmdb", "ring", "", "rocksdb"),
    ("lmdb", "ring", "lmdb", "lmdb"),
    ("rocksdb", "ring", "", "rocksdb"),
    ("sqlite", "ring", "", "sqlite"),
]
each_conversion = pytest.mark.parametrize(("old", "layout", "option", "new"), CONVERSIONS)


@pytest.fixture(autouse=True)
def small_chunks(monkeypatch):
    monkeypatch.setattr(chunks, "CHUNK_ROWS", 40)


@pytest.fixture
def data(tmp_path):
    return tmp_path / "a"


@contextmanager
def started(data, engine="", config=None, tolerates_damage=False, on_progress=None):
    opened = open_data(
        TOPOLOGY,
        MEMBERS[0],
        data,
        engine,
        config or NodeConfig(),
        tolerates_damage,
        lambda goal: nullcontext(on_progress or (lambda done, total: None)),
    )
    try:
        yield opened
    finally:
        opened.close(1)


def start_whole(data, engine="", records=RECORDS, **options):
    """Start and stop the store, check its contents, and return it."""
    with started(data, engine, **options) as opened:
        store = opened.store
        assert records_of(store) == records
        assert store.get(HINT[0]) == HINT[1]
        assert store.summary is not None
        assert not store.buffer.damage
        assert not opened.engine.scan(SPACE_RECORDS, SPACE_HINTS, 1)
        assert opened.engine.get(KEY_CONVERSION) is None
    assert len(engine_folders(data)) == 1
    return store


def contents_of(data):
    files = [path for path in data.rglob("*") if path.is_file()]
    return {
        path: path.read_bytes() for path in files if not path.name.startswith(("lock", "crash"))
    }


def place_of(key, layout):
    return key if layout == "ring" else table_key(key)


# When a store is converted.


@each_conversion
def test_start_converts_the_store_and_keeps_its_id(data, old, layout, option, new):
    store_id, steps = write_old_store(data, TOPOLOGY, RECORDS, old, layout == "ring"), []
    summary = inspect_data_dir(data, NodeConfig())
    assert summary.is_converting == (layout == "ring")
    assert sum(table.records for table in summary.tables) == len(RECORDS)
    store = start_whole(data, option, on_progress=lambda done, total: steps.append(done / total))
    assert (store.identity.engine, store.identity.format, store.store_id) == (new, 3, store_id)
    assert store.clean_start
    assert steps == sorted(steps)
    assert steps[0] < 0.5 < steps[-1] <= 1
    start_whole(data, option, on_progress=lambda done, total: pytest.fail("converted twice"))


@pytest.mark.parametrize("way", ["option", "setting", "migration"])
def test_choice_of_lmdb_outlasts_the_option(data, way):
    write_old_store(data, TOPOLOGY, RECORDS)
    if way == "migration":
        migrate(data, "lmdb", NodeConfig(), lambda done, total: None)
    else:
        config = NodeConfig(engine="lmdb" if way == "setting" else "")
        start_whole(data, "lmdb" if way == "option" else "", config=config)
    store = start_whole(data)
    assert (store.identity.engine, store.conversion_obstacle) == ("lmdb", "")


def test_store_is_converted_only_after_a_clean_stop(data):
    write_old_store(data, TOPOLOGY, RECORDS)
    (data / "store" / "clean-stop").unlink()
    store = start_whole(data)
    assert store.identity.engine == "lmdb"
    assert_mentions(store.conversion_obstacle, "not clean", "restart")
    assert start_whole(data).identity.engine == "rocksdb"


@each_fault_of_rocksdict
def test_store_stays_on_lmdb_until_the_package_of_rocksdb_works(data, fault, tmp_path):
    write_old_store(data, TOPOLOGY, RECORDS)
    with pytest.MonkeyPatch.context() as patch:
        terms = fault(patch, tmp_path)
        assert_mentions(start_whole(data).conversion_obstacle, *terms)
    assert start_whole(data).identity.engine == "rocksdb"


def test_conversion_keeps_the_files_that_a_refill_has_archived(data):
    write_old_store(data, TOPOLOGY, RECORDS)
    archive = data / "engine" / "unreadable" / "1-1"
    archive.mkdir(parents=True)
    (archive / "data.mdb").write_bytes(b"the last replica of a write")
    with started(data) as opened:
        assert opened.store.identity.engine == "rocksdb"
    assert [path for path in (data / "engine").rglob("*") if path.is_file()] == [
        archive / "data.mdb"
    ]


@pytest.mark.parametrize("way", ["start", "migration", "postponed start"])
@pytest.mark.parametrize("inner", ["engine", "engine-rocksdb", "store"])
def test_conversion_removes_only_the_engines_own_files_from_a_shared_disk(
    data, tmp_path, inner, way
):
    """One folder is a link to a disk, on which another folder and an operator's files are too."""
    disk, outer = tmp_path / "disk", "engine-rocksdb" if inner == "engine" else "engine"
    foreign = [disk / "notes.txt", disk / "backup" / "data.mdb"]
    for folder in (data, disk / "backup", disk / "inner"):
        folder.mkdir(parents=True)
    for file in foreign:
        file.write_text("not an engine's")
    (data / outer).symlink_to(disk)
    (data / inner).symlink_to(disk / "inner")
    write_old_store(data, TOPOLOGY, RECORDS)
    if way == "migration":
        migrate(data, "rocksdb", NodeConfig(), lambda done, total: None)
    elif way == "postponed start":
        (data / "store" / "clean-stop").unlink()
    for _ in range(2):
        with started(data) as opened:
            assert records_of(opened.store) == RECORDS
    assert identity_of(data).engine == "rocksdb"
    assert not list((data / "engine").glob("*.mdb"))
    assert all(file.exists() for file in foreign)


def test_migration_of_a_copy_does_not_remove_the_files_of_the_original(data, tmp_path):
    for folder in (data, tmp_path / "disk"):
        folder.mkdir()
    (data / "engine").symlink_to(tmp_path / "disk")
    write_old_store(data, TOPOLOGY, RECORDS)
    copy = shutil.copytree(data, tmp_path / "copy", symlinks=True)
    with pytest.raises(SettingsInvalid, match=re.escape(str(tmp_path / "disk"))):
        migrate(copy, "rocksdb", NodeConfig(), lambda done, total: None)
    whole_copy = shutil.copytree(data, tmp_path / "whole copy")
    migrate(whole_copy, "rocksdb", NodeConfig(), lambda done, total: None)
    with started(data, "lmdb") as opened:
        assert records_of(opened.store) == RECORDS


def test_node_starts_although_the_old_files_cannot_be_removed_yet(data, monkeypatch):
    def refuse(data, kept):
        raise PermissionError("the folder is read-only")

    write_old_store(data, TOPOLOGY, RECORDS)
    with monkeypatch.context() as patch, capture_logs() as events:
        patch.setattr(start_conversion, "remove_other_engines", refuse)
        with started(data) as opened:
            assert (opened.store.identity.engine, records_of(opened.store)) == ("rocksdb", RECORDS)
    assert [event["event"] for event in events] == ["old_engine_files_kept"]
    start_whole(data)


# Crashes.


class Crash(BaseException):
    pass


@contextmanager
def crashing_after(steps, monkeypatch):
    """End a start after some commits, replaced files and removed files."""
    taken, files, create = count(1), [], DiskFolder.create

    def create_and_note(folder, name):
        files.append(create(folder, name))
        return files[-1]

    def counted(function):
        def step(*arguments, **keywords):
            function(*arguments, **keywords)
            if next(taken) == steps:
                raise Crash

        return step

    with monkeypatch.context() as patch:
        for kind in map(find_engine, ENGINES):
            patch.setattr(kind, "commit", counted(kind.commit))
        patch.setattr(DiskFolder, "replace", counted(DiskFolder.replace))
        patch.setattr(Path, "unlink", counted(Path.unlink))
        patch.setattr(DiskFolder, "create", create_and_note)
        try:
            yield
        except Crash:
            for file in files:
                file.close()  # The end of a process would do that.
            raise


@pytest.mark.pure
@each_conversion
def test_conversion_continues_after_a_crash_at_each_commit(
    tmp_path, monkeypatch, old, layout, option, new
):
    for steps in count(1):
        data = tmp_path / str(steps) / "a"
        write_old_store(data, TOPOLOGY, RECORDS, old, layout == "ring")
        with suppress(Crash):
            with crashing_after(steps, monkeypatch):
                opened = open_data(TOPOLOGY, MEMBERS[0], data, option, NodeConfig(), False)
            opened.close(1)
            break
        tables = inspect_data_dir(data, NodeConfig()).tables
        assert sum(table.records for table in tables) == len(RECORDS), steps
        assert start_whole(data, option).identity.engine == new, steps
    assert steps > 6


def interrupt_copy(data):
    def on_progress(done, total):
        if 2 * done > total:
            raise Crash

    with pytest.raises(Crash), started(data, on_progress=on_progress):
        pass
    assert engine_folders(data) == ["engine", "engine-rocksdb"]


@pytest.mark.pure
def test_interrupted_copy_does_not_write_its_rows_again(data, monkeypatch):
    write_old_store(data, TOPOLOGY, RECORDS)
    kind, written = find_engine("rocksdb"), []
    commit = kind.commit

    def noting(self, drops, deletes, puts):
        written.extend(key for key, _ in puts if key in map(table_key, RECORDS))
        commit(self, drops, deletes, puts)

    monkeypatch.setattr(kind, "commit", noting)
    interrupt_copy(data)
    assert 0 < len(written) < len(RECORDS) - 1
    start_whole(data)
    assert len(written) == len(set(written)) == len(RECORDS) - 1


def test_interrupted_copy_lacks_the_row_of_its_engine(data):
    """So does one of 0.9.0, which the same code must therefore be able to finish."""
    write_old_store(data, TOPOLOGY, RECORDS, is_ring=True)
    interrupt_copy(data)
    with closing(find_engine("rocksdb")(str(data / "engine-rocksdb"))) as copy:
        assert copy.get(KEY_CONVERSION) is not None
        assert copy.get(KEY_ENGINE) is None


def test_interrupted_copy_is_removed_if_the_node_runs_on_lmdb(data):
    write_old_store(data, TOPOLOGY, RECORDS)
    interrupt_copy(data)
    assert start_whole(data, "lmdb").identity.engine == "lmdb"


def test_interrupted_copy_revives_nothing_after_an_earlier_release_has_run(data, tmp_path):
    write_old_store(data, TOPOLOGY, RECORDS)
    interrupt_copy(data)
    (data / "engine-rocksdb").rename(tmp_path / "copy")  # That release would leave it in place.
    with started(data, "lmdb") as opened:
        opened.store.drop_range(SPACE_RECORDS, SPACE_HINTS)
        assert drain(opened.store.buffer)
    (data / "store" / "keep-engine").unlink()
    (tmp_path / "copy").rename(data / "engine-rocksdb")
    with started(data) as opened:
        assert (opened.store.identity.engine, records_of(opened.store)) == ("rocksdb", {})


def test_identity_file_from_before_the_move_to_rocksdb_costs_no_data(data):
    write_old_store(data, TOPOLOGY, RECORDS)
    file = data / "store" / "identity"
    old = file.read_bytes()
    start_whole(data)
    current = file.read_bytes()
    file.write_bytes(old)
    with pytest.raises(SettingsInvalid), started(data):
        pass
    with pytest.raises(NotNow, match=r"data\.mdb"):
        migrate(data, "lmdb", NodeConfig(), lambda done, total: None)
    file.write_bytes(current)
    start_whole(data)


def test_identity_file_from_before_the_table_layout_hides_no_record(data):
    write_old_store(data, TOPOLOGY, RECORDS, is_ring=True)
    file = data / "store" / "identity"
    old = file.read_bytes()
    start_whole(data, "lmdb")
    file.write_bytes(old)
    with started(data, tolerates_damage=True) as opened:
        assert records_of(opened.store) == RECORDS


# Damage.


@each_conversion
def test_corrupt_record_is_carried_over_and_quarantined(data, old, layout, option, new):
    write_old_store(data, TOPOLOGY, RECORDS, old, layout == "ring")
    with engine_of(data) as engine:
        stored = engine.get(place := place_of(FLUSHED, layout))
        engine.commit([], [], [(place, stored[:-1] + bytes([stored[-1] ^ 1]))])
    with started(data, option) as opened:
        opened.quarantine_corrupt_rows()
        store = opened.store
        assert (store.identity.engine, store.buffer.quarantined()) == (new, [FLUSHED])
        assert records_of(store) | {FLUSHED: RECORDS[FLUSHED]} == RECORDS
        assert not store.buffer.damage


@pytest.mark.parametrize("fault", ["outdated", "revived", "lost"])
@each_conversion
def test_wrong_record_with_a_valid_checksum_is_damage(data, old, layout, option, new, fault):
    write_old_store(data, TOPOLOGY, RECORDS, old, layout == "ring")
    key = FLUSHED + b"once deleted" * (fault == "revived")
    with engine_of(data) as engine:
        row = (place_of(key, layout), add_checksum(key, record_of(b"wrong")))
        engine.commit([], [row[0]], [] if fault == "lost" else [row])
    for _ in range(2):  # A crash after the first attempt must not hide the damage.
        with pytest.raises(DataDamaged, match="Merkle"), started(data, option):
            pass
    with started(data, option, tolerates_damage=True) as opened:
        assert (opened.store.identity.engine, len(engine_folders(data))) == (old, 1)
        assert_mentions(opened.store.buffer.damage, "Merkle")
        assert records_of(opened.store).keys() >= RECORDS.keys() - {FLUSHED}
    with pytest.raises(SettingsInvalid, match="damaged"):
        migrate(data, "lmdb" if old == "sqlite" else "sqlite", NodeConfig(), lambda *_: None)


@pytest.mark.pure
@pytest.mark.parametrize("lost", [table_key(FLUSHED), HINT[0]], ids=["record", "hint"])
def test_old_files_stay_if_the_copy_lacks_a_row(data, monkeypatch, lost):
    write_old_store(data, TOPOLOGY, RECORDS)
    kind = find_engine("rocksdb")
    commit = kind.commit

    def losing(self, drops, deletes, puts):
        commit(self, drops, deletes, [row for row in puts if row[0] != lost])

    monkeypatch.setattr(kind, "commit", losing)
    store = start_whole(data)
    assert store.identity.engine == "lmdb"
    assert_mentions(store.conversion_obstacle, "copy", "failed")


@pytest.mark.pure
def test_unreadable_ring_rows_cost_no_other_record_and_never_come_back(data, monkeypatch):
    write_old_store(data, TOPOLOGY, RECORDS, "sqlite", is_ring=True)
    unreadable = sorted(list(RECORDS)[2:])[20:25]
    kind = find_engine("sqlite")
    scan = kind.scan

    def failing(self, *arguments):
        rows = scan(self, *arguments)
        if any(key in unreadable for key, _ in rows):
            raise EngineDamaged("a block has a wrong checksum")
        return rows

    readable = {key: record for key, record in RECORDS.items() if key not in unreadable}
    with monkeypatch.context() as patch:
        patch.setattr(kind, "scan", failing)
        with started(data, tolerates_damage=True) as opened:
            assert records_of(opened.store) == readable
            assert opened.store.buffer.damage
    with started(data, tolerates_damage=True) as opened:
        assert records_of(opened.store) == readable
        assert opened.store.buffer.damage


@pytest.mark.parametrize("option", ["", "lmdb"])
@pytest.mark.parametrize("bit", [0x01, 0x80])
def test_corrupt_key_in_the_file_costs_no_other_record(data, option, bit):
    write_old_store(data, TOPOLOGY, RECORDS, is_ring=True)
    file, wrong = (
        data / "engine" / "data.mdb",
        FLUSHED[:1] + bytes([FLUSHED[1] ^ bit]) + FLUSHED[2:],
    )
    file.write_bytes(file.read_bytes().replace(FLUSHED, wrong))
    with pytest.raises(DataDamaged), started(data, option):
        pass
    with started(data, option, tolerates_damage=True) as opened:
        assert records_of(opened.store) | {FLUSHED: RECORDS[FLUSHED]} == RECORDS


# Disk space.


def missing_bytes(text):
    return int(re.search(r"needs ([\d,]+)", text)[1].replace(",", ""))


def test_copy_waits_for_the_free_bytes_that_the_obstacle_names(data, monkeypatch):
    write_old_store(data, TOPOLOGY, RECORDS)
    monkeypatch.setattr(start_conversion, "free_disk_bytes", lambda folder: 1000)
    store = start_whole(data, on_progress=lambda done, total: pytest.fail("it has begun"))
    assert store.identity.engine == "lmdb"
    assert missing_bytes(store.conversion_obstacle) > 1 << 20


def test_ring_layout_without_room_is_refused_and_unchanged(data, monkeypatch):
    write_old_store(data, TOPOLOGY, RECORDS, is_ring=True)
    before = contents_of(data)
    monkeypatch.setattr(start_conversion, "free_disk_bytes", lambda folder: 1000)
    with pytest.raises(NotNow) as refusal, started(data):
        pass
    assert_mentions(str(refusal.value), "1,000", "0.8.0", "convert-layout")
    assert contents_of(data) == before
    needed = missing_bytes(str(refusal.value))
    monkeypatch.setattr(start_conversion, "free_disk_bytes", lambda folder: needed)
    start_whole(data, "lmdb")


def test_nodes_of_one_disk_convert_the_ring_layout_in_turn_if_both_do_not_fit(
    tmp_path, monkeypatch
):
    topology = make_topology(MEMBERS, 1, 16, bytes(ENTROPY_BYTES))
    records = some_records(topology, 60, 9000)
    for member, name in enumerate("ab"):
        write_old_store(tmp_path / name, topology, records, "rocksdb", True, member)

    def start(member, free):
        monkeypatch.setattr(start_conversion, "free_disk_bytes", lambda folder: free)
        opened = open_data(topology, member, tmp_path / member.name, "", NodeConfig(), False)
        assert records_of(opened.store) == records
        opened.close(1)

    with pytest.raises(NotNow) as refusal:
        start(MEMBERS[0], 0)
    enough_for_one = missing_bytes(str(refusal.value)) + (1 << 20)
    with pytest.raises(NotNow, match="other stopped nodes"):
        start(MEMBERS[1], enough_for_one)
    assert identity_of(tmp_path / "b").layout == "ring"
    for member in MEMBERS[:2]:
        start(member, enough_for_one)


@pytest.mark.parametrize(
    ("stores", "free", "missing"),
    [
        ([(50, 15, True)], 50, 0),
        ([(30, 30, True)], 70, 0),
        ([(33, 33, True)], 67, 10),  # The result would exceed the planned share.
        ([(80, 20, True)], 20, 22),  # The copy would not fit beside the old files.
        ([(20, 12, True)] * 3, 40, 34),  # Each would fit by itself.
        ([(20, 12, True), (21, 21, False)], 59, 10),
    ],
)
def test_copies_must_fit_the_disk_and_the_planned_share(stores, free, missing):
    sizes = [StoreSize(files << 30, result << 30, pending) for files, result, pending in stores]
    assert missing_for_copies(sizes, free << 30) == missing << 30


def test_other_nodes_on_the_host_count_whether_or_not_they_are_found(tmp_path):
    remote = Member(4, "d", "127.0.0.2", 7401)
    topology = make_topology((*MEMBERS, remote), 1, 16, bytes(ENTROPY_BYTES))
    write_old_store(tmp_path / "a", topology, RECORDS)
    write_old_store(tmp_path / "a" / "b", topology, some_records(topology, 60, 9000), member=1)
    own = StoreSize(1000, 500, True)
    found, assumed = neighbor_sizes(tmp_path / "a", own, topology, MEMBERS[0])
    assert found.files > 60 * 9000
    assert (found.result, found.is_pending) == (found.files // 2, True)
    assert assumed == StoreSize(0, 500, True)


@requires("tmpfs-mounts")
@pytest.mark.parametrize("is_noticed", [True, False], ids=["noticed", "engine fails"])
@each_conversion
def test_disk_that_fills_up_during_a_conversion_costs_no_record(
    data, monkeypatch, old, layout, option, new, is_noticed
):
    records, filler = some_records(TOPOLOGY, 600, 2000), data / "filler"

    def fill_the_disk(done, total):
        if 10 * done > 3 * total and not filler.exists():
            with filler.open("wb") as file:
                file.write(bytes(shutil.disk_usage(data).free))

    with small_disk(data):
        write_old_store(data, TOPOLOGY, records, old, layout == "ring")
        if not is_noticed:
            monkeypatch.setattr(start_conversion, "free_disk_bytes", lambda folder: 1 << 30)
        with suppress(NotNow), started(data, option, on_progress=fill_the_disk) as opened:
            assert records_of(opened.store) == records
        assert filler.exists()
        assert (identity_of(data).engine, len(engine_folders(data))) == (old, 1)
        filler.unlink()
        start_whole(data, option, records)
        assert start_whole(data, option, records).identity.engine == new


@requires("tmpfs-mounts")
def test_store_on_a_disk_of_its_own_does_not_move_to_another_disk_unasked(data):
    data.mkdir()
    with small_disk(data / "engine"):
        write_old_store(data, TOPOLOGY, RECORDS)
        assert_mentions(start_whole(data).conversion_obstacle, "mount", "engine-rocksdb")
        (data / "engine-rocksdb").mkdir()
        with started(data) as opened:
            assert (opened.store.identity.engine, records_of(opened.store)) == ("rocksdb", RECORDS)
        assert not any((data / "engine").iterdir())
