"""A restore brings back the names of consumers, but not what they had received."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from kvorum import TEXT, BadRequest
from kvorum.backup.creation import leaf_aliases, leaf_reader, partition_copier
from kvorum.backup.creation.create import make_backup
from kvorum.backup.formats.index_file import read_checked
from kvorum.backup.repository import Backup, check_backup, find_backup
from kvorum.backup.restoring.restore import Restore
from kvorum.backup.stores.files import ALIASES
from kvorum.base.thresholds import BACKUP_PAGE_ROWS
from kvorum.protocol.replicas import scanner
from kvorum.testing import Cluster
from kvorum.triggers import DeadLetters, run_trigger


@pytest.mark.long
@pytest.mark.parametrize("only_one_table", [False, True])
def test_consumer_must_start_from_the_beginning_after_a_restore(
    tmp_path: Path, only_one_table: bool
) -> None:
    with Cluster() as cluster:
        client = cluster.client()
        client.create_table("items")
        client.table("items", values=TEXT).set("a", "1")
        assert len(list(client.table("items").follow("copy", timeout_seconds=0))) == 1
        _, manifest = make_backup(client, tmp_path, "a test")
    assert [table["name"] for table in manifest.tables] == ["default", "items"]
    assert list(manifest.consumers.values()) == [["copy"]]

    with Cluster() as cluster, closing(Backup(find_backup(tmp_path))) as backup:
        client = cluster.client()
        restore = Restore(client, backup, lambda written: None)
        restored = restore.run_table("items") if only_one_table else restore.run()
        assert restored.records == 1
        table = client.table("items", values=TEXT)
        with pytest.raises(BadRequest, match=r"restored from a backup.*anew=True"):
            next(table.follow("copy", timeout_seconds=0))
        changes = table.follow("copy", anew=True, timeout_seconds=0)
        assert [(change.key, change.value) for change in changes] == [("a", "1")]


@pytest.mark.long
def test_trigger_keeps_its_dead_letters_and_notices_a_restore(tmp_path: Path) -> None:
    with Cluster() as cluster:
        client = cluster.client()
        client.create_table("jobs", resolution="atomic")
        client.table("jobs")["a"] = b"1"
        run_trigger(client.table("jobs"), "mail", lambda change: 1 / 0, until_idle=True)
        make_backup(client, tmp_path, "a test")
    with Cluster() as cluster, closing(Backup(find_backup(tmp_path))) as backup:
        client = cluster.client()
        cluster.sleep(30)
        Restore(client, backup).run()
        assert [letter.event.key for letter in DeadLetters(client, "jobs", "mail").all()] == [b"a"]
        with pytest.raises(BadRequest, match="--anew"):
            run_trigger(client.table("jobs"), "mail", print, until_idle=True)


KEYS = [b"%d" % number for number in range(20)]


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    """Return a cluster in which a consumer has received all keys."""
    with Cluster() as cluster:
        cluster.client().table("default").put_many(dict.fromkeys(KEYS, b"old"), w=3)
        consume(cluster)
        yield cluster


def consume(cluster: Cluster) -> None:
    assert list(cluster.client().table("default").follow("copy", timeout_seconds=0))
    cluster.sleep(1)  # Let all owners store the receipts and the lease.


def back_up(cluster: Cluster, folder: Path) -> tuple[int, int]:
    """Check that a new backup has only ``KEYS``. Return the records read, and the bytes added."""
    read = [0]
    path, manifest = make_backup(
        cluster.client(), folder, "a test", progress=lambda _, records: read.append(records)
    )
    assert (manifest.is_complete, manifest.partitions_moving) == (True, 0)
    with closing(Backup(path)) as backup:
        assert check_backup(backup) == (manifest.records, 0, [])
        rows = [row for snapshot in backup.contents for row in backup.rows(snapshot)]
    assert sorted(row.partition_key for row in rows) == sorted(KEYS)
    return read[-1], manifest.copied_bytes


def test_backups_omit_receipts_and_remain_incremental(cluster: Cluster, tmp_path: Path) -> None:
    assert back_up(cluster, tmp_path)[0] == len(KEYS)
    aliases = read_checked(tmp_path / ALIASES)
    assert back_up(cluster, tmp_path) == (0, 0)

    cluster.client().table("default").set(KEYS[0], b"new", w=3)
    read, added = back_up(cluster, tmp_path)
    assert (read, added > 0) == (1, True)

    consume(cluster)
    assert back_up(cluster, tmp_path) == (1, 0), "only a receipt and the lease have changed"
    assert back_up(cluster, tmp_path) == (0, 0)
    assert len(read_checked(tmp_path / ALIASES)) == len(aliases), "outdated aliases are removed"


@pytest.mark.parametrize("buffer_bytes", [0, leaf_reader.BUFFER_BYTES_MAX])
def test_receipt_and_its_record_can_be_on_different_pages(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, buffer_bytes: int
) -> None:
    monkeypatch.setattr(scanner, "READ_BYTES", 1)
    monkeypatch.setattr(BACKUP_PAGE_ROWS, "value", 1)
    monkeypatch.setattr(leaf_reader, "BUFFER_BYTES_MAX", buffer_bytes)
    assert back_up(cluster, tmp_path)[0] == len(KEYS)


def test_leaves_are_read_again_if_their_aliases_or_their_data_are_lost(
    cluster: Cluster, tmp_path: Path
) -> None:
    _, size = back_up(cluster, tmp_path)
    (tmp_path / ALIASES).write_bytes((tmp_path / ALIASES).read_bytes()[:-1])
    assert back_up(cluster, tmp_path) == (len(KEYS), 0)
    [data] = tmp_path.glob("*.data")
    data.unlink()
    assert back_up(cluster, tmp_path) == (len(KEYS), size)


@pytest.mark.parametrize("is_killed", [False, True])
def test_interrupted_backup_of_a_followed_table_is_resumed(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_killed: bool
) -> None:
    monkeypatch.setattr(partition_copier, "PARTITIONS_PER_GROUP", 4)
    monkeypatch.setattr(leaf_aliases, "SAVE_INTERVAL_SECONDS", 0 if is_killed else 1e9)
    copied = 0

    def interrupt(percent: int, records: int) -> None:
        nonlocal copied
        copied = records
        if percent == 75:
            if is_killed:
                monkeypatch.setattr(leaf_aliases.LeafAliases, "save", lambda self: None)
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        make_backup(cluster.client(), tmp_path, "a test", progress=interrupt)
    assert copied > 0
    assert back_up(cluster, tmp_path)[0] == len(KEYS) - copied
