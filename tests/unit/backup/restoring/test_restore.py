"""A restore into a cluster that applications or an earlier attempt have already touched."""

from contextlib import closing

import pytest

from kvorum.backup.creation.create import make_backup
from kvorum.backup.repository import Backup
from kvorum.backup.restoring.restore import Restore
from kvorum.errors import BadRequest, CommandFailed, QuorumNotMet, SettingsInvalid
from kvorum.testing import Cluster
from kvorum.triggers import DeadLetters, run_trigger
from kvorum.wire.messages.dynamodb import DynamoQuery
from tests.support.announcements import record_announcements
from tests.support.older_nodes import withdraw_support


@pytest.fixture
def backup(tmp_path):
    with Cluster() as cluster:
        cluster.client().table("default").set("alice", b"book")
        path, _ = make_backup(cluster.client(), tmp_path, "test")
    with closing(Backup(path)) as opened:
        yield opened


def test_refused_restore_names_the_table_that_is_in_the_way(backup):
    with Cluster() as cluster:
        client = cluster.client()
        client.create_table("django_cache")
        with pytest.raises(SettingsInvalid, match="django_cache"):
            Restore(client, backup).run()
        client.drop_table("django_cache")
        assert Restore(client, backup).run().records == 1


def test_restore_tells_the_audit_log_its_tables_and_never_looks_like_a_backup(backup, monkeypatch):
    announced = record_announcements(monkeypatch)
    with Cluster() as cluster:
        Restore(cluster.client(), backup).run()
        Restore(cluster.client(), backup).run_table("default", "old")
    assert announced == [("restore", {"default": "default"}), ("restore", {"old": "default"})]


def test_late_request_does_not_create_the_temporary_table_again(backup):
    with Cluster() as cluster:
        client = cluster.client()
        restore = Restore(client, backup)
        restore.run_table("default", "copy")
        with pytest.raises(BadRequest, match="'copy'"):
            restore._create(backup.manifest.tables[0], "copy")
        client.drop_table("copy")
        assert Restore(client, backup).run_table("default", "copy").records == 1


def test_late_request_does_not_mark_a_finished_restore_as_unfinished(backup):
    with Cluster() as cluster:
        client = cluster.client()
        first_attempt = Restore(client, backup)
        Restore(client, backup).run()
        with pytest.raises(BadRequest, match="dropped"):
            first_attempt._create_table(first_attempt._temporary_name(""), {})
        assert [table.name for table in client.tables()] == ["default"]


def test_attempts_on_both_sides_of_a_network_partition_leave_one_table(backup):
    with Cluster() as cluster:
        cluster.partition("a")
        with pytest.raises(QuorumNotMet):
            Restore(cluster.client("a"), backup)._create(backup.manifest.tables[0], "copy")
        Restore(cluster.client("b"), backup)._create(backup.manifest.tables[0], "copy")
        cluster.heal()
        client = cluster.client()
        assert Restore(client, backup).run_table("default", "copy").records == 1
        assert [table.name for table in client.tables()] == ["copy", "default"]


def test_restore_waits_until_the_list_of_tables_has_the_new_table(backup, monkeypatch):
    with Cluster() as cluster:
        client = cluster.client()
        outdated, current = [client.tables()] * 4, client.tables
        monkeypatch.setattr(
            "kvorum.backup.restoring.restore._tables",
            lambda _: outdated.pop() if outdated else current(),
        )
        Restore(client, backup).run_table("default", "copy")
        assert client.table("copy").get("alice").value == b"book"


def test_restore_names_a_new_table_that_is_never_listed(backup, monkeypatch):
    with Cluster() as cluster:
        client = cluster.client()
        outdated = client.tables()
        monkeypatch.setattr("kvorum.backup.restoring.restore._tables", lambda _: outdated)
        with pytest.raises(CommandFailed, match=r"copy\.restoring"):
            Restore(client, backup).run_table("default", "copy")


def test_resumed_restore_keeps_dead_letters_if_a_finished_table_is_listed_late(
    tmp_path, monkeypatch
):
    with Cluster() as cluster:
        client = cluster.client()
        client.create_table("jobs", resolution="atomic")
        client.table("jobs")["a"] = b"1"
        run_trigger(client.table("jobs"), "mail", lambda change: 1 / 0, until_idle=True)
        path, _ = make_backup(client, tmp_path, "a test")
    with Cluster() as cluster, closing(Backup(path)) as backup:
        client = cluster.client()
        interrupted = Restore(client, backup)
        interrupted._create_table(interrupted._temporary_name(""), {})
        interrupted.run_table("jobs")
        current, hidden = client.tables, iter(["", "jobs", "jobs"])

        def tables(_):
            name = next(hidden, "")
            return [table for table in current() if table.name != name]

        monkeypatch.setattr("kvorum.backup.restoring.restore._tables", tables)
        Restore(client, backup).run()
        assert [letter.event.key for letter in DeadLetters(client, "jobs", "mail").all()] == [b"a"]


def test_restore_waits_for_the_storage_of_a_dynamodb_table(backup, monkeypatch):
    items = {"dynamodb.jobs.0123456789ab": 2}
    with Cluster() as cluster:
        client = cluster.client()
        monkeypatch.setattr(type(client.runtime), "all_nodes_handle", lambda *_: True)
        with pytest.raises(CommandFailed, match=r"dynamodb\.jobs"):
            Restore(client, backup).run(lambda: items)
        client.create_table("dynamodb.jobs.ba9876543210", resolution="atomic")
        assert Restore(client, backup).run(lambda: items).records == 3


def test_dynamodb_storage_is_copied_if_the_nodes_cannot_load_items(tmp_path):
    with Cluster() as cluster:
        cluster.client().create_table("dynamodb", resolution="atomic")
        path, _ = make_backup(cluster.client(), tmp_path, "a test")
    with Cluster() as cluster, closing(Backup(path)) as backup:
        client = cluster.client()
        restore = Restore(client, backup)
        withdraw_support(client, DynamoQuery)
        assert restore.run(lambda: pytest.fail("the API was used")).tables == [
            "default",
            "dynamodb",
        ]


def test_set_that_concurrent_removals_have_emptied_converges_and_can_be_restored(tmp_path):
    """The merge of the two removals has no value at all, not even a tombstone."""
    with Cluster() as cluster:
        client = cluster.client()
        client.create_table("tags", resolution="set", r=1, w=1)
        client.sets("tags")["empty"].add(1, 2)
        client.sets("tags")["full"].add(1)
        cluster.sleep(1)
        cluster.partition("a", "bc")
        client.sets("tags")["empty"].discard(1)
        cluster.client("b").sets("tags")["empty"].discard(2)
        cluster.heal()
        cluster.sleep(30)
        for node in "abc":
            assert client.local_get_many("tags", ["empty"], node=node)[0].values == ()
        assert client.table("tags").get("empty", r=3).values == ()
        path, _ = make_backup(client, tmp_path, "test")
        with closing(Backup(path)) as backup:
            Restore(client, backup).run_table("tags", "copy")
        assert len(list(client.table("copy").keys())) == 1
        client.sets("tags")["empty"].add(3)
        assert client.table("tags").get("empty", r=3).values == (b"3",)
