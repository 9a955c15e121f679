"""A backup never replaces a good copy with a damaged or emptied one."""

from contextlib import closing

import pytest

from kvorum.backup.continuous import log_end
from kvorum.backup.creation import disk_history
from kvorum.backup.damage import REPAIR_REQUEST
from kvorum.backup.repository import Backup, backups_in, check_backup
from kvorum.testing import Cluster
from tests.support.command_line import connect_commands_to
from tests.support.continuous_backup import SteppedService
from tests.unit.cli.data import test_backup_folders

back_up = test_backup_folders.back_up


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


def test_keep_copies_damaged_data_again_before_it_removes_the_intact_backup(
    terminal, back_up, tmp_path
):
    intact = back_up(-10)
    flip(back_up(-9).with_suffix(".data"))
    assert terminal.run("backup", str(tmp_path), "--keep", "1d") == 1
    assert intact_records(intact) == 1
    assert terminal.run("backup", str(tmp_path), "--keep", "1d") == 0
    assert "2 older backups removed" in terminal.stderr
    assert intact_records(backups_in(tmp_path)[-1]) == 1


def test_backup_after_a_failed_verification_copies_only_the_damaged_leaf(
    terminal, back_up, tmp_path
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
def test_verify_notices_deleted_log_files(
    cluster, terminal, tmp_path, first_deleted, has_recorded_end
):
    with closing(SteppedService(cluster, tmp_path)) as backup:
        backup.mark()
        backup.mark()
        backup.service.stop()
    if not has_recorded_end:
        (tmp_path / log_end.FILE).unlink()
    assert terminal.run("backup", "verify", str(tmp_path)) == 0
    deleted = sorted((tmp_path / "log").iterdir())[first_deleted:]
    for path in deleted:
        path.unlink()
    assert terminal.run("backup", "verify", str(tmp_path)) == 1
    assert deleted[0].name in terminal.stderr
