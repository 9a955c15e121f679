"""Each rule of pruning, on tiny backups that are written without a cluster."""

import errno
from contextlib import closing
from datetime import UTC, datetime, timedelta
from random import Random
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
from msgspec.structs import replace

from kvorum.backup.continuous.log_file import BaseId, Span, Verdict
from kvorum.backup.continuous.periods import GapCause, microseconds_of
from kvorum.backup.formats.data_file import BackupDamaged, DataFile
from kvorum.backup.formats.index_file import (
    OLDER,
    LeafLocations,
    pack_delta,
    read_checked,
    read_delta,
    read_locations,
    unpack_index,
)
from kvorum.backup.formats.manifest import FORMAT, FORMAT_THINNED, Manifest, read_manifest
from kvorum.backup.pruning import retention
from kvorum.backup.pruning.thinning import snapshots_in_use
from kvorum.backup.repository import Backup, BackupRepository, backups_in, check_backup
from kvorum.backup.stores.folder import FolderStore
from kvorum.backup.stores.location import StorePath
from kvorum.errors import KvorumError
from kvorum.model.merkle import leaf_start
from kvorum.model.records.record import first_record
from kvorum.model.records.stored_record import NO_LOCAL_DOT, encode_stored_record
from tests.support.records import dot, value

START = datetime(2026, 12, 1, tzinfo=UTC)
HOUR = timedelta(hours=1)
CLUSTER = "ab" * 16
FULL = OSError(errno.ENOSPC, "No space left on device")


def name(number):
    return f"20261201T{number:02}0000.000Z"


class Folder:
    """Hourly backups, which are numbered from 0."""

    def __init__(self, path):
        self.path, self.files, self.snapshots = path, [], {}

    def add(self, leaves=(0,), hour=None, **fields):
        """Add a backup that changes these leaves, and inherits all others."""
        number = len(self.files)
        data = self.path / f"{name(number)}.data"
        self.files.append(data.name)
        record = first_record(value(dot(1, 1), Random(number).randbytes(200)))
        stored = encode_stored_record(NO_LOCAL_DOT, b"k", record)
        time = (START + (number if hour is None else hour) * HOUR).isoformat()
        manifest = Manifest(FORMAT, CLUSTER, time, time, "", 3, 8, *[0] * 6, [], self.files, "")
        with closing(BackupRepository(self.path, CLUSTER)) as repository:
            with closing(DataFile(data, number, writes=True)) as file:
                added = file.add([(leaf_start(leaf) + b"k", stored) for leaf in leaves])
                self.snapshots |= {each.leaf: each for each in added + file.finish()}
            repository.finish(data, replace(manifest, **fields), self.snapshots.values())
        return self

    def prune(self, oldest=20, lead=0, cluster=CLUSTER, location=None):
        """At hour 22, remove the backups that restore nothing after the hour ``oldest``."""
        keep, now = (22 - oldest) * HOUR, START + 22 * HOUR
        count = retention.prune(location or self.path, cluster, keep, lambda: now, lead * HOUR)
        assert not self.damaged()
        return count

    def damaged(self):
        count = 0
        for path in backups_in(self.path):
            with closing(Backup(path)) as backup:
                count += check_backup(backup).damaged
        return count

    def hours(self, suffix):
        """Return the hours in the names of the files with a suffix."""
        return sorted(int(path.name[9:11]) for path in self.path.glob(f"2*{suffix}"))


@pytest.fixture
def folder(tmp_path):
    return Folder(tmp_path)


@pytest.fixture
def timeline(monkeypatch):
    """The log of a continuous backup, which ends with file 50."""
    timeline = Mock(spans=[], last_file=50, bases_in_use=[], check_files=lambda span: False)
    timeline.files.store.list.return_value = []
    monkeypatch.setattr(retention, "Timeline", lambda location: timeline)
    return timeline


def span(base, start, end, cause=None, **verdict):
    """Return a part of the log. The log of base number n begins with file 10 + n."""
    base_id = None if base is None else BaseId(f"{name(base)}.json", 0, 10 + base)
    times = [microseconds_of(START + hour * HOUR) for hour in (start, end)]
    return Span(Verdict(base_id, cause, **verdict), *times, 0, 0, start, end)


# Which backups expire.


@pytest.mark.parametrize(
    ("hours", "oldest", "lead", "count"),
    [
        ([], 20, 0, 0),
        ([0, 1, 2], 0.9, 0, 1),
        ([0, 1, 2], 1, 0, 2),
        ([0, 1, 2], 1, 1, 1),
        ([0, 1, 2], 0, -5, 1),
        ([5, 1, 6], 2, 0, 0),
        ([22, 1, 6], 2, 0, 0),
        ([99, 1, 6], 2, 0, 2),
    ],
)
def test_backups_expire_in_order_even_with_wrong_clocks(folder, hours, oldest, lead, count):
    for hour in hours:
        folder.add(hour=hour)
    assert folder.prune(oldest, lead) == count
    assert folder.hours(".json") == list(range(count, len(hours)))


@pytest.mark.parametrize(("losses", "count"), [([0], 0), ([2], 0), ([3], 2), ([3, 4], 2)])
def test_last_complete_backup_before_a_loss_of_data_stays(folder, monkeypatch, losses, count):
    found = [SimpleNamespace(name=name(number)) for number in losses]
    monkeypatch.setattr(retention, "open_backup_losses", lambda location: found)
    assert folder.add().add(partitions_short=1).add().add().add().prune() == count


def test_damaged_backup_replaces_no_older_one(folder):
    folder.add().add()
    (folder.path / folder.files[1]).write_bytes(b"damaged")
    with pytest.raises(BackupDamaged):
        folder.prune()
    assert folder.hours(".json") == [0, 1]


def test_nothing_expires_without_a_complete_backup(folder):
    assert folder.add(partitions_short=1).add(partitions_short=1).prune() == 0


@pytest.mark.parametrize(("start", "end", "last"), [(3, 5, 5), (-9, -5, 4), (90, 93, 3)])
def test_base_expires_with_the_end_of_its_log(folder, timeline, start, end, last):
    timeline.spans = [span(9, 0, 0), span(0, start, end), span(1, 20, 21)]
    folder.add().add()
    assert [folder.prune(last - 0.1), folder.prune(last)] == [0, 1]


@pytest.mark.parametrize(
    ("spans", "first_log_file", "in_use", "count"),
    [
        ([span(0, 0, 1), span(1, 1, 2)], 0, [], 1),
        ([span(1, 1, 1)], 0, [], 2),
        ([span(0, 0, 5), span(1, 1, 1)], 0, [], 2),
        ([span(1, 1, 1)], 12, [], 1),
        ([span(1, 1, 2), span(2, 2, 3, GapCause.LAGGING), span(None, 3, 4)], 12, [], 1),
        ([span(2, 2, 3)], 12, [1, 9], 1),
        ([span(2, 2, 3)], 12, [], 2),
        ([span(0, 0, 1), span(None, 1, 2, is_data_loss=True), span(2, 2, 3)], 12, [], 0),
    ],
)
def test_bases_stay_for_the_newest_restore_point_and_for_the_last_one_before_a_loss(
    folder, timeline, spans, first_log_file, in_use, count
):
    timeline.spans, timeline.bases_in_use = spans, [f"{name(each)}.json" for each in in_use]
    assert folder.add().add().add(first_log_file=first_log_file).prune() == count


def test_restore_point_with_missing_log_files_replaces_no_older_one(folder, timeline):
    timeline.spans = [span(0, 0, 1), broken := span(1, 1, 2)]
    timeline.check_files = lambda span: span is broken and bool(timeline.spans.pop())
    assert folder.add().add().prune() == 0


@pytest.mark.parametrize(
    ("spans", "first_log_file", "first_kept"),
    [
        ([span(0, 0, 1), span(1, 1, 2)], 0, 11),
        ([], 7, 7),
        ([], 51, 50),
        ([span(None, 0, 1), span(None, 1, 20)], 0, 50),
        ([span(None, 1, 19)], 0, 51),
    ],
)
def test_log_files_stay_while_a_base_or_the_service_needs_them(
    folder, timeline, spans, first_log_file, first_kept
):
    timeline.spans = spans
    folder.add(first_log_file=1).add(first_log_file=first_log_file).prune()
    timeline.files.remove_before.assert_called_once_with(first_kept)


def test_log_that_begins_during_pruning_is_not_touched(folder, timeline):
    timeline.last_file = 0
    folder.add().prune()
    timeline.files.remove_before.assert_not_called()


# Data files.


@pytest.mark.parametrize(("changed", "files"), [(1, [0]), (2, [22]), (4, [])])
def test_data_file_is_kept_compacted_or_deleted_by_its_needed_share(folder, changed, files):
    folder.add(range(4)).add(range(changed))
    folder.prune(-1)  # The backups now share a base, which still lists the replaced leaves.
    folder.prune()
    folder.prune()
    assert folder.hours(".old") == folder.hours(".places") == files
    assert folder.hours(".data") == folder.hours(".index") == [1]


@pytest.mark.parametrize(("limit", "files"), [(3, [0, 1, 2]), (2, [0, 22])])
def test_smallest_data_files_are_merged_above_the_limit(folder, monkeypatch, limit, files):
    monkeypatch.setattr(retention, "ORPHANED_FILES_MAX", limit)
    monkeypatch.setattr(DataFile, "scan_snapshots", Mock(side_effect=AssertionError))
    folder.add([0, 1]).add([2]).add([3]).add([4]).prune()
    assert folder.hours(".old") == folder.hours(".places") == files
    indexes = [unpack_index(read_checked(path)) for path in folder.path.glob("*.places")]
    assert sorted(each.leaf for index in indexes for each in index) == [0, 1, 2, 3]


def test_orphaned_files_are_examined_only_once_if_there_is_space(folder, monkeypatch):
    orphans = Mock(wraps=retention.OrphanedDataFiles)
    monkeypatch.setattr(retention, "OrphanedDataFiles", orphans)
    folder.add().add().prune()
    assert orphans.call_count == 1


def test_damaged_data_is_kept_and_leaves_no_empty_copy(folder):
    folder.add([0, 1]).add([0])
    data = folder.path / folder.files[0]
    data.write_bytes(data.read_bytes()[:-4] + b"oops")
    retention.prune(folder.path, CLUSTER, HOUR, lambda: START + 22 * HOUR, timedelta())
    assert (folder.hours(".old"), folder.damaged()) == ([0], 1)


def test_store_that_cannot_rename_keeps_the_name_and_the_index_of_a_needed_file(folder):
    location = StorePath(FolderStore(folder.path))
    folder.add([0]).add([1]).prune(location=location)
    location.store.replace = Mock()
    folder.prune(location=location)
    assert (folder.hours(".data"), folder.hours(".places")) == ([0, 1], [0])
    location.store.replace.assert_not_called()


def test_each_step_is_synced_before_the_next_one_removes_anything(folder, monkeypatch):
    states = []

    def sync(store):
        states.append([folder.hours(suffix) for suffix in (".json", ".old")])

    folder.add([0, 1]).add([0]).add([0])
    monkeypatch.setattr(FolderStore, "sync", sync)
    folder.prune()
    assert states == [[[2], []], [[2], [0, 1]], [[2], [0, 22]]]


@pytest.mark.parametrize("is_full", [False, True])
def test_leftovers_of_interrupted_runs_are_removed_first(folder, monkeypatch, is_full):
    folder.add()
    suffixes = ".json.part", ".old.part", ".data.0a.part", ".index", ".places"
    leftovers = [name(5) + suffix for suffix in suffixes]
    leftovers += [f"{OLDER}/{name(5)}.part", f"pieces/{name(5)}-000001"]
    paths = [folder.path / each for each in ["notes.part", *leftovers]]
    for path in paths:
        path.parent.mkdir(exist_ok=True)
        path.touch()
    if is_full:
        monkeypatch.setattr(FolderStore, "replace", Mock(side_effect=FULL))
        with pytest.raises(OSError, match="No space"):
            folder.prune()
    else:
        folder.prune()
    assert [path.name for path in paths if path.exists()] == ["notes.part"]


# Indexes.


def test_only_the_newest_backup_keeps_its_full_index(folder, monkeypatch):
    folder.add(range(40)).add().add().prune(-1)
    formats = [read_manifest(path).format for path in backups_in(folder.path)]
    assert (formats, folder.hours(".index")) == ([FORMAT_THINNED, FORMAT_THINNED, FORMAT], [2])
    assert len(list((folder.path / OLDER).glob("9*"))) == 1
    (folder.path / f"{name(0)}.index").touch()
    monkeypatch.setattr(FolderStore, "replace", write := Mock())
    folder.prune(-1)
    assert (folder.hours(".index"), write.called) == ([2], False)


@pytest.mark.parametrize("is_missing", [False, True])
def test_damaged_base_is_replaced_from_the_full_index(folder, is_missing):
    folder.add(range(40)).prune()
    (base,) = (folder.path / OLDER).glob("9*")
    base.write_bytes(b"damaged")
    if is_missing:
        base.unlink()
    assert folder.add().prune(-1) == 0


def test_new_base_begins_when_the_deltas_of_the_current_one_outgrow_it(folder):
    folder.add(range(40)).add(range(20)).add(range(20)).add(range(20)).prune(-1)
    bases = [read_delta(folder.path / OLDER / name(number)).next[1:] for number in range(4)]
    assert bases == [name(number)[1:] for number in (0, 0, 2, 2)]


@pytest.mark.parametrize(("oldest", "files"), [(1, [0, 1]), (2, [1])])
def test_data_that_only_a_base_lists_is_deleted_once_all_deltas_replace_it(folder, oldest, files):
    folder.add([0]).add(range(1, 60)).add([1]).add([0]).prune(0)
    folder.prune(oldest)
    assert [hour for hour in folder.hours(".old") if hour < 2] == files


def test_delta_that_another_delta_refers_to_keeps_all_its_data(folder):
    """Earlier releases chained the deltas. Unlike a base, each link is a backup of its own."""
    folder.add().add()
    first, second = [read_locations(path, read_manifest(path)) for path in backups_in(folder.path)]
    store = FolderStore(folder.path)
    store.replace(f"{OLDER}/{name(0)}", pack_delta(first, second, name(1)))
    store.replace(f"{OLDER}/{name(1)}", pack_delta(second, LeafLocations(), ""))
    snapshots = {(each.leaf, each.hash) for each in [*first.contents, *second.contents]}
    assert snapshots_in_use(folder.path, snapshots) == snapshots


# A full location.


def test_unneeded_data_is_deleted_to_make_room_for_the_rest_of_the_work(folder, monkeypatch):
    def write(store, file, data, original=FolderStore.replace):
        if 1 in folder.hours(".old"):
            raise FULL
        original(store, file, data)

    folder.add([0, 1]).add([0]).add([0])
    monkeypatch.setattr(FolderStore, "replace", write)
    assert (folder.prune(), folder.hours(".old")) == (2, [22])


@pytest.mark.parametrize(("refusals", "data", "old"), [(1, [2], [22]), (2, [0, 2], [])])
def test_location_that_is_too_full_to_be_opened_is_pruned(folder, monkeypatch, refusals, data, old):
    folder.add([0, 1]).add([0]).add([0])
    monkeypatch.setattr(FolderStore, "prepare", Mock(side_effect=[FULL] * refusals + [None]))
    assert folder.prune() == 2
    assert [folder.hours(suffix) for suffix in (".data", ".old", ".index")] == [data, old, [2]]


@pytest.mark.parametrize(
    ("error", "cluster", "count"),
    [(OSError(errno.EIO, "I/O error"), CLUSTER, 2), (FULL, "other", 1), (FULL, CLUSTER, 0)],
)
def test_other_errors_and_foreign_locations_remove_nothing(
    folder, monkeypatch, error, cluster, count
):
    for _ in range(count):
        folder.add()
    monkeypatch.setattr(FolderStore, "prepare", Mock(side_effect=error))
    with pytest.raises(OSError, match=error.strerror):
        folder.prune(cluster=cluster)
    assert len(folder.hours(".json")) == count


def test_full_location_is_not_pruned_while_another_writer_has_it(folder, monkeypatch):
    folder.add().add()
    with closing(BackupRepository(folder.path, CLUSTER)):
        monkeypatch.setattr(FolderStore, "prepare", Mock(side_effect=FULL))
        with pytest.raises(KvorumError):
            folder.prune()
    assert folder.hours(".json") == [0, 1]
