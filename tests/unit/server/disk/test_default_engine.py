"""New data directories use RocksDB, and no node silently gets another engine instead."""

import sys

import pytest

from kvorum.base.config import NodeConfig
from kvorum.cli.framework.common_options import note_substitute_engine
from kvorum.errors import SettingsInvalid
from kvorum.local.child_processes import LocalCluster
from kvorum.model.cluster.topology import ENTROPY_BYTES, Member, make_topology
from kvorum.server.disk.datadir import check_data_options, open_data
from kvorum.server.disk.engine_registry import development_engine
from tests.support.mentions import assert_mentions

MEMBERS = (Member(1, "a", "127.0.0.1", 7400), Member(2, "b", "127.0.0.1", 7401))
TOPOLOGY = make_topology(MEMBERS, 1, 4, bytes(range(ENTROPY_BYTES)))


@pytest.fixture
def without_rocksdict(monkeypatch):
    monkeypatch.setitem(sys.modules, "rocksdict", None)


def opened_engine(data, engine=""):
    check_data_options(data, engine)
    opened = open_data(TOPOLOGY, MEMBERS[0], data, engine, NodeConfig())
    assert opened.close(0)
    return opened.engine.capabilities.name


def test_new_directory_uses_rocksdb(tmp_path, capsys):
    assert opened_engine(tmp_path) == development_engine() == "rocksdb"
    note_substitute_engine()
    assert capsys.readouterr().err == ""


@pytest.mark.usefixtures("without_rocksdict")
def test_without_rocksdict_a_new_directory_needs_an_explicit_engine(tmp_path):
    with pytest.raises(SettingsInvalid) as refused:
        opened_engine(tmp_path)
    assert_mentions(str(refused.value), "rocksdict", "3.14", "--engine lmdb")
    assert list(tmp_path.iterdir()) == []
    assert opened_engine(tmp_path, "lmdb") == "lmdb"
    assert opened_engine(tmp_path) == "lmdb"


@pytest.mark.usefixtures("without_rocksdict")
def test_without_rocksdict_only_the_new_nodes_of_a_local_cluster_get_lmdb(tmp_path, capsys):
    opened_engine(tmp_path / "a", "sqlite")
    with LocalCluster(TOPOLOGY, tmp_path, "") as cluster:
        assert "--engine" not in cluster.processes["a"].command_line
        assert "--engine lmdb" in cluster.processes["b"].command_line
    assert development_engine() == "lmdb"
    note_substitute_engine()
    assert_mentions(capsys.readouterr().err, "LMDB", "rocksdict")
