"""Backups, restores and pruning in locations that can neither append to files nor rename them."""

from contextlib import closing, suppress
from datetime import UTC, datetime, timedelta
from itertools import count
from random import Random
from shutil import copytree

import pytest

from kvorum.backup.creation.create import make_backup
from kvorum.backup.formats import data_file
from kvorum.backup.formats.data_file import DataFile
from kvorum.backup.formats.manifest import read_manifest
from kvorum.backup.pruning import retention
from kvorum.backup.repository import Backup, BackupRepository, backups_in, check_backup
from kvorum.backup.stores import pieces
from kvorum.backup.stores.files import LEASES
from kvorum.backup.stores.folder import FolderStore
from kvorum.backup.stores.location import own_files, store_of
from kvorum.cli.backup.location import open_location
from tests.support.cluster_time import allow_backdating

DAY = timedelta(days=1)
KEYS = 20
BOTH = pytest.mark.parametrize(
    "kind", [pytest.param("bucket", marks=pytest.mark.long), "encrypted folder"]
)


@pytest.fixture(autouse=True)
def _small_pieces(monkeypatch):
    monkeypatch.setattr(pieces, "PIECE_BYTES", 5_000)


@pytest.fixture
def back_up(cluster, reopen, monkeypatch):
    """A function that changes some keys, and makes a backup that is dated some days ago."""
    allow_backdating(monkeypatch)
    client = cluster.client()

    def make(days_ago, keys=KEYS):
        pairs = [(f"key-{number}", value_of(days_ago)) for number in range(keys)]
        client.table("default").set_many(pairs, w=3)
        return make_backup(client, reopen(), "", now=lambda: datetime.now(UTC) - days_ago * DAY)[0]

    return make


def value_of(day):
    """Return a value that compression does not shrink."""
    return Random(day).randbytes(1_000)


def prune(location):
    cluster = read_manifest(backups_in(location)[-1]).cluster
    with closing(BackupRepository(location, cluster)) as repository:
        return retention.remove_older(repository, 5 * DAY)


def verify_all(location):
    assert backups_in(location)
    for path in backups_in(location):
        with closing(Backup(path)) as backup:
            assert check_backup(backup) == (KEYS, 0, [])


def stored_bytes(location):
    store = store_of(location)
    return sum(file.size for file in store.list() + store.list(pieces.PIECES))


@pytest.mark.parametrize("kind", ["bucket", "encrypted folder", "encrypted bucket"])
def test_backups_are_incremental_pruned_listed_verified_and_restored(
    terminal, cluster, arguments, back_up, reopen
):
    _, _, kept = back_up(9), back_up(8, 12), back_up(2, 10)
    before = stored_bytes(reopen())
    assert terminal.run("backup", *arguments, "--keep", "5d", "--json") == 0
    assert terminal.document()["copied_bytes"] == 0
    assert stored_bytes(reopen()) < 0.6 * before
    assert terminal.run("backup", "list", *arguments, "--json") == 0
    [listed, _] = [entry["backup"] for entry in terminal.document()]
    assert listed == f"{arguments[0]}/{kept.name}"
    assert terminal.run("backup", "verify", listed, *arguments[1:]) == 0
    assert (
        terminal.run("restore", *arguments, "-t", "default", "--as", "old", "--at", kept.stem) == 0
    )
    table = cluster.client().table("old")
    values = [table.get(f"key-{number}").value for number in range(KEYS)]
    assert values == [value_of(2)] * 10 + [value_of(8)] * 2 + [value_of(9)] * 8
    assert not store_of(reopen()).list(LEASES)


@BOTH
def test_schedule_makes_a_backup_and_excludes_a_second_one(
    terminal, arguments, reopen, monkeypatch
):
    codes = []

    def start_another(seconds):
        codes.append(terminal.run("backup", *arguments, "--every", "1h"))
        raise KeyboardInterrupt

    monkeypatch.setattr("kvorum.cli.backup.create.sleep", start_another)
    monkeypatch.setattr("signal.signal", lambda number, handler: None)
    assert terminal.run("backup", *arguments, "--every", "1h", "--keep", "1d") == 0
    assert (codes, len(backups_in(reopen()))) == ([6], 1)


@BOTH
def test_location_of_another_cluster_is_refused(terminal, arguments, reopen):
    BackupRepository(reopen(), "0123abcd").close()
    assert terminal.run("backup", *arguments) == 2
    assert "0123abcd" in terminal.stderr


@BOTH
def test_interrupted_backup_is_resumed_from_its_stored_pieces(back_up, reopen, monkeypatch):
    def interrupt(file):
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr(DataFile, "sync", interrupt)
        with pytest.raises(KeyboardInterrupt):
            back_up(9)
    finished = back_up(8, 0)
    assert pieces.data_size(finished.with_suffix(".data")) < 1.5 * pieces.PIECE_BYTES
    prune(reopen())
    verify_all(reopen())
    back_up(1)
    prune(reopen())
    assert len(own_files(reopen(), ".data")) == 1


@BOTH
def test_pruning_keeps_a_backup_that_is_being_read(back_up, reopen):
    _, read, _ = back_up(9), back_up(8, 10), back_up(1)
    with closing(Backup(read)) as reader:
        assert prune(reopen()) == 1
        assert check_backup(reader) == (KEYS, 0, [])
    assert prune(reopen()) == 1


@BOTH
def test_reader_continues_when_pruning_moves_the_leaf_that_it_is_reading(
    cluster, back_up, reopen, monkeypatch
):
    monkeypatch.setattr(data_file, "FRAME_BYTES", 1)
    monkeypatch.setattr(retention, "MIN_LIVE_FRACTION", 2.0)
    for sort_key in "abc":
        cluster.client().table("default").set("wide", bytes(6_000), sort_key=sort_key, w=3)
    back_up(9, 0)
    with closing(Backup(back_up(1, 0))) as reader:
        [leaf] = reader.contents
        expected, found = [*reader.rows(leaf)], []
        for row in reader.rows(leaf):
            found.append(row)
            prune(reopen())
    assert (len(found), found) == (3, expected)


@BOTH
def test_missing_piece_is_reported_and_the_next_backup_copies_its_records(back_up, reopen):
    damaged = back_up(2)
    store_of(reopen()).delete(f"{pieces.PIECES}/{damaged.stem}-000002")
    with closing(Backup(damaged)) as backup:
        result = check_backup(backup)
    assert 0 < result.damaged == KEYS - result.records <= 6
    with closing(Backup(back_up(1, 0))) as backup:
        assert check_backup(backup) == (KEYS, 0, [])


@pytest.mark.parametrize("kind", ["encrypted folder"])
def test_pruning_that_stops_at_any_step_damages_no_backup(
    back_up, arguments, key_file, tmp_path, monkeypatch
):
    back_up(9), back_up(8, 12), back_up(2, 10), back_up(1, 1)

    def limited(method, budget):
        def call(*arguments):
            if next(budget, None) is None:
                raise KeyboardInterrupt
            method(*arguments)

        return call

    sizes = []
    for steps in count():
        copy = open_location(str(copytree(arguments[0], tmp_path / str(steps))), key_file)
        budget = iter(range(steps))
        with monkeypatch.context() as patch, suppress(KeyboardInterrupt):
            for name in ("create", "replace", "delete"):
                patch.setattr(FolderStore, name, limited(getattr(FolderStore, name), budget))
            prune(copy)
            break
        verify_all(copy)
        prune(copy)
        verify_all(copy)
        sizes.append(stored_bytes(copy))
    assert steps > 15
    assert max(sizes) < 1.1 * stored_bytes(copy)


@pytest.mark.parametrize("kind", ["folder", "bucket"])
def test_backups_can_be_copied_between_a_folder_and_a_bucket_and_continued(
    terminal, kind, back_up, reopen, bucket, tmp_path
):
    back_up(9), back_up(2, 2)
    copy = bucket if kind == "folder" else str(tmp_path / "copy")
    source, target = store_of(reopen()), store_of(open_location(copy))
    target.prepare()
    for folder in ("", f"{pieces.PIECES}/"):
        for file in source.list(folder.rstrip("/")):
            target.create(folder + file.name, source.read(folder + file.name))
    assert terminal.run("backup", copy, "--keep", "5d", "--json") == 0
    assert terminal.document()["copied_bytes"] == 0
    verify_all(open_location(copy))
