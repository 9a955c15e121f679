"""Backups of a cluster with two regions, and what the nodes report about the last backup."""

from contextlib import closing
from datetime import UTC, datetime, timedelta

import pytest

from kvorum.backup.creation.create import make_backup, notify_nodes
from kvorum.backup.pruning.retention import remove_older
from kvorum.backup.repository import Backup, BackupRepository, backups_in, find_backup
from kvorum.errors import Overloaded
from kvorum.features.backup.reader import BackupReader
from kvorum.model.records.record import first_record
from kvorum.testing import Cluster
from tests.support.cluster_time import set_cluster_time
from tests.support.command_line import connect_commands_to
from tests.support.mentions import assert_mentions
from tests.support.records import dot, value
from tests.unit.backup.test_backups import receive, records_in


@pytest.fixture
def cluster(monkeypatch):
    with Cluster(regions=("eu", "us")) as cluster:
        connect_commands_to(cluster, monkeypatch)
        monkeypatch.setenv("KVORUM_NODES", cluster.address("a"))
        set_cluster_time(cluster, datetime.now(UTC))
        yield cluster


def write_only_in_us(cluster):
    for node in "de":
        receive(cluster, node, b"order", first_record(value(dot(1, 1), b"paid")))


def test_backup_reads_an_unreplicated_write_from_the_region_that_accepted_it(cluster, tmp_path):
    client = cluster.client("a")
    write_only_in_us(cluster)
    _, manifest = make_backup(client, tmp_path, "test")
    assert not client.table("default").get("order"), "the write must still be only in us"
    assert manifest.is_complete
    assert b"order" in records_in(tmp_path)


def test_backup_reports_a_region_as_missing_if_it_fails_to_send_records(
    cluster, tmp_path, monkeypatch
):
    client = cluster.client("a")
    client.table("default").set("order", b"placed", w=3)
    write_only_in_us(cluster)
    send_page = BackupReader._send_page

    def refuse_in_us(reader, channel, query, *page):
        if reader._core.me > 3:
            channel.refuse(Overloaded("busy"))
        else:
            send_page(reader, channel, query, *page)

    monkeypatch.setattr(BackupReader, "_send_page", refuse_in_us)
    assert make_backup(client, tmp_path, "test")[1].missing_regions == ["us"]


@pytest.mark.parametrize(("dead", "missing"), [("d", []), ("de", ["us"])])
def test_backup_reports_a_missing_region_only_when_writes_might_be_missing(
    cluster, tmp_path, dead, missing
):
    cluster.kill(dead)
    assert make_backup(cluster.client("a"), tmp_path, "test")[1].missing_regions == missing


def test_backup_during_a_network_partition_is_shown_as_incomplete_everywhere(
    terminal, cluster, tmp_path
):
    folder = str(tmp_path)
    assert terminal.run("backup", folder) == 0
    complete = find_backup(tmp_path)
    cluster.cut("us")
    for command in (
        ("backup", folder),
        ("backup", "verify", folder),
        ("restore", folder, "--table", "default", "--as", "old"),
    ):
        assert terminal.run(*command, "--incomplete") == 0
        assert terminal.stdout.startswith(b"incomplete: ")
        assert "region us" in terminal.stderr
        assert complete.name in terminal.stderr
    assert terminal.run("backup", "verify", folder, "--json") == 1
    assert terminal.document()["missing_regions"] == ["us"]
    assert terminal.run("backup", "list", folder) == 0
    assert terminal.stdout.count(b"(incomplete: region us)") == 1
    assert terminal.run("backup", "list", folder, "--json") == 0
    assert [entry["complete"] for entry in terminal.document()] == [True, False]
    terminal.run("status")
    assert_mentions(terminal.stdout, "incomplete", "from us", "last complete backup")

    with closing(Backup(complete)) as backup:
        cluster_id = backup.manifest.cluster
    next_year = datetime.now(UTC) + timedelta(days=365)
    with closing(BackupRepository(tmp_path, cluster_id, lambda: next_year)) as target:
        assert remove_older(target, timedelta(days=1)) == 0

    cluster.heal()
    assert cluster.client("d").status("d").backup_missing_regions == ["us"]
    assert terminal.run("backup", folder) == 0
    assert terminal.stdout.startswith(b"ok: ")
    assert len(backups_in(tmp_path)) == 3
    assert terminal.run("status") == 0
    assert b"incomplete" not in terminal.stdout


def test_leaving_region_is_reported_missing_until_it_hands_over_its_writes(cluster, tmp_path):
    client = cluster.client("a")
    cluster.cut("us")
    cluster.client("d").table("default").set("order", b"paid")
    client.change_member("us", "leave", of_region=True)
    assert client.learn_topology().regions == ("eu",)
    _, manifest = make_backup(client, tmp_path, "test", allow_incomplete=True)
    assert manifest.missing_regions[-1:] == ["us"]


def test_node_learns_of_the_last_backup_even_if_it_missed_the_report(cluster, tmp_path):
    cluster.kill("f")
    client = cluster.client("a")
    _, manifest = make_backup(client, tmp_path, "test")
    notify_nodes(client, manifest, timedelta(hours=1))
    cluster.start("f")
    status = cluster.client("f").status("f")
    ended = manifest.ended.timestamp()
    assert (status.backup_ended, status.backup_due) == (ended, ended + 7200)


def test_future_dated_backup_does_not_silence_the_overdue_backup_alert(cluster, tmp_path):
    client = cluster.client("a")
    now = datetime.now(UTC)
    _, manifest = make_backup(client, tmp_path, "test", now=lambda: now + timedelta(days=365))
    notify_nodes(client, manifest, timedelta(hours=1))
    assert 0 < client.status("a").backup_due < (now + timedelta(days=1)).timestamp()
