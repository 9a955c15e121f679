"""New data directories use RocksDB, and no node silently gets another engine instead."""

import shutil
from contextlib import closing
from functools import partial

import pytest

from kvorum.base.config import NodeConfig
from kvorum.cli.framework.common_options import note_substitute_engine
from kvorum.errors import SettingsInvalid
from kvorum.local.child_processes import LocalCluster
from kvorum.model.cluster.topology import ENTROPY_BYTES, Member, make_topology
from kvorum.server.disk.datadir import check_data_options, open_data
from kvorum.server.disk.engine_registry import development_engine
from kvorum.server.disk.filesystem import DiskFolder
from kvorum.storage.damage_report import DamageReport, RepairStage, write_damage_report
from tests.support.command_line import kvorum
from tests.support.mentions import assert_mentions
from tests.support.old_stores import engine_folders
from tests.support.unusable_packages import each_fault_of_rocksdict, remove_rocksdict

MEMBERS = (Member(1, "a", "127.0.0.1", 7400), Member(2, "b", "127.0.0.1", 7401))
TOPOLOGY = make_topology(MEMBERS, 1, 4, bytes(range(ENTROPY_BYTES)))


def begin_refill(data, engine):
    """Leave the directory as it is when a node has just set its damaged files aside."""
    shutil.rmtree(data)
    with closing(DiskFolder(str(data / "store"))) as files:
        write_damage_report(files, DamageReport(stage=RepairStage.REFILLING, engine=engine))


def opened_engine(data, engine=""):
    check_data_options(data, engine)
    opened = open_data(TOPOLOGY, MEMBERS[0], data, engine, NodeConfig())
    assert opened.close(0)
    return opened.engine.capabilities.name


def test_new_directory_uses_rocksdb(tmp_path, capsys):
    assert opened_engine(tmp_path) == development_engine() == "rocksdb"
    note_substitute_engine()
    assert capsys.readouterr().err == ""


@pytest.fixture
def data(tmp_path):
    return tmp_path / "data"


@each_fault_of_rocksdict
def test_without_rocksdict_a_new_directory_needs_an_explicit_engine(
    fault, monkeypatch, tmp_path, data
):
    terms = fault(monkeypatch, tmp_path)
    with pytest.raises(SettingsInvalid) as refused:
        opened_engine(data)
    assert_mentions(str(refused.value), *terms, "--engine lmdb")
    assert ("3.14" in str(refused.value)) == (fault is remove_rocksdict)
    assert not data.exists()
    assert opened_engine(data, "lmdb") == "lmdb"
    assert opened_engine(data) == "lmdb"


@each_fault_of_rocksdict
@pytest.mark.parametrize("state", ["intact", "store is not mounted", "refill has begun"])
def test_without_rocksdict_lmdb_is_not_advised_for_a_directory_that_has_rocksdb(
    fault, state, monkeypatch, tmp_path, data
):
    """With that option, a node would refuse to start, or start empty beside its data."""
    opened_engine(data)
    if state == "store is not mounted":
        shutil.rmtree(data / "store")
    elif state == "refill has begun":
        begin_refill(data, "rocksdb")
    terms = fault(monkeypatch, tmp_path)
    for start in (
        check_data_options,
        partial(open_data, TOPOLOGY, MEMBERS[0], config=NodeConfig()),
    ):
        with pytest.raises(SettingsInvalid) as refused:
            start(data, "")
        assert_mentions(str(refused.value), *terms)
        assert "lmdb" not in str(refused.value).replace(str(tmp_path), "").lower()


@each_fault_of_rocksdict
def test_refill_of_another_engine_does_not_need_rocksdict(fault, monkeypatch, tmp_path, data):
    opened_engine(data, "sqlite")
    begin_refill(data, "sqlite")
    fault(monkeypatch, tmp_path)
    assert opened_engine(data) == "sqlite"


@each_fault_of_rocksdict
@pytest.mark.parametrize(
    ("engine", "command"),
    [
        ("rocksdb", ["inspect"]),
        ("rocksdb", ["migrate-engine", "--to", "sqlite"]),
        ("sqlite", ["migrate-engine", "--to", "rocksdb"]),
    ],
)
def test_command_that_needs_rocksdict_names_its_fault_and_changes_nothing(
    fault, engine, command, tmp_path, data
):
    opened_engine(data, engine)
    with pytest.MonkeyPatch.context() as patch:
        terms = fault(patch, tmp_path)
        result = kvorum(*command, str(data))
    assert result.code == SettingsInvalid.exit_code
    assert_mentions(result.err, *terms)
    assert "--engine" not in result.err
    assert len(engine_folders(data)) == 1
    assert opened_engine(data) == engine


@each_fault_of_rocksdict
def test_without_rocksdict_only_the_new_nodes_of_a_local_cluster_get_lmdb(
    fault, monkeypatch, tmp_path, capsys
):
    opened_engine(tmp_path / "a", "sqlite")
    terms = fault(monkeypatch, tmp_path)
    with LocalCluster(TOPOLOGY, tmp_path, "") as cluster:
        assert "--engine" not in cluster.processes["a"].command_line
        assert "--engine lmdb" in cluster.processes["b"].command_line
    assert development_engine() == "lmdb"
    note_substitute_engine()
    assert_mentions(capsys.readouterr().err, "LMDB", *terms)
