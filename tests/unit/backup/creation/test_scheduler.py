"""The schedule of the backup service, tested with a fake clock."""

from collections.abc import Callable
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from kvorum.backup.creation.create import make_backup
from kvorum.backup.creation.scheduler import BackupIncomplete, BackupScheduler
from kvorum.backup.repository import BackupRepository
from kvorum.backup.stores.files import CLAIM
from kvorum.errors import CommandFailed, InUse, KvorumError, NotAllowed, SettingsInvalid
from kvorum.testing import Cluster

START = datetime(2026, 12, 1, tzinfo=UTC)
HOUR = timedelta(hours=1)


class Timeline:
    """A fake clock that runs the scheduler and records its attempts and errors."""

    def __init__(self, until: timedelta) -> None:
        self.now = START
        self._end = START + until
        # The time of each backup attempt, in hours since the start.
        self.attempts: list[float] = []
        self.errors: list[str] = []

    def pause(self, seconds: float) -> None:
        assert seconds > 0
        self.now += timedelta(seconds=seconds)
        if self.now >= self._end:
            raise KeyboardInterrupt

    def run(self, folder: Path, attempt: Callable[[], object] = lambda: None) -> list[float]:
        """Run the scheduler until the end time, and return the hours at which it
        attempted backups.
        """

        def note() -> None:
            self.attempts.append((self.now - START) / HOUR)
            attempt()

        def tell(error: KvorumError, due: datetime) -> None:
            assert due > self.now
            self.errors.append(str(error))

        service = BackupScheduler(folder, HOUR, lambda: self.now, self.pause)
        with closing(service), pytest.raises(KeyboardInterrupt):
            service.run(note, tell)
        return self.attempts


def test_scheduler_makes_one_backup_per_interval(tmp_path: Path) -> None:
    assert Timeline(5 * HOUR).run(tmp_path) == [0, 1, 2, 3, 4]


def test_retries_of_incomplete_backups_slow_down_to_the_interval(tmp_path: Path) -> None:
    def attempt() -> None:
        raise BackupIncomplete("a region is unreachable")

    attempts = Timeline(6 * HOUR).run(tmp_path, attempt)
    assert attempts[1] == pytest.approx(10 / 3600)
    assert attempts[-1] - attempts[-2] == pytest.approx(1)
    assert len(attempts) < 16


def test_scheduler_skips_backups_missed_while_the_machine_was_suspended(tmp_path: Path) -> None:
    timeline = Timeline(10 * HOUR)

    def sleep() -> None:
        if len(timeline.attempts) == 2:
            timeline.now += 4.5 * HOUR

    assert timeline.run(tmp_path, sleep) == [0, 1, 5.5, 6.5, 7.5, 8.5, 9.5]


def test_clock_set_back_delays_the_next_backup_by_only_one_interval(tmp_path: Path) -> None:
    timeline = Timeline(3 * HOUR)

    def set_back() -> None:
        if len(timeline.attempts) == 2:
            timeline.now -= 10 * HOUR

    assert timeline.run(tmp_path, set_back)[:4] == [0, 1, -8, -7]


def test_restarted_scheduler_continues_from_the_time_of_the_last_backup(tmp_path: Path) -> None:
    with Cluster() as cluster:
        moment = START - HOUR / 4
        make_backup(cluster.client(), tmp_path, "a test", now=lambda: moment)
    assert Timeline(3 * HOUR).run(tmp_path) == [0.75, 1.75, 2.75]


def test_transient_error_is_reported_and_retried_with_backoff(tmp_path: Path) -> None:
    timeline = Timeline(5 * HOUR)

    def fail() -> None:
        if timeline.now < START + 3 * HOUR:
            raise CommandFailed("no space")

    attempts = timeline.run(tmp_path, fail)
    assert timeline.errors == ["no space"] * (len(attempts) - 2)
    assert 15 < len(attempts) < 30
    assert 3 <= attempts[-2] < 3.2
    assert attempts[-1] == pytest.approx(attempts[-2] + 1)


@pytest.mark.parametrize("error", [SettingsInvalid, NotAllowed])
def test_permanent_error_stops_the_scheduler(tmp_path: Path, error: type[KvorumError]) -> None:
    def attempt() -> None:
        raise error("wrong")

    service = BackupScheduler(tmp_path, HOUR, lambda: START, lambda seconds: None)
    with closing(service), pytest.raises(error):
        service.run(attempt, lambda error, due: None)


def test_folder_on_an_unmounted_disk_is_not_recreated(tmp_path: Path) -> None:
    timeline = Timeline(2 * HOUR)
    folder = tmp_path / "backups"

    def unmount() -> None:
        folder.rename(tmp_path / "elsewhere")

    timeline.run(folder, unmount)
    assert timeline.errors
    assert "mounted" in timeline.errors[0]
    assert not folder.exists()


def test_scheduler_rejects_folder_with_another_scheduler_or_foreign_files(tmp_path: Path) -> None:
    with closing(BackupScheduler(tmp_path, HOUR, lambda: START, lambda seconds: None)):
        with pytest.raises(InUse, match="another service"):
            BackupScheduler(tmp_path, HOUR, lambda: START, lambda seconds: None)
        # A manual backup into the same folder is still allowed.
        BackupRepository(tmp_path, "its cluster").close()
    assert (tmp_path / CLAIM).exists()
    (tmp_path / "other").mkdir()
    (tmp_path / "other" / "letter.txt").touch()
    with pytest.raises(SettingsInvalid, match="other files"):
        BackupScheduler(tmp_path / "other", HOUR, lambda: START, lambda seconds: None)
