"""The output of commands after a power loss from which one machine does not return."""

import json

import pytest

from kvorum.testing import Cluster
from tests.outages.cluster import OutageCluster
from tests.outages.situations import THREE_MACHINES
from tests.support.command_line import Terminal, connect_commands_to
from tests.support.mentions import assert_mentions

pytestmark = pytest.mark.long


@pytest.fixture
def terminal(capfdbinary, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    return Terminal(capfdbinary)


def fill_and_crash(cluster, monkeypatch, survivors, missing):
    connect_commands_to(cluster, monkeypatch)
    client = cluster.client()
    client.create_table("stock", resolution="atomic")
    client.table("stock").put("lamp", b"1")
    cluster.kill(survivors + missing, at_once=True)
    cluster.start(survivors, at_once=True)
    cluster.sleep(30)
    return client


def test_backup_names_what_it_may_lack_and_restores_atomic_tables_whole(terminal, monkeypatch):
    with Cluster() as cluster:
        client = fill_and_crash(cluster, monkeypatch, "ab", "c")
        assert terminal.run("export", "stock.jsonl", "--table", "stock") == 0
        assert terminal.run("backup", "backups") == 1
        assert_mentions(terminal.stderr, "without c ", "tables: default.", "--incomplete")
        assert terminal.run("backup", "backups", "--incomplete", "--json") == 0
        document = terminal.document()
        assert (document["complete"], document["incomplete_tables"]) == (False, ["default"])
        restore = "restore", "backups", "--table", "default", "--as", "carts"
        assert terminal.run(*restore) == 2
        assert terminal.run(*restore, "--incomplete") == 0
        assert_mentions(terminal.stderr, "incomplete", "affected: default")
        assert terminal.run("restore", "backups", "--table", "stock", "--as", "copy") == 0
        assert "incomplete" not in terminal.stderr
        assert terminal.stdout.startswith(b"ok: 1 record")
        assert client.table("copy").get("lamp").value == b"1"


def test_status_says_what_waits_for_whom_until_the_node_returns(terminal, monkeypatch):
    with Cluster() as cluster:
        fill_and_crash(cluster, monkeypatch, "ab", "c")
        assert terminal.run("status") == 0
        assert_mentions(terminal.stderr, "a, b waits for c", "table default", "--incomplete")
        assert_mentions(terminal.stderr, "DynamoDB tables are not affected", "--lost")
        assert "remain available" not in terminal.stderr
        assert "can miss" not in terminal.stderr
        cluster.client().create_table("clicks", durability="one")
        terminal.run("status")
        assert_mentions(terminal.stderr, "Reads of table clicks", "only c")
        assert b"(waiting for unreachable owners: c)" in terminal.stdout
        assert b" left" not in terminal.stdout
        terminal.run("status", "--json")
        assert json.loads(terminal.stdout)["moves"]["catch_up_awaits"] == ["c"]
        cluster.start("c")
        cluster.kill("c")
        terminal.run("status")
        assert terminal.stderr.startswith("All tables remain available.")


def test_status_does_not_vouch_for_atomic_tables_beside_a_new_disk(terminal, monkeypatch):
    with Cluster() as cluster:
        fill_and_crash(cluster, monkeypatch, "ab", "c")
        cluster.kill("a", at_once=True)
        cluster._machine("a").wipe()
        cluster.start("a", at_once=True)
        cluster.sleep(30)
        terminal.run("status")
        assert_mentions(terminal.stderr, "waits for c", "any table", "Reads of table default")
        assert "not affected" not in terminal.stderr


def test_commands_name_a_missing_machine_once(terminal, monkeypatch):
    with OutageCluster(THREE_MACHINES) as cluster:
        fill_and_crash(cluster, monkeypatch, "abcd", "ef")
        machine = cluster.address("e").partition(":")[0]
        for command in (["status"], ["backup", "backups"]):
            terminal.run(*command)
            assert_mentions(terminal.stderr, f"Start {machine}")
