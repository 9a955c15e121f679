"""The schedule of the backup service, tested with a fake clock."""

from collections.abc import Callable
from contextlib import closing
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from kvorum.backup.create import make_backup
from kvorum.backup.repository import CLAIM, BackupRepository
from kvorum.backup.scheduler import BackupScheduler
from kvorum.errors import CommandFailed, InUse, KvorumError, NotAllowed, SettingsInvalid
from kvorum.testing import Cluster

BEGUN = datetime(2026, 12, 1, tzinfo=UTC)
HOUR = timedelta(hours=1)


class Day:
    """A fake clock that runs the scheduler and records its attempts and errors."""

    def __init__(self, until: timedelta) -> None:
        self.now = BEGUN
        self._end = BEGUN + until
        # The time of each backup attempt, in hours since the start.
        self.attempts: list[float] = []
        self.told: list[str] = []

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
            self.attempts.append((self.now - BEGUN) / HOUR)
            attempt()

        def tell(error: KvorumError, due: datetime) -> None:
            assert due > self.now
            self.told.append(str(error))

        service = BackupScheduler(folder, HOUR, lambda: self.now, self.pause)
        with closing(service), pytest.raises(KeyboardInterrupt):
            service.run(note, tell)
        return self.attempts


def test_there_is_one_an_hour(tmp_path: Path) -> None:
    assert Day(5 * HOUR).run(tmp_path) == [0, 1, 2, 3, 4]


def test_after_a_sleep_there_is_one_and_not_many(tmp_path: Path) -> None:
    day = Day(10 * HOUR)

    def sleep() -> None:
        if len(day.attempts) == 2:
            day.now += 4.5 * HOUR

    assert day.run(tmp_path, sleep) == [0, 1, 5.5, 6.5, 7.5, 8.5, 9.5]


def test_a_clock_that_is_set_back_delays_one_by_an_hour(tmp_path: Path) -> None:
    day = Day(3 * HOUR)

    def set_back() -> None:
        if len(day.attempts) == 2:
            day.now -= 10 * HOUR

    assert day.run(tmp_path, set_back)[:4] == [0, 1, -8, -7]


def test_a_new_service_goes_on_in_the_rhythm_of_the_last(tmp_path: Path) -> None:
    with Cluster() as cluster:
        moment = BEGUN - HOUR / 4
        make_backup(cluster.client(), tmp_path, "a test", now=lambda: moment)
    assert Day(3 * HOUR).run(tmp_path) == [0.75, 1.75, 2.75]


def test_what_may_pass_is_said_and_tried_again_less_and_less_often(tmp_path: Path) -> None:
    day = Day(5 * HOUR)

    def fail() -> None:
        if day.now < BEGUN + 3 * HOUR:
            raise CommandFailed("no space")

    attempts = day.run(tmp_path, fail)
    assert day.told == ["no space"] * (len(attempts) - 2)
    assert 15 < len(attempts) < 30
    assert 3 <= attempts[-2] < 3.2
    assert attempts[-1] == pytest.approx(attempts[-2] + 1)


@pytest.mark.parametrize("error", [SettingsInvalid, NotAllowed])
def test_what_does_not_pass_ends_the_service(tmp_path: Path, error: type[KvorumError]) -> None:
    def attempt() -> None:
        raise error("wrong")

    service = BackupScheduler(tmp_path, HOUR, lambda: BEGUN, lambda seconds: None)
    with closing(service), pytest.raises(error):
        service.run(attempt, lambda error, due: None)


def test_a_folder_whose_disk_is_gone_is_not_made_anew(tmp_path: Path) -> None:
    day = Day(2 * HOUR)
    folder = tmp_path / "backups"

    def unmount() -> None:
        folder.rename(tmp_path / "elsewhere")

    day.run(folder, unmount)
    assert day.told
    assert "mounted" in day.told[0]
    assert not folder.exists()


def test_a_second_service_is_told(tmp_path: Path) -> None:
    with closing(BackupScheduler(tmp_path, HOUR, lambda: BEGUN, lambda seconds: None)):
        with pytest.raises(InUse, match="another service"):
            BackupScheduler(tmp_path, HOUR, lambda: BEGUN, lambda seconds: None)
        # A manual backup into the same folder is still allowed.
        BackupRepository(tmp_path, "its cluster").close()
    assert (tmp_path / CLAIM).exists()
    (tmp_path / "other").mkdir()
    (tmp_path / "other" / "letter.txt").touch()
    with pytest.raises(SettingsInvalid, match="other files"):
        BackupScheduler(tmp_path / "other", HOUR, lambda: BEGUN, lambda seconds: None)
