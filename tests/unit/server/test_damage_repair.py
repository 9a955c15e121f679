"""What a starting node does with a damaged, foreign or unmounted data directory."""

import os
import shutil
import sys
from contextlib import closing
from functools import partial
from unittest.mock import Mock

import pytest
from rocksdict import DBRecoveryMode

from kvorum.base.config import NodeConfig
from kvorum.errors import KvorumError, NotNow, SettingsInvalid
from kvorum.protocol.health.repair import RepairState
from kvorum.protocol.health.source_check import OldFiles
from kvorum.protocol.health.verdict import Verdict
from kvorum.server import damage_repair
from kvorum.server.damage_repair import DamageRepair
from kvorum.server.disk import damaged_files
from kvorum.server.disk.datadir import DataDamaged, open_data
from kvorum.server.disk.filesystem import DiskFolder
from kvorum.storage.damage_report import DamageReport, RepairStage, Source, write_damage_report
from kvorum.storage.engine import EngineDamaged
from kvorum.storage.engines import rocksdb
from kvorum.storage.engines.rocksdb_tuning import database_options
from kvorum.storage.flush import drain
from kvorum.testing import Cluster
from tests.support.torn_rocksdb import append_torn_commit

FLUSHED, LOGGED = b"\4flushed", b"\4logged"
B, C = (Source(member, f"0{member}", 1, "ff", 0) for member in (2, 3))


def conclude(verdict, sources, survey, on_obstacles):
    survey.sources = sources if verdict is Verdict.REFILL else ()
    return verdict


class Directory:
    def __init__(self, path, nodes=3):
        with Cluster(nodes=nodes) as cluster:
            self.topology = cluster._machine("a").topology
        self.path = path
        self.repair = DamageRepair(path, self.topology, 1, NodeConfig())

    def open(self, engine="", member=0):
        own, tolerates = self.topology.members[member], self.repair.tolerates_damage
        return open_data(self.topology, own, self.path, engine, NodeConfig(), tolerates)

    def fill(self, engine="lmdb"):
        opened = self.open(engine)
        opened.store.put(FLUSHED, b"value")
        assert drain(opened.store.buffer)
        opened.store.put(LOGGED, b"value")
        assert opened.close(0)
        (self.path / "store/clean-stop").unlink()

    def fill_and_crash(self):
        """Fill a RocksDB store, and leave its commits in its log, which closing would empty."""
        opened = self.open("rocksdb")
        opened.store.put(FLUSHED, b"value")
        assert drain(opened.store.buffer)
        opened.store.put(LOGGED, b"value")
        assert opened.store.end_turn()
        crashed = shutil.copytree(self.path, self.path.with_name("crashed"))
        assert opened.close(0)
        shutil.rmtree(self.path)
        crashed.rename(self.path)

    def cut_log(self):
        os.truncate(max(self.path.glob("store/log-*")), 40)

    def lose_engine(self):
        os.truncate(self.path / "engine/data.mdb", 100)

    def prepare(self, verdict=Verdict.REFILL, sources=((B, C),), run_survey=None):
        """Open the directory as a starting node does."""
        self.repair = DamageRepair(self.path, self.topology, 1, NodeConfig())
        while True:
            try:
                self.open().close(0)
                return
            except DataDamaged as damage:
                self.repair.prepare_start(damage, run_survey or partial(conclude, verdict, sources))

    def finish_refill(self, outcome):
        """Return the part of the node that describes the damage in status."""
        core = Mock()
        self.repair.attach(core)
        refilled = Mock(partitions_behind=0, partitions_not_ready=0, logs_behind=0, peers=[Mock()])
        self.repair.advance_refill(lambda: refilled)
        self.repair.on_sources_checked(outcome)
        while self.repair.state is not RepairState.INTACT:
            if job := self.repair.advance_refill(lambda: refilled):
                job()
        return core.refills

    def contents(self):
        opened = self.open()
        try:
            return opened.store.identity.engine, opened.store.get(FLUSHED)
        finally:
            opened.close(0)


@pytest.fixture
def directory(tmp_path):
    return Directory(tmp_path / "a")


@pytest.mark.parametrize(
    ("engine", "pattern"),
    [
        ("lmdb", "engine/data.mdb"),
        ("rocksdb", "store/identity"),
        ("rocksdb", "engine-rocksdb/MANIFEST-*"),
        ("rocksdb", "engine-rocksdb/*.sst"),
    ],
)
def test_directory_that_lacks_a_file_is_set_aside_and_keeps_its_engine(directory, engine, pattern):
    directory.fill(engine)
    max(directory.path.glob(pattern)).unlink()
    directory.prepare()
    assert directory.contents() == (engine, None)
    assert directory.repair.stored_report().stage is RepairStage.REFILLING
    assert list(directory.path.glob("store/damaged/*/synced"))


def test_one_flipped_bit_in_the_identity_file_costs_nothing(tmp_path):
    directory = Directory(tmp_path, nodes=1)
    directory.fill()
    file = tmp_path / "store/identity"
    for offset in (0, 40, -10, -5, -1):
        content = bytearray(file.read_bytes())
        content[offset] ^= 4
        file.write_bytes(content)
        assert directory.contents() == ("lmdb", b"value")


def test_engine_that_is_ahead_of_the_log_is_damaged(directory, tmp_path):
    directory.fill()
    shutil.copytree(directory.path / "store", tmp_path / "earlier")
    directory.fill()
    shutil.rmtree(directory.path / "store")
    shutil.copytree(tmp_path / "earlier", directory.path / "store")
    with pytest.raises(DataDamaged):
        directory.open()


@pytest.mark.parametrize("cause", ["store", "engine", "foreign", "foreign without identity"])
def test_unmounted_or_foreign_directory_is_only_refused(directory, cause):
    directory.fill()
    if cause == "foreign":
        (directory.path / "engine/data.mdb").unlink()
    elif cause == "foreign without identity":
        (directory.path / "store/identity").unlink()
    else:
        shutil.rmtree(directory.path / cause)
        (directory.path / cause / "lost+found").mkdir(parents=True)
    with pytest.raises(SettingsInvalid) as caught:
        directory.open(member=int("foreign" in cause))
    assert not isinstance(caught.value, DataDamaged)


@pytest.mark.parametrize("is_deleted", [False, True])
def test_node_runs_on_files_that_it_can_open_also_after_a_restart(directory, is_deleted):
    directory.fill()
    directory.cut_log()
    if is_deleted:
        max(directory.path.glob("store/log-*")).unlink()
    for _ in range(2):
        directory.prepare()
        assert directory.repair.state is RepairState.VERIFYING
        assert not directory.repair.is_at_limit
        assert directory.contents() == ("lmdb", b"value")


def test_files_that_have_misled_a_node_after_three_verifications_are_replaced(directory):
    directory.fill()
    with closing(DiskFolder(str(directory.path / "store"))) as folder:
        report = DamageReport().found("wrong", 1, "lmdb").found_again().found_again()
        assert not report.is_unusable
        write_damage_report(folder, report.found_again())
    directory.prepare()
    assert directory.contents() == ("lmdb", None)


def test_files_on_which_the_node_cannot_be_constructed_are_replaced(directory, monkeypatch):
    directory.fill()
    with closing(DiskFolder(str(directory.path / "store"))) as folder:
        write_damage_report(folder, DamageReport().found("wrong", 1, "lmdb"))
    directory.prepare()
    monkeypatch.setattr(damage_repair, "_execute_again", lambda was_ready: sys.exit())
    create = Mock(side_effect=EngineDamaged("block checksum mismatch"))
    with pytest.raises(SystemExit):
        directory.repair.start_node(Mock(volatile=False), Mock(), directory.topology, create)
    directory.prepare()
    assert directory.contents() == ("lmdb", None)


def test_unreadable_files_outlast_their_refill_and_later_ones(directory):
    directory.fill()
    directory.lose_engine()
    directory.prepare(Verdict.REPLACE)
    assert directory.contents() == ("lmdb", None)
    assert directory.repair.state is RepairState.REFILLING
    directory.finish_refill(OldFiles.DELETE)
    assert [file.stat().st_size for file in directory.path.glob("*/unreadable/*/data.mdb")] == [100]


def test_kept_files_outlast_later_refills_and_show_in_status_until_they_are_deleted(directory):
    for outcome in (OldFiles.KEEP, OldFiles.DELETE):
        directory.fill()
        directory.lose_engine()
        directory.prepare()
        refills = directory.finish_refill(outcome)
    assert len(list(directory.path.glob("engine/unreadable/*/data.mdb"))) == 1
    assert not list(directory.path.glob("*/damaged"))
    folders = [str(directory.path / name / "unreadable") for name in ("engine", "store")]
    assert refills.kept_folders == folders
    directory.prepare()
    directory.repair.attach(core := Mock())
    assert core.refills.kept_folders == folders
    for folder in folders:
        shutil.rmtree(folder)
    directory.repair.advance_refill(Mock())
    assert core.refills.kept_folders == []


def test_second_damage_during_a_refill_keeps_the_sources_of_the_first_files(directory, monkeypatch):
    directory.fill()
    directory.lose_engine()
    directory.prepare()
    directory.fill()
    directory.lose_engine()
    later = tuple(Source(member, "new disk", 1, "ee", 0) for member in (2, 3))
    monkeypatch.setattr(damaged_files, "free_disk_bytes", lambda path: 4096)
    directory.prepare(sources=(later,))
    assert directory.repair.stored_report().needed_sources == ((B, C), later)
    assert len(list(directory.path.glob("engine/damaged/*/data.mdb"))) == 2


def test_single_node_starts_with_what_it_has_or_refuses(tmp_path):
    directory = Directory(tmp_path, nodes=1)
    directory.fill()
    directory.cut_log()
    directory.prepare()
    assert directory.contents() == ("lmdb", b"value")
    directory.lose_engine()
    with pytest.raises(DataDamaged):
        directory.prepare()
    assert not list(tmp_path.glob("*/damaged"))


@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("is_damaged", [False, True])
def test_torn_rocksdb_log_that_an_earlier_release_has_refused_opens_unless_it_is_damaged(
    tmp_path, monkeypatch, nodes, is_damaged
):
    def options_of_0_9_0():
        options = database_options()
        options.set_wal_recovery_mode(DBRecoveryMode.tolerate_corrupted_tail_records())
        return options

    def postpone(survey, on_obstacles):
        raise NotNow("the other owners cannot use their files either")

    directory, folder = Directory(tmp_path / "a", nodes), tmp_path / "a/engine-rocksdb"
    directory.fill_and_crash()
    if is_damaged:
        log = max(folder.glob("*.log"))
        log.write_bytes(log.read_bytes().replace(b"value", b"valve"))
    append_torn_commit(folder)
    with monkeypatch.context() as patch:
        patch.setattr(rocksdb, "database_options", options_of_0_9_0)
        with pytest.raises(DataDamaged if nodes == 1 else NotNow):
            directory.prepare(run_survey=postpone)
    assert directory.repair.stored_report().is_in_place == (nodes > 1)
    if is_damaged:
        with pytest.raises(DataDamaged if nodes == 1 else NotNow):
            directory.prepare(run_survey=postpone)
    else:
        directory.prepare(run_survey=postpone)
        opened = directory.open()
        assert (opened.store.get(FLUSHED), opened.store.get(LOGGED)) == (b"value", b"value")
        opened.close(0)


def test_node_at_its_limit_of_refills_runs_on_its_files_or_refuses_to_start(directory):
    for _ in range(3):
        directory.fill()
        directory.lose_engine()
        directory.prepare()
    directory.fill()
    directory.cut_log()
    directory.prepare()
    assert directory.repair.is_at_limit
    assert directory.contents() == ("lmdb", b"value")
    directory.lose_engine()
    with pytest.raises(SettingsInvalid, match="refills_per_day_max"):
        directory.prepare()
    assert len(list(directory.path.glob("engine/damaged/*/data.mdb"))) == 3


@pytest.mark.parametrize(("sources", "are_kept"), [((B, C), False), ((B,), True)])
def test_files_without_room_are_deleted_first_only_if_two_other_nodes_have_the_data(
    directory, monkeypatch, sources, are_kept
):
    monkeypatch.setattr(damaged_files, "free_disk_bytes", lambda path: 4096)
    directory.fill()
    directory.lose_engine()
    directory.prepare(sources=(sources,))
    assert bool(list(directory.path.glob("*/damaged"))) == are_kept
    assert directory.contents() == ("lmdb", None)


@pytest.mark.parametrize("moves", range(5))
def test_interrupted_move_is_finished_without_asking_again(directory, monkeypatch, moves):
    move, allowed = damaged_files.DamagedFiles.move, iter(range(moves))

    def move_some(*arguments):
        if next(allowed, None) is None:
            raise OSError("interrupted")
        move(*arguments)

    directory.fill()
    directory.lose_engine()
    with monkeypatch.context() as patch:
        patch.setattr(damaged_files.DamagedFiles, "move", move_some)
        with pytest.raises(KvorumError):
            directory.prepare()
    directory.prepare(Verdict.REPLACE)
    assert directory.contents() == ("lmdb", None)
    assert not list(directory.path.glob("*/unreadable"))
