"""A store opens with every synced write after a power loss at any sync of any of its files."""

import shutil
from collections import Counter
from io import BytesIO
from pathlib import Path
from random import Random

import pytest

from kvorum.server.disk.datadir import DataDamaged
from kvorum.storage.engines.rocksdb_records import fragments
from tests.support.old_stores import records_of, write_old_store
from tests.support.processes import store_child
from tests.support.processes.power_losses import Tear, moments_of
from tests.support.processes.store_child import RECORDS, TOPOLOGY, history, migrate_to, start
from tests.support.requirements import requires

pytestmark = [pytest.mark.long, pytest.mark.timeout(600), requires("linux", "compiler")]

IDENTITY = Path("store/identity")
# The files that must have had unsynced bytes at some moment.
STORE_FILES = ("log-*.kvl", "synced", "identity.new", "clean-stop.new")
ENGINE_FILES = {
    "rocksdb": (
        "*.log", "*.sst", "MANIFEST-*", "manifest-check", "OPTIONS-*", "rocksdict-config.json",
    ),
    "lmdb": ("engine/data.mdb", "engine/lock.mdb", "compact/data.mdb", "compact/lock.mdb"),
    "sqlite": ("records.sqlite", "*-wal", "*-shm", "*-journal"),
    "bdb": ("records.db", "log.*1", "log.*2"),
}  # fmt: skip
each_engine = pytest.mark.parametrize(
    "engine", ["rocksdb", "lmdb", "sqlite", pytest.param("bdb", marks=requires("bdb"))]
)


def moments(folder, action, engine):
    data = folder / "running"
    return moments_of(store_child.__name__, [action, str(data), engine], data, folder)


def after_power_loss(folder, moment, tear, random):
    shutil.rmtree(folder / "torn", ignore_errors=True)
    moment.lose_power(folder / "torn", tear, random)
    return folder / "torn"


def records_in(data, engine="", tolerates_damage=False):
    opened = start(data, engine, tolerates_damage)
    try:
        assert tolerates_damage or not opened.store.buffer.damage
        return records_of(opened.store)
    finally:
        opened.close(0)


@each_engine
def test_store_opens_with_every_synced_write(tmp_path, engine):
    states, random, files, unsynced = history(), Random(engine), set(), set()
    for number, moment in enumerate(moments(tmp_path, "write", engine)):
        files.update(moment.files)
        unsynced.update(moment.unsynced)
        for tear in moment.tears(random):
            records = records_in(after_power_loss(tmp_path, moment, tear, random), engine)
            assert records in states[int(moment.output or 0) :], (number, tear, moment.unsynced)
    assert int(moment.output) == len(states) - 1
    for pattern in (*STORE_FILES, *ENGINE_FILES[engine]):
        assert any(path.match(pattern) for path in unsynced), pattern
    retained = {path for path in files if path.match("retained-*")}
    assert retained
    assert not retained & unsynced


@each_engine
def test_interrupted_migration_can_be_repeated(tmp_path, engine):
    source, random = "sqlite" if engine == "lmdb" else "lmdb", Random(engine)
    write_old_store(tmp_path / "running", TOPOLOGY, RECORDS, source)
    for number, moment in enumerate(moments(tmp_path, "migrate", engine)):
        for tear in moment.tears(random):
            data = after_power_loss(tmp_path, moment, tear, random)
            migrate_to(data, engine)
            assert records_in(data, engine) == RECORDS, (number, tear, moment.unsynced)
    assert number > 10


@pytest.mark.parametrize("engine", ["lmdb", "rocksdb"])
def test_store_opens_after_an_interrupted_conversion_at_its_start(tmp_path, engine):
    random = Random(engine)
    write_old_store(tmp_path / "running", TOPOLOGY, RECORDS, engine, is_ring=True)
    for number, moment in enumerate(moments(tmp_path, "convert", "")):
        data = after_power_loss(tmp_path, moment, random.choice(list(Tear)), random)
        assert records_in(data) == RECORDS, (number, moment.unsynced)
    assert number > 10


def with_flipped_commits(folder, action, engine):
    """Yield the moment and the files after a power loss, with a flipped bit in one synced commit.

    Each commit in RocksDB's log is damaged both before and after the store's own log has changed.
    """
    random, seen = Random(action), set()
    for moment in moments(folder, action, engine):
        segments = tuple(path for path in moment.files if path.match("log-*.kvl"))
        for path, file in moment.files.items():
            state = (path, len(file.synced), segments, moment.files.get(IDENTITY))
            if path.suffix != ".log" or state in seen:
                continue
            seen.add(state)
            for fragment in fragments(BytesIO(file.synced)):
                data = after_power_loss(folder, moment, random.choice(list(Tear)), random)
                content = bytearray((data / path).read_bytes())
                content[random.randrange(fragment.start, fragment.end)] ^= 1 << random.randrange(8)
                (data / path).write_bytes(content)
                yield moment, data


def test_flipped_bit_in_a_synced_commit_of_rocksdb_is_harmless_or_refused(tmp_path):
    states, outcomes = history(), Counter()
    for moment, data in with_flipped_commits(tmp_path, "write", "rocksdb"):
        try:
            assert records_in(data) in states[int(moment.output or 0) :]
            outcomes["harmless"] += 1
        except DataDamaged:
            # The first attempt has discarded the damaged log, which must not hide the loss.
            with pytest.raises(DataDamaged):
                records_in(data, tolerates_damage=True)
            outcomes["refused"] += 1
    assert min(outcomes["harmless"], outcomes["refused"]) > 10


@pytest.mark.parametrize(("action", "old"), [("migrate", "lmdb"), ("convert", "rocksdb")])
def test_flipped_bit_in_a_synced_commit_of_a_conversion_is_harmless(tmp_path, action, old):
    write_old_store(tmp_path / "running", TOPOLOGY, RECORDS, old, is_ring=True)
    trials = 0
    for _, data in with_flipped_commits(tmp_path, action, "rocksdb"):
        migrate_to(data, "rocksdb")
        assert records_in(data) == RECORDS
        trials += 1
    assert trials > 5
