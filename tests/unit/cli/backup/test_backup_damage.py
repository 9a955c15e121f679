"""A backup never replaces a good copy with a damaged or emptied one."""

import errno
from contextlib import closing
from datetime import timedelta
from itertools import pairwise

import pytest

from kvorum.backup import damage
from kvorum.backup.continuous import log_end
from kvorum.backup.creation import disk_history
from kvorum.backup.damage import REPAIR_REQUEST
from kvorum.backup.formats.data_file import BackupDamaged, DataFile
from kvorum.backup.pruning.retention import prune
from kvorum.backup.repository import Backup, backups_in, check_backup, now_in_utc
from kvorum.model.merkle import LEAVES
from kvorum.testing import Cluster
from tests.support.command_line import connect_commands_to
from tests.support.continuous_backup import START, SteppedService
from tests.unit.cli.backup import test_backup_folders

back_up = test_backup_folders.back_up
DAY = timedelta(days=1)


@pytest.fixture
def cluster(monkeypatch):
    with Cluster() as cluster:
        connect_commands_to(cluster, monkeypatch)
        yield cluster


def flip(path):
    data = bytearray(path.read_bytes())
    data[-3] ^= 1
    path.write_bytes(data)


def intact_records(path):
    with closing(Backup(path)) as backup:
        return check_backup(backup).records


def wipe(cluster, names):
    cluster.kill(names)
    for name in names:
        cluster._machine(name).wipe()
    cluster.start(names)
    cluster.sleep(3)


@pytest.fixture
def large(monkeypatch):
    """Make every backup count as too large to be verified in full each time."""
    monkeypatch.setattr(damage, "SMALL_BACKUP_BYTES", 0)


def test_keep_does_not_remove_the_intact_backup_before_the_damage_is_repaired(
    cluster, terminal, back_up, tmp_path
):
    intact = back_up(-10)
    flip(back_up(0).with_suffix(".data"))
    with pytest.raises(BackupDamaged):
        prune(tmp_path, cluster.client().topology.cluster_id.hex(), DAY, now_in_utc, timedelta())
    assert intact_records(intact) == 1
    assert (tmp_path / REPAIR_REQUEST).exists()
    assert terminal.run("backup", str(tmp_path), "--keep", "1d") == 0
    assert "1 older backup removed" in terminal.stderr
    assert intact_records(backups_in(tmp_path)[-1]) == 1


def test_small_backup_repairs_reused_data_at_once_and_names_the_file(terminal, back_up, tmp_path):
    data = back_up(0).with_suffix(".data")
    flip(data)
    assert terminal.run("backup", str(tmp_path)) == 0
    assert data.name in terminal.stderr
    assert terminal.run("backup", "verify", str(tmp_path)) == 0


def test_leaf_on_an_unreadable_sector_is_copied_again(back_up, monkeypatch):
    first = back_up(-1, "one").with_suffix(".data")
    rows = DataFile.rows

    def failing(file, snapshot):
        if file.path == first:
            raise OSError(errno.EIO, "Input/output error")
        return rows(file, snapshot)

    monkeypatch.setattr(DataFile, "rows", failing)
    assert intact_records(back_up(0, "two")) == 2


def test_large_daily_backups_read_a_part_each_and_everything_within_a_week(
    cluster, back_up, large, monkeypatch
):
    cluster.client().table("default").set_many({f"key {number}": b"" for number in range(200)})
    first = back_up(-10)
    read = []

    def recording(backup, snapshots):
        read[-1].update(each.leaf for each in snapshots)
        return check_backup(backup, snapshots=snapshots)

    monkeypatch.setattr(damage, "check_backup", recording)
    for day in range(-9, -5):
        read.append(set())
        back_up(day)
    with closing(Backup(first)) as backup:
        assert set().union(*read) == {each.leaf for each in backup.contents}
    assert max(map(len, read)) < 100


def test_damage_in_a_large_backup_makes_the_next_one_verify_everything(cluster, back_up, large):
    cluster.client().table("default").set_many({f"key {number}": b"" for number in range(200)})
    data = back_up(-1).with_suffix(".data")
    data.write_bytes(bytes(data.stat().st_size))
    assert intact_records(back_up(0)) == 201


@pytest.mark.parametrize("hours", [1, 24, 60, 83, 85, 168])
def test_every_leaf_has_a_turn_in_each_week(hours):
    times = [START + timedelta(hours=hours * number) for number in range(400)]
    turns = [damage.turns_between(since, now, 1 << 40) for since, now in pairwise(times)]
    for leaf in range(0, LEAVES, 4369):
        checks = [now for now, due in zip(times[1:], turns, strict=True) if due.include(leaf)]
        pauses = [later - earlier for earlier, later in pairwise([START, *checks, times[-1]])]
        assert max(pauses) <= 7 * DAY


@pytest.mark.parametrize("pattern", ["*.data", "log/*.log"])
@pytest.mark.parametrize("is_large", [False, True])
def test_service_replaces_a_base_whose_data_or_log_is_damaged(
    request, cluster, tmp_path, pattern, is_large
):
    if is_large:
        request.getfixturevalue("large")
    cluster.client().table("default").set("key", b"value")
    with closing(SteppedService(cluster, tmp_path)) as backup:
        backup.mark()
        backup.mark()
        damaged = min(tmp_path.glob(pattern))
        flip(damaged)
        # With the clock that far ahead, all turns are due at the next verification.
        backup.clock_offset = 4 * DAY if is_large else timedelta()
        backup.service._scrub_at = 0
        assert backup.values_at(backup.mark()) == {"key": [b"value"]}
        assert [damaged.name in str(error) for error in backup.failures] == [True]


def test_service_verifies_everything_after_verify_has_found_damage(
    cluster, terminal, tmp_path, large
):
    cluster.client().table("default").set("key", b"value")
    with closing(SteppedService(cluster, tmp_path)) as backup:
        backup.mark()
        flip(min(tmp_path.glob("*.data")))
        assert terminal.run("backup", "verify", str(tmp_path)) == 1
        backup.close()
        backup.start()
        assert backup.values_at(backup.mark()) == {"key": [b"value"]}
    assert not (tmp_path / REPAIR_REQUEST).exists()


def test_backup_after_a_failed_verification_copies_only_the_damaged_leaf(
    terminal, back_up, tmp_path, large
):
    first, second = back_up(-2, "one"), back_up(-1, "two")
    flip(first.with_suffix(".data"))
    assert terminal.run("backup", "verify", str(tmp_path)) == 1
    with closing(Backup(back_up(0, "three"))) as repaired:
        assert check_backup(repaired) == (3, 0, [])
        assert f"{second.stem}.data" in repaired.files
    assert not (tmp_path / REPAIR_REQUEST).exists()


def test_last_backup_before_a_loss_stays_until_the_loss_is_accepted(
    cluster, terminal, back_up, tmp_path
):
    expired, last = back_up(-10), back_up(-9)
    wipe(cluster, "abc")
    back_up(-8, "later")
    assert terminal.run("backup", str(tmp_path), "--keep", "1d") == 0
    assert "accept-loss" in terminal.stderr
    assert (expired.exists(), intact_records(last)) == (False, 1)
    assert terminal.run("restore", str(tmp_path), "--table", "default", "--as", "copy") == 2
    assert last.stem in terminal.stderr
    assert terminal.run("backup", "accept-loss", str(tmp_path), "--yes") == 0
    assert terminal.run("backup", str(tmp_path), "--keep", "1d") == 0
    assert not last.exists()


def test_disks_that_are_refilled_between_backups_are_no_loss(cluster, back_up, tmp_path):
    for day, name in enumerate("abc"):
        back_up(day - 10)
        wipe(cluster, name)
    back_up(0)
    assert disk_history.open_backup_losses(tmp_path) == []


@pytest.mark.parametrize("command", [("--keep", "1d"), ()])
def test_damaged_record_of_the_disks_counts_as_a_possible_loss(
    terminal, back_up, tmp_path, command
):
    last = back_up(-10)
    flip(tmp_path / disk_history.FILE)
    assert terminal.run("backup", str(tmp_path), *command) == 0
    assert "accept-loss" in terminal.stderr
    assert last.exists()


@pytest.mark.parametrize(("first_deleted", "has_recorded_end"), [(0, True), (-1, True), (0, False)])
@pytest.mark.parametrize("is_killed", [False, True])
def test_verify_notices_deleted_log_files(
    cluster, terminal, tmp_path, first_deleted, has_recorded_end, is_killed
):
    with closing(SteppedService(cluster, tmp_path)) as backup:
        backup.mark()
        backup.mark()
        if not is_killed:
            backup.service.stop()
    if not has_recorded_end:
        (tmp_path / log_end.FILE).unlink()
    assert terminal.run("backup", "verify", str(tmp_path)) == 0
    deleted = sorted((tmp_path / "log").iterdir())[first_deleted:]
    for path in deleted:
        path.unlink()
    assert terminal.run("backup", "verify", str(tmp_path)) == 1
    assert deleted[0].name in terminal.stderr
