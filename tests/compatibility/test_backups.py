"""Restores backups of every format, from directories that earlier releases have written."""

from contextlib import closing
from datetime import timedelta
from pathlib import Path

import pytest

from kvorum import BadRequest
from kvorum.backup.continuous import log_merger
from kvorum.backup.continuous.timeline import Timeline
from kvorum.backup.continuous.verification import check_log
from kvorum.backup.creation.create import make_backup
from kvorum.backup.creation.leaf_aliases import LeafAliases
from kvorum.backup.formats.index_file import read_delta
from kvorum.backup.formats.manifest import read_manifest
from kvorum.backup.pruning.retention import remove_older
from kvorum.backup.repository import Backup, BackupRepository, backups_in, check_backup
from kvorum.backup.restoring.restore import Restore
from kvorum.backup.restoring.selection import select
from kvorum.backup.restoring.state import BackupState
from kvorum.backup.saved_users import Keys
from kvorum.backup.stores.files import MARKER
from kvorum.cli.backup.location import open_location
from kvorum.testing import Cluster
from tests.compatibility.make import extract
from tests.support.continuous_backup import START, SteppedService, values_in

FOLDER = Path(__file__).parent / "backups"


@pytest.mark.parametrize(("name", "first"), [("format-1", 0), ("format-2", 1)])
def test_backup_of_an_old_release_restores_all_records(
    name: str, first: int, tmp_path: Path
) -> None:
    """Before each of three backups, ``alice`` was changed and a key was added.

    In the ``format-2`` directory, pruning has removed the first backup and thinned the second.
    """
    extract(FOLDER / f"{name}.tar.xz", tmp_path)
    backups = backups_in(tmp_path / name)
    assert len(backups) == 3 - first
    with Cluster() as cluster:
        client = cluster.client()
        for number, path in enumerate(backups, first):
            with closing(Backup(path)) as backup:
                result = Restore(client, backup).run_table("default", f"then-{number}")
            assert (result.records, result.damaged) == (3 + number, [])
            table = client.table(f"then-{number}")
            assert table.get("alice").value == b"%d" % number
            assert sorted(table.get("siblings").values) == [b"one", b"two"]
            assert not table.get("gone")
            assert [bool(table.get(f"new-{added_in}")) for added_in in range(3)] == [
                added_in <= number for added_in in range(3)
            ]


@pytest.mark.parametrize(
    "name", ["format-1", "format-2", "with-users", "with-consumers", "continuous", "compressed"]
)
def test_backup_folder_of_an_old_release_accepts_new_backups_and_pruning(
    name: str, tmp_path: Path
) -> None:
    extract(FOLDER / f"{name}.tar.xz", tmp_path)
    folder = tmp_path / name
    stored = backups_in(folder)
    last = read_manifest(stored[-1])
    with Cluster() as cluster:
        client = cluster.client()
        client.table("default").set("new", b"value", w=3)
        cluster_id = client.topology.cluster_id.hex()
        marker = folder / MARKER
        marker.write_text(marker.read_text().replace(last.cluster, cluster_id))
        tomorrow = last.ended + timedelta(days=1)
        make_backup(client, folder, "a test", now=lambda: tomorrow)
    for keep, removed in ((timedelta(days=2), 0), (timedelta(hours=1), len(stored))):
        with closing(BackupRepository(folder, cluster_id, lambda: tomorrow)) as target:
            assert remove_older(target, keep) == removed
        for path in backups_in(folder):
            with closing(Backup(path)) as backup:
                assert check_backup(backup) == (backup.manifest.records, 0, [])


def test_backup_of_an_old_release_restores_users_with_their_limits_and_revoked_keys(
    tmp_path: Path,
) -> None:
    extract(FOLDER / "with-users.tar.xz", tmp_path)
    [path] = backups_in(tmp_path / "with-users")
    with Cluster() as cluster, closing(Backup(path)) as backup:
        client = cluster.client()
        Restore(client, backup).run(keys=Keys.SAVED)
        assert client.table("orders").get("alice").value == b"book"
        assert [table.limits for table in client.tables()] == [{}, {"requests": 700}]
        users = cluster._machine("a").process.node.tables.users
        assert (users.users(), users.level("shop", "orders").name) == (["shop"], "WRITE")
        assert (users.user("shop").first, users.known("leaked").first) == (2, 11)


@pytest.mark.parametrize(("number", "records"), [(0, 5), (1, 2)])
def test_stored_backup_restores_the_names_of_consumers(
    number: int, records: int, tmp_path: Path
) -> None:
    """The first backup also contains two receipts and a lease, and the second omits them."""
    extract(FOLDER / "with-consumers.tar.xz", tmp_path)
    path = backups_in(tmp_path / "with-consumers")[number]
    with Cluster() as cluster, closing(Backup(path)) as backup:
        manifest = backup.manifest
        assert manifest.consumers == {manifest.tables[1]["id"]: ["search"]}
        assert manifest.records == records
        client = cluster.client()
        assert Restore(client, backup).run().records == 2
        table = client.table("orders")
        with pytest.raises(BadRequest, match="restored from a backup"):
            next(table.follow("search", timeout_seconds=0))
        changes = table.follow("search", anew=True, timeout_seconds=0)
        assert sorted(change.key for change in changes) == [b"alice", b"bob"]


def test_stored_aliases_refer_to_the_leaves_of_the_newest_backup(tmp_path: Path) -> None:
    extract(FOLDER / "with-consumers.tar.xz", tmp_path)
    folder = tmp_path / "with-consumers"
    with closing(Backup(backups_in(folder)[-1])) as backup:
        known = {(snapshot.leaf, snapshot.hash): snapshot for snapshot in backup.contents}
    with closing(BackupRepository(folder, backup.manifest.cluster)) as repository:
        resolved = LeafAliases(repository).resolve(known)
    assert known.keys().isdisjoint(resolved)
    # The leaf of the lease has no other record.
    assert sorted(snapshot.rows for snapshot in resolved.values()) == [0, 1, 1]


@pytest.mark.parametrize(
    ("name", "key", "count", "size"),
    [("format-3", "backup.key", 1, 66_000), ("pieces", "", 17, 1_000_000)],
)
def test_encrypted_backup_and_backup_in_pieces_are_restored(
    name: str, key: str, count: int, size: int, tmp_path: Path
) -> None:
    """The data files have two chunks and two pieces. They belong to a backup that was pruned."""
    extract(FOLDER / f"{name}.tar.xz", tmp_path)
    [path] = backups_in(open_location(str(tmp_path / name), tmp_path / key if key else None))
    with Cluster() as cluster, closing(Backup(path)) as backup:
        client = cluster.client()
        result = Restore(client, backup).run()
        assert (result.records, result.damaged) == (count, [])
        for number in range(count):
            assert client.table("default").get(f"key-{number}").value == bytes([number]) * size


def test_stored_continuous_backup_restores_its_points_and_thinned_backups(tmp_path: Path) -> None:
    """A one-time backup, and a log with two bases and a gap. Their deltas share one full index."""
    extract(FOLDER / "continuous.tar.xz", tmp_path)
    folder = tmp_path / "continuous"
    first, second, newest = backups_in(folder)
    assert read_delta(folder / "older" / second.stem).next == "9" + first.stem[1:]
    unchanged = {f"key {number}": [b"same"] for number in range(20)}
    with closing(BackupState(Backup(first))) as state:
        assert values_in(state) == unchanged | {"alice": [b"0"], "gone": [b"soon"]}
    timeline = Timeline(folder)
    for seconds, values, seats in [
        (5, {"alice": [b"1"], "gone": [b"soon"]}, {}),
        (13, {"alice": [b"2"]}, {"12A": [b"ann"]}),
        (29, {"alice": [b"3"]}, {"12A": [b"ann"]}),
    ]:
        time = START + timedelta(seconds=seconds)
        with closing(BackupState.at_point(folder, timeline.point_at(time, time))) as state:
            assert (values_in(state), values_in(state, "seats")) == (unchanged | values, seats)
    assert [gap.cause for gap in timeline.gaps()] == ["nodes_unreachable", "log_broken"]
    with closing(Backup(newest)) as backup:
        verified = check_log(backup, lambda records: None)
    assert (verified.files, verified.problems) == (4, [])


@pytest.mark.parametrize("name", ["format-1", "format-2"])
def test_backup_folder_of_an_old_release_can_be_continued_with_a_log(
    name: str, tmp_path: Path
) -> None:
    extract(FOLDER / f"{name}.tar.xz", tmp_path)
    folder = tmp_path / name
    path = backups_in(folder)[-1]
    last = read_manifest(path)
    with Cluster() as cluster:
        cluster.client().table("default").set("new", b"value")
        cluster_id, marker = cluster.client().topology.cluster_id.hex(), folder / MARKER
        marker.write_text(marker.read_text().replace(last.cluster, cluster_id))
        with closing(SteppedService(cluster, folder)) as service:
            service.clock_offset = last.ended - START + timedelta(days=1)
            assert service.values_at(service.mark()) == {"new": [b"value"]}
        assert select(folder, last.ended + timedelta(hours=1), service.now(), [], False) == path


def test_stored_compressed_backup_restores_its_merged_log(tmp_path: Path) -> None:
    """Two bases, whose data has a dictionary. The log files 2 to 12 are merged."""
    extract(FOLDER / "compressed.tar.xz", tmp_path)
    folder = tmp_path / "compressed"
    assert [read_manifest(path).format for path in backups_in(folder)] == [5, 4]
    unchanged = {f"key {number}": [b"%d," % number * 2_000] for number in range(120)}
    for seconds, value in [(8, b"0"), (18, b"1"), (28, b"2")]:
        time = START + timedelta(seconds=seconds)
        with closing(BackupState.at_point(folder, Timeline(folder).point_at(time, time))) as state:
            assert values_in(state) == unchanged | {"alice": [value]}


def test_uncompressed_log_can_be_merged(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_merger, "MERGED_FILES_MIN", 2)
    extract(FOLDER / "continuous.tar.xz", tmp_path)
    folder = tmp_path / "continuous"
    log = Timeline(folder).files
    before = list(Timeline(folder).points()), list(log.batches(1, 4))
    log_merger.merge_log(log, 1, 3)
    assert [file[:2] for file in log.all_stored()] == [(1, 3), (4, 4)]
    assert (list(Timeline(folder).points()), list(log.batches(1, 4))) == before
