"""Pruning removes old backups, and keeps the data that the remaining backups depend on."""

import os
import shutil
import sys
from contextlib import closing
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import count
from pathlib import Path
from random import Random
from typing import NamedTuple

import pytest

import kvorum
from kvorum.backup.creation.create import make_backup
from kvorum.backup.formats.data_file import BackupDamaged, DataFile
from kvorum.backup.formats.index_file import OLDER
from kvorum.backup.formats.manifest import pack_manifest
from kvorum.backup.pruning import retention
from kvorum.backup.pruning.retention import remove_older
from kvorum.backup.repository import Backup, BackupRepository, backups_in, check_backup
from kvorum.testing import Cluster

START = datetime(2026, 12, 1, tzinfo=UTC)
HOUR = timedelta(hours=1)
COLD = 30  # The number of keys that are written only once.
HOT = 5  # The number of keys that change every hour.
HOURS = 8
KEPT = 3
CHANGES = ("os.rename", "os.remove", "os.mkdir", "os.truncate", "open")

Contents = dict[str, bytes]


class History(NamedTuple):
    """A folder of hourly backups, with the expected contents of each backup."""

    folder: Path
    expected: dict[str, Contents]  # The expected records of each backup, by manifest name.

    def check(self) -> int:
        """Verify every backup against its expected contents, and return the number of backups."""
        manifests = backups_in(self.folder)
        for path in manifests:
            with closing(Backup(path)) as backup:
                assert not check_backup(backup).damaged
                rows = [row for content in backup.contents for row in backup.rows(content)]
            assert {row.partition_key.decode(): row.record for row in rows} == self.expected[
                path.name
            ]
        return len(manifests)

    def prune(self, hours: float = HOURS - 0.5) -> int:
        """Prune backups older than ``KEPT`` hours, with the clock at ``hours`` after the start."""
        with closing(BackupRepository(self.folder, "", lambda: START + hours * HOUR)) as target:
            return remove_older(target, KEPT * HOUR)

    def size(self) -> int:
        return sum(path.stat().st_size for path in self.folder.rglob("*") if path.is_file())


@pytest.fixture(scope="module")
def _made(tmp_path_factory: pytest.TempPathFactory) -> History:
    folder = tmp_path_factory.mktemp("made") / "backups"
    expected: dict[str, Contents] = {}
    with Cluster() as cluster:
        client = cluster.client()
        for hour in range(HOURS):
            back_up(client, folder, hour, expected)
    marker = folder / "kvorum-backup.json"
    marker.write_text(marker.read_text().replace(client.topology.cluster_id.hex(), ""))
    return History(folder, expected)


def back_up(client: kvorum.Client, folder: Path, hour: int, expected: dict[str, Contents]) -> None:
    """Update the hot keys, write one new key, and make the backup for the given hour."""
    keys = [f"hot-{number}" for number in range(HOT)] + [f"once-{hour}"]
    keys += [f"cold-{number}" for number in range(COLD)] if not hour else []
    client.table("default").set_many([(key, Random(hour).randbytes(1_000)) for key in keys], w=3)
    path, _ = make_backup(client, folder, "a test", now=lambda: START + hour * HOUR)
    with closing(Backup(path)) as backup:
        rows = [row for content in backup.contents for row in backup.rows(content)]
    expected[path.name] = {row.partition_key.decode(): row.record for row in rows}
    assert len(expected[path.name]) == COLD + HOT + hour + 1


@pytest.fixture
def history(_made: History, tmp_path: Path) -> History:
    shutil.copytree(_made.folder, tmp_path / "backups")
    return History(tmp_path / "backups", _made.expected)


def test_pruning_frees_space_and_keeps_data_that_remaining_backups_need(history: History) -> None:
    before = history.size()
    assert history.prune() == HOURS - KEPT
    assert history.check() == KEPT
    largest_backup_bytes = max(
        sum(map(len, contents.values())) for contents in history.expected.values()
    )
    changes = KEPT * (HOT + 1) * 1100
    assert history.size() < 1.5 * (largest_backup_bytes + changes) < before
    assert history.prune() == 0
    assert history.prune(1000) == KEPT - 1, "the newest one always stays"
    assert history.check() == 1


def killed_after(history: History, steps: int) -> bool:
    """Prune in a child process that is killed after ``steps`` file system changes.

    Return False if pruning finished before the process was killed.
    """
    child = os.fork()
    if not child:
        remaining_steps = iter(range(steps))

        def look(event: str, details: tuple[object, ...]) -> None:
            if event not in CHANGES or (event == "open" and not is_written(details)):
                return
            if next(remaining_steps, None) is None:
                os._exit(9)

        sys.addaudithook(look)
        try:
            history.prune()
            os._exit(0)
        finally:
            os._exit(1)
    code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
    assert code in (0, 9)
    return code == 9


def is_written(details: tuple[object, ...]) -> bool:
    flags = details[2]
    return isinstance(flags, int) and bool(flags & (os.O_WRONLY | os.O_RDWR))


@pytest.mark.long
def test_crash_at_any_step_of_pruning_damages_no_backup(
    history: History, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Force pruning to rewrite every data file.
    monkeypatch.setattr(retention, "MIN_LIVE_FRACTION", 2.0)
    for steps in count():
        copy = History(tmp_path / f"{steps}", history.expected)
        shutil.copytree(history.folder, copy.folder)
        if not killed_after(copy, steps):
            break
        assert copy.check() >= KEPT
        copy.prune()
        assert copy.check() == KEPT
        assert not [*copy.folder.rglob("*.part")]
        assert len([*copy.folder.glob("*.old")]) == 1
        shutil.rmtree(copy.folder)
    assert steps > 30


def test_pruning_merges_many_old_data_files(
    history: History, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(retention, "ORPHANED_FILES_MAX", 4)
    monkeypatch.setattr(retention, "MIN_LIVE_FRACTION", 0.0)
    history.prune()
    assert len([*history.folder.glob("*.old")]) == 3
    assert history.check() == KEPT


def test_backup_is_not_pruned_while_it_is_being_read(history: History) -> None:
    third = backups_in(history.folder)[2]
    with closing(Backup(third)) as reader:
        assert history.prune() == 2
        assert not check_backup(reader).damaged
    assert history.prune() == HOURS - KEPT - 2


def test_newest_complete_backup_is_never_pruned(history: History) -> None:
    """The second backup is the newest complete one, because all later ones are incomplete."""
    for path in backups_in(history.folder)[2:]:
        manifest = retention.read_manifest(path)
        manifest.partitions_short = 1
        path.write_bytes(pack_manifest(manifest))
    assert history.prune() == 1
    assert history.check() == HOURS - 1


@pytest.mark.parametrize("number", [3, HOURS - 2, HOURS - 1])
def test_manually_deleting_a_manifest_does_not_damage_other_backups(
    history: History, number: int
) -> None:
    history.prune(2)
    path = backups_in(history.folder)[number]
    path.unlink()
    path.with_suffix(".index").unlink(missing_ok=True)
    assert history.check() == HOURS - 1
    history.prune()
    assert history.check() == KEPT - (number >= HOURS - KEPT)


def test_damaged_manifest_prevents_pruning(history: History) -> None:
    path = backups_in(history.folder)[-2]
    path.write_text(path.read_text().replace("a test", "a text"))
    names = {entry.name for entry in history.folder.iterdir()}
    with pytest.raises(BackupDamaged, match=path.name):
        history.prune()
    assert {entry.name for entry in history.folder.iterdir()} == names


def test_damaged_index_of_a_pruned_backup_is_detected(history: History) -> None:
    history.prune()
    oldest = backups_in(history.folder)[0]
    index = history.folder / OLDER / oldest.stem
    original = index.read_bytes()
    for at in range(0, len(original), 40):
        index.write_bytes(original[:at] + bytes((original[at] ^ 4,)) + original[at + 1 :])
        with pytest.raises(BackupDamaged):
            Backup(oldest)


@pytest.mark.parametrize("has_places", [True, False])
def test_damaged_frame_in_an_old_data_file_affects_only_its_own_records(
    history: History, monkeypatch: pytest.MonkeyPatch, has_places: bool
) -> None:
    history.prune()
    file = max(history.folder.glob("*.old"), key=lambda path: path.stat().st_size)
    assert file.with_suffix(".places").exists()
    if not has_places:
        file.with_suffix(".places").unlink()
    with closing(DataFile(file, 0)) as opened:
        contents = [*opened.scan_snapshots()]
    assert len(contents) > COLD / 2
    original = file.read_bytes()
    with closing(Backup(backups_in(history.folder)[0])) as backup:
        needed = {(snapshot.leaf, snapshot.hash) for snapshot in backup.contents}
    second = next(each.offset for each in contents[1:] if (each.leaf, each.hash) in needed)
    for at in (*range(second, second + 32), second + 100):
        file.write_bytes(original[:at] + bytes((original[at] ^ 4,)) + original[at + 1 :])
        with closing(Backup(backups_in(history.folder)[0])) as backup:
            assert check_backup(backup).damaged == 1, f"byte {at - second} of a frame"
    monkeypatch.setattr(retention, "MIN_LIVE_FRACTION", 2.0)
    for _ in range(3):
        history.prune()
        with closing(Backup(backups_in(history.folder)[0])) as backup:
            assert check_backup(backup).damaged == 1
        assert len([*history.folder.glob("*.old*")]) <= 3, "what is damaged, and the others"


@pytest.mark.long
def test_backups_remain_incremental_after_pruning(tmp_path: Path) -> None:
    history = History(tmp_path / "backups", {})
    with Cluster() as cluster:
        client = cluster.client()
        for hour in range(2 * HOURS):
            back_up(client, history.folder, hour, history.expected)
            now = partial(datetime.fromtimestamp, (START + hour * HOUR).timestamp(), UTC)
            with closing(
                BackupRepository(history.folder, client.topology.cluster_id.hex(), now)
            ) as target:
                remove_older(target, KEPT * HOUR)
            manifest = retention.read_manifest(backups_in(history.folder)[-1])
            assert not hour or manifest.copied_bytes < (HOT + 1) * 2000
            assert history.check() == min(hour + 1, KEPT)


def test_reading_a_backup_limits_the_number_of_open_files(
    history: History, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("kvorum.backup.repository.OPEN_MAX", 2)
    assert history.check() == HOURS
    with closing(Backup(backups_in(history.folder)[-1])) as backup:
        assert len(backup.files) > 4
        assert not check_backup(backup).damaged
        assert len(backup._open) == 2


def files_in(folder: Path) -> dict[Path, bytes]:
    return {
        path.relative_to(folder): path.read_bytes() for path in folder.rglob("*") if path.is_file()
    }


@pytest.mark.parametrize(("keep", "deletes_first"), [(100, True), (2, False)])
def test_interrupted_copy_of_the_folder_keeps_its_backups_restorable(
    tmp_path: Path, keep: int, deletes_first: bool
) -> None:
    """Files arrive in any order. Deletions may come first only while no backup expires."""
    source, mirror = tmp_path / "backups", tmp_path / "mirror"
    (mirror / OLDER).mkdir(parents=True)
    random = Random(1)
    with Cluster() as cluster:
        client = cluster.client()
        for hour in range(HOURS):
            back_up(client, source, hour, {})
            now = partial(START.__add__, hour * HOUR)
            with closing(BackupRepository(source, client.topology.cluster_id.hex(), now)) as target:
                remove_older(target, keep * HOUR)
            old, new = files_in(mirror), files_in(source)
            copies = sorted(name for name in new if old.get(name) != new[name])
            random.shuffle(copies)
            deletions = sorted(old.keys() - new.keys())
            kept = [path.name for path in backups_in(source) if Path(path.name) in old]
            assert kept or not hour
            for name in deletions + copies if deletes_first else copies + deletions:
                if name in new:
                    (mirror / name).write_bytes(new[name])
                else:
                    (mirror / name).unlink()
                for manifest in kept:
                    with closing(Backup(mirror / manifest)) as backup:
                        assert check_backup(backup) == (backup.manifest.records, 0, [])


def test_thinned_backups_share_bases_and_unused_bases_are_removed(history: History) -> None:
    history.prune(0)
    assert 1 < len([*(history.folder / OLDER).glob("9*")]) <= HOURS // 2
    history.prune(1000)
    assert len([*(history.folder / OLDER).iterdir()]) == 2
    assert history.check() == 1
