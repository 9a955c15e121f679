"""``kvorum backup --every``, which runs until it is interrupted."""

import errno
import json
import signal
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from kvorum.backup.creation import partition_copier
from kvorum.backup.formats.data_file import DataFile
from kvorum.backup.repository import backups_in
from kvorum.testing import Cluster
from tests.support.cluster_time import allow_backdating, set_cluster_time
from tests.support.command_line import Terminal, connect_commands_to
from tests.support.mentions import assert_mentions


@pytest.fixture(autouse=True)
def _handler() -> Iterator[None]:
    before = signal.getsignal(signal.SIGTERM)
    yield
    signal.signal(signal.SIGTERM, before)


@pytest.fixture
def hours(cluster: Cluster, monkeypatch: pytest.MonkeyPatch) -> Callable[[float], None]:
    """Return a function that sets how many simulated hours pass before SIGTERM stops a command."""
    moment = datetime(2026, 12, 1, tzinfo=UTC)
    # Pruning does not trust a local clock that is ahead of the cluster's clock.
    set_cluster_time(cluster, moment + timedelta(days=1))
    allow_backdating(monkeypatch)

    def let_pass(count: float) -> None:
        end = moment + timedelta(hours=count)

        def sleep(seconds: float) -> None:
            nonlocal moment
            moment += timedelta(seconds=seconds)
            if moment >= end:
                signal.raise_signal(signal.SIGTERM)

        monkeypatch.setattr("kvorum.cli.backup.create.sleep", sleep)

    monkeypatch.setattr("kvorum.cli.backup.create.now_in_utc", lambda: moment)
    return let_pass


def test_service_makes_and_prunes_backups_until_sigterm(
    terminal: Terminal, hours: Callable[[float], None], tmp_path: Path
) -> None:
    hours(9.5)
    assert terminal.run("backup", str(tmp_path), "--every", "1h", "--keep", "4h") == 0
    assert len(terminal.stdout.splitlines()) == 10
    assert "stopped" in terminal.stderr
    assert len(backups_in(tmp_path)) == 4
    assert terminal.run("backup", "verify", str(tmp_path)) == 0


def test_backup_service_interprets_the_suffix_m_as_minutes(
    terminal: Terminal, hours: Callable[[float], None], tmp_path: Path
) -> None:
    hours(5.5 / 60)
    assert terminal.run("backup", str(tmp_path), "--every", "1m", "--keep", "3m") == 0
    assert len(terminal.stdout.splitlines()) == 6
    assert len(backups_in(tmp_path)) == 3


def test_service_resumes_an_interrupted_backup(
    terminal: Terminal,
    hours: Callable[[float], None],
    cluster: Cluster,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    cluster.client().table("default").set("alice", b"book", w=3)
    hours(0.5)
    with monkeypatch.context() as patched:
        patched.setattr(DataFile, "sync", lambda file: signal.raise_signal(signal.SIGTERM))
        assert terminal.run("backup", str(tmp_path), "--every", "1h") == 0
    assert not backups_in(tmp_path)
    monkeypatch.setattr(
        partition_copier.PartitionCopier, "_copy_leaves", None
    )  # The resumed backup must not read any records again.
    assert terminal.run("backup", str(tmp_path), "--every", "1h") == 0
    assert len(backups_in(tmp_path)) == 1


def test_service_reports_a_full_disk_and_retries(
    terminal: Terminal,
    hours: Callable[[float], None],
    cluster: Cluster,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    hours(1.5)
    finish = DataFile.sync
    failures = iter([False, True, True, False])

    def sync(file: DataFile) -> None:
        if next(failures, False):
            raise OSError(errno.ENOSPC, "No space left on device")
        finish(file)

    monkeypatch.setattr(DataFile, "sync", sync)
    assert terminal.run("backup", str(tmp_path), "--every", "1h", "--keep", "2h", "--json") == 0
    reports = [json.loads(line) for line in terminal.stdout.splitlines()]
    assert ["failed" in report for report in reports] == [False, True, True, False]
    assert "No space left" in reports[1]["failed"]
    assert reports[1]["again_at"] == "2026-12-01T01:00:10+00:00"
    assert terminal.run("backup", "verify", reports[0]["backup"]) == 0


def test_pruning_failure_does_not_delay_later_backups(
    terminal: Terminal, hours: Callable[[float], None], tmp_path: Path
) -> None:
    hours(0.5)
    assert terminal.run("backup", str(tmp_path)) == 0
    [first] = backups_in(tmp_path)
    first.write_text(first.read_text().replace("kvorum 0", "kvorum 1"))
    hours(3.5)
    assert terminal.run("backup", str(tmp_path), "--every", "1h", "--keep", "1h") == 0
    assert len(backups_in(tmp_path)) == 5
    assert terminal.stdout.count(b"no older backup was removed") == 4


def test_status_shows_the_age_of_the_last_backup(
    terminal: Terminal,
    hours: Callable[[float], None],
    cluster: Cluster,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def status_after(passed: float) -> str:
        monkeypatch.setattr("kvorum.cli.cluster.status.time", lambda: first + passed * 3600)
        assert terminal.run("status") == 0
        return terminal.stdout.decode()

    hours(0.5)
    first = datetime(2026, 12, 1, tzinfo=UTC).timestamp()
    with Cluster() as new:
        connect_commands_to(new, monkeypatch)
        assert "backup" not in status_after(0)
    connect_commands_to(cluster, monkeypatch)
    cluster.kill("a")
    assert terminal.run("backup", str(tmp_path), "--every", "1h") == 0
    cluster.start("a")
    assert "last backup: 1 h 30 min ago\n" in status_after(1.5)
    assert_mentions(status_after(3), "last backup: 3 h 0 min", "overdue")


@pytest.mark.parametrize(
    ("options", "text"),
    [
        (("--every", "1d", "--keep", "1h"), "--keep: must not be shorter than --every"),
        (("--every", "60"), "as 90min"),
        (("--keep", "0d"), "as 90min"),
    ],
)
def test_invalid_interval_and_retention_options_are_rejected(
    terminal: Terminal, tmp_path: Path, options: tuple[str, ...], text: str
) -> None:
    assert terminal.run("backup", str(tmp_path / "new"), *options) == 2
    assert text in terminal.stderr
    assert not (tmp_path / "new").exists()


def test_incomplete_backup_is_saved_but_counts_as_a_failure(
    request: pytest.FixtureRequest,
    terminal: Terminal,
    hours: Callable[[float], None],
    cluster: Cluster,
    tmp_path: Path,
) -> None:
    client = cluster.client()
    client.create_table("single", w=1)
    request.addfinalizer(lambda: client.drop_table("single"))
    once, service = tmp_path / "once", tmp_path / "service"
    assert terminal.run("backup", str(once)) == 0
    cluster.kill("c")
    assert terminal.run("backup", str(once), "--incomplete") == 0
    assert terminal.run("backup", str(once)) == 1
    assert len(backups_in(once)) == 3
    hours(1 / 60)
    assert terminal.run("backup", str(service), "--every", "1h") == 0
    assert len(backups_in(service)) == 3, "it retries after 10 and 20 seconds"
