"""Stored samples of a backup location's small files can still be read."""

from datetime import UTC, datetime
from pathlib import Path

from kvorum.backup.continuous.log_end import recorded_log_end
from kvorum.backup.continuous.log_file import Disk
from kvorum.backup.creation.disk_history import LossBeforeBackup, read_disk_history
from kvorum.wire.messages import DiskMark

SAMPLE = Path(__file__).parent / "backup_files" / "v1"
TIME = datetime(2026, 1, 1, tzinfo=UTC)


def test_disk_history_is_readable():
    history = read_disk_history(SAMPLE, "", TIME)
    assert history.disks == {1: Disk("a", "eu", DiskMark(b"data id!", 2, b"a nonce!", 3), [4])}
    assert history.losses == [LossBeforeBackup("20260101T000000.000Z", TIME, ("a",))]


def test_end_of_the_log_is_readable():
    assert recorded_log_end(SAMPLE) == 17
