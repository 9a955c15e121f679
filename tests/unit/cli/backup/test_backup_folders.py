"""Backup folders on unusual file systems, or shared with other programs and users."""

import errno
import fcntl
import os
import resource
import stat
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from kvorum.backup.creation.create import make_backup
from kvorum.backup.creation.scheduler import BackupScheduler
from kvorum.backup.repository import Backup, BackupRepository, backups_in, check_backup
from kvorum.backup.stores import locks
from kvorum.backup.stores.files import CLAIM, LOCK, MARKER
from kvorum.errors import InUse, SettingsInvalid
from tests.support.cluster_time import allow_backdating, set_cluster_time

DAY = timedelta(days=1)


@pytest.fixture
def back_up(cluster, tmp_path, monkeypatch):
    """Return a function that changes a key and makes a backup dated ``days`` days from now."""
    allow_backdating(monkeypatch)
    set_cluster_time(cluster, datetime.now(UTC))
    client = cluster.client()

    def make(days, key="key"):
        client.table("default").set(key, b"%d" % days, w=3)
        return make_backup(client, tmp_path, "test", now=lambda: datetime.now(UTC) + days * DAY)[0]

    return make


@pytest.mark.parametrize("keep", ["6m", "6M"])
def test_backup_with_an_ambiguous_keep_option_succeeds_but_removes_nothing(
    terminal, back_up, tmp_path, keep
):
    back_up(-10)
    assert terminal.run("backup", str(tmp_path), "--keep", keep) == 0
    assert len(backups_in(tmp_path)) == 2
    assert "6min" in terminal.stderr
    assert "180d" in terminal.stderr
    assert terminal.run("backup", str(tmp_path), "--every", "1h", "--keep", keep) == 2
    assert "180d" in terminal.stderr
    assert terminal.run("backup", str(tmp_path), "--keep", "6min") == 0
    assert "1 older backup removed" in terminal.stderr


def test_foreign_files_are_neither_read_nor_removed(terminal, back_up, tmp_path):
    first = back_up(-10)
    (tmp_path / "older" / "@eaDir").mkdir(parents=True)
    suffixes = ("json", "data", "index", "old", "places", "part")
    names = [
        f"{stem}.{suffix}" for stem in ("1", "notes", f"._{first.stem}") for suffix in suffixes
    ]
    foreign = [tmp_path / name for name in (*names, "older/.DS_Store", "older/notes")]
    for path in foreign:
        path.write_text("mine")
    assert terminal.run("backup", str(tmp_path), "--keep", "1d") == 0
    assert not first.exists()
    assert terminal.run("backup", "verify", str(tmp_path)) == 0
    assert {path.read_text() for path in foreign} == {"mine"}


def test_folder_that_holds_only_file_server_metadata_counts_as_empty(terminal, tmp_path):
    for name in (".snapshot", "@eaDir", "#recycle", "System Volume Information"):
        (tmp_path / name).mkdir()
    assert terminal.run("backup", str(tmp_path)) == 0


def test_folder_still_belongs_to_its_cluster_if_the_marker_file_is_missing(
    terminal, back_up, tmp_path
):
    back_up(-1)
    (tmp_path / MARKER).unlink()
    assert terminal.run("backup", "verify", str(tmp_path)) == 0
    with pytest.raises(SettingsInvalid, match="another cluster"):
        BackupRepository(tmp_path, "another")
    assert terminal.run("backup", str(tmp_path)) == 0
    assert len(backups_in(tmp_path)) == 2


def test_backup_service_reclaims_its_folder_if_its_claim_file_is_deleted(back_up, tmp_path):
    back_up(-1)

    def attempt():
        raise KeyboardInterrupt

    service = BackupScheduler(tmp_path, DAY / 2, lambda: datetime.now(UTC), pytest.fail)
    (tmp_path / CLAIM).unlink()
    with closing(service), pytest.raises(KeyboardInterrupt):
        service.run(attempt, lambda error, due: pytest.fail(str(error)))


def test_backup_dated_in_the_future_does_not_stop_pruning(terminal, back_up, tmp_path):
    future, old, young = back_up(365), back_up(-10), back_up(-1)
    assert terminal.run("backup", str(tmp_path), "--keep", "5d") == 0
    assert [path.exists() for path in (future, old, young)] == [False, False, True]


def test_backup_with_a_wrong_early_date_does_not_make_older_backups_expire(
    terminal, back_up, tmp_path
):
    young = back_up(-1)
    back_up(-365)
    assert terminal.run("backup", str(tmp_path), "--keep", "5d") == 0
    assert young.exists()


def test_recent_backups_are_kept_even_if_the_local_clock_is_ahead(
    terminal, back_up, tmp_path, monkeypatch
):
    old, young = back_up(-10), back_up(-1)
    monkeypatch.setattr(
        "kvorum.cli.backup.create.now_in_utc", lambda: datetime.now(UTC) + 365 * DAY
    )
    assert terminal.run("backup", str(tmp_path), "--keep", "5d") == 0
    assert (old.exists(), young.exists()) == (False, True)
    assert "clock" in terminal.stderr


@pytest.mark.long
def test_pruning_many_backups_needs_few_open_files(terminal, back_up, tmp_path):
    for number in range(24):
        back_up(-10, f"key-{number}")
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (len(os.listdir("/dev/fd")) + 16, limits[1]))
    try:
        assert terminal.run("backup", str(tmp_path), "--keep", "1d") == 0
        assert terminal.run("backup", "verify", str(tmp_path)) == 0
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
    assert len(backups_in(tmp_path)) == 1


def test_open_backup_stays_readable_when_pruning_moves_its_data(
    terminal, back_up, tmp_path, monkeypatch
):
    for number in range(8):
        back_up(-10, f"moved-{number}")
    assert terminal.run("backup", str(tmp_path), "--keep", "1d") == 0
    with closing(Backup(backups_in(tmp_path)[-1])) as reader:
        before = check_backup(reader)
        monkeypatch.setattr("kvorum.backup.pruning.retention.MIN_LIVE_FRACTION", 2.0)
        assert terminal.run("backup", str(tmp_path), "--keep", "1d") == 0
        assert check_backup(reader) == before == (before.records, 0, [])


def test_nfs_locks_protect_a_backup_from_pruning_while_it_is_read(
    terminal, back_up, tmp_path, monkeypatch
):
    flock = fcntl.flock

    def as_on_nfs(file, operation):
        if operation & fcntl.LOCK_EX and fcntl.fcntl(file, fcntl.F_GETFL) & os.O_ACCMODE == 0:
            raise OSError(errno.EBADF, "Bad file descriptor")
        flock(file, operation)

    monkeypatch.setattr(fcntl, "flock", as_on_nfs)
    unread, read = back_up(-11), back_up(-10)
    with closing(Backup(read)):
        assert terminal.run("backup", str(tmp_path), "--keep", "1d") == 0
    assert (unread.exists(), read.exists()) == (False, True)


def test_network_share_without_file_locks_allows_one_backup_at_a_time(
    terminal, back_up, cluster, tmp_path, monkeypatch
):
    fsync = os.fsync

    def sync_only_files(descriptor):
        if stat.S_ISDIR(os.fstat(descriptor).st_mode):
            raise OSError(errno.EINVAL, "Invalid argument")
        fsync(descriptor)

    def refuse_lock(file, operation):
        raise OSError(errno.ENOLCK, "No locks available")

    monkeypatch.setattr(os, "fsync", sync_only_files)
    monkeypatch.setattr(fcntl, "flock", refuse_lock)
    old = back_up(-10)
    with (
        closing(BackupRepository(tmp_path, cluster.client().topology.cluster_id.hex())),
        pytest.raises(InUse, match=LOCK),
    ):
        back_up(-9)
    (tmp_path / LOCK).touch()  # Simulate a lock file that a killed backup left behind long ago.
    os.utime(tmp_path / LOCK, (0, datetime.now(UTC).timestamp() - 2 * locks.ABANDONED_SECONDS))
    assert terminal.run("backup", str(tmp_path), "--keep", "1d") == 0
    assert not old.exists()
    assert not (tmp_path / LOCK).exists()


def test_unreadable_backup_is_reported_and_does_not_prevent_new_backups(
    terminal, back_up, tmp_path, monkeypatch
):
    forbidden = back_up(-10)
    path_open = Path.open

    def open_unless_forbidden(path, *arguments, **options):
        if path == forbidden:
            raise PermissionError(errno.EACCES, "Permission denied", str(path))
        return path_open(path, *arguments, **options)

    monkeypatch.setattr(Path, "open", open_unless_forbidden)
    monkeypatch.setattr(os, "geteuid", lambda: os.getuid() + 1)
    assert terminal.run("backup", str(tmp_path), "--keep", "1d") == 1
    assert f"{forbidden}: Permission denied. It belongs to the user" in terminal.stderr
    assert terminal.run("backup", "verify", str(tmp_path)) == 0
    assert terminal.run("backup", "list", str(tmp_path), "--json") == 0
    assert ["unreadable" in entry for entry in terminal.document()] == [True, False]


def test_backup_run_as_root_gives_new_files_to_the_owner_of_the_folder(
    terminal, back_up, tmp_path, monkeypatch
):
    if os.geteuid() == 0:
        os.chown(tmp_path, 1, 1)
    owner, new_owners = tmp_path.stat().st_uid, {}
    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(
        os, "fchown", lambda file, uid, _: new_owners.update({os.fstat(file)[1]: uid})
    )
    back_up(-10)
    assert terminal.run("backup", str(tmp_path), "--keep", "1d") == 0
    assert {new_owners.get(path.stat().st_ino) for path in tmp_path.iterdir()} == {owner}


@pytest.mark.parametrize("form", ["stem", "name"])
def test_at_option_of_restore_accepts_a_backup_name(terminal, back_up, cluster, tmp_path, form):
    _, second, _ = back_up(-3), back_up(-2), back_up(-1)
    command = ("restore", str(tmp_path), "--table", "default", "--as", f"by-{form}", "--at")
    assert terminal.run(*command, "20200101T000000.000Z") == 2
    assert "no backup named" in terminal.stderr
    assert terminal.run(*command, getattr(second, form)) == 0
    assert cluster.client().table(f"by-{form}").get("key").value == b"-2"


@pytest.mark.parametrize("url", ["ftp://bucket/kvorum", "GS://", "s3:/bucket", "file:///x"])
@pytest.mark.parametrize("command", ["backup", "backup list", "backup verify", "restore"])
def test_unsupported_url_is_refused_as_a_backup_folder(
    terminal, tmp_path, monkeypatch, command, url
):
    monkeypatch.chdir(tmp_path)
    assert terminal.run(*command.split(), url) == 2
    assert "URL" in terminal.stderr
    assert not [*tmp_path.iterdir()]
