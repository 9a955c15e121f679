"""Stored samples of a backup location's small files can still be read."""

from datetime import UTC, datetime
from pathlib import Path

from kvorum.backup.continuous.log_end import recorded_log_end
from kvorum.backup.continuous.log_file import Disk, unpack_log_file
from kvorum.backup.creation.disk_history import LossBeforeBackup, read_disk_history
from kvorum.backup.formats.manifest import read_manifest
from kvorum.wire.messages import DiskMark

SAMPLE = Path(__file__).parent / "backup_files" / "v1"
# From a continuous backup of three nodes that had all crashed, of which two have returned.
AFTER_CRASH = SAMPLE.with_name("after_crash")
TIME = datetime(2026, 1, 1, tzinfo=UTC)


def test_disk_history_is_readable():
    history = read_disk_history(SAMPLE, "", TIME)
    assert history.disks == {1: Disk("a", "eu", DiskMark(b"data id!", 2, b"a nonce!", 3), [4])}
    assert history.losses == [LossBeforeBackup("20260101T000000.000Z", TIME, ("a",))]


def test_end_of_the_log_is_readable():
    assert recorded_log_end(SAMPLE) == 17


def test_manifest_names_the_complete_tables_of_an_incomplete_backup():
    manifest = read_manifest(AFTER_CRASH / "20260101T000005.860Z.json")
    assert (manifest.is_complete, manifest.incomplete_tables) == (False, ["default"])
    assert manifest.for_table("seats").is_complete


def test_log_file_has_the_partitions_that_a_base_has_read_from_restarted_nodes():
    file = unpack_log_file(4, (AFTER_CRASH / "000000000004.log").read_bytes())
    base, partitions = file.header.checkpoint.bases[-1], list(range(16))
    assert base.unread == dict.fromkeys((1, 2, 3), partitions)
    assert base.restarted == dict.fromkeys((1, 2), partitions)
