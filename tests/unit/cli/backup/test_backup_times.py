"""Selecting a backup by its end time, including around daylight saving time changes."""

import time
from collections.abc import Iterator
from datetime import datetime, timedelta
from pathlib import Path

import pytest

from kvorum.backup.creation.create import make_backup
from kvorum.cli.framework.time_arguments import Duration, Moment
from kvorum.testing import Cluster
from tests.support.cluster_time import set_cluster_time
from tests.support.command_line import Terminal

# This is 02:30 in Berlin. That local time occurs again an hour later, when summer time ends.
START = datetime.fromisoformat("2026-10-25T00:30:00+00:00")


@pytest.fixture(autouse=True)
def _berlin(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
    time.tzset()
    yield
    monkeypatch.undo()
    time.tzset()


@pytest.fixture
def folder(cluster: Cluster, tmp_path: Path) -> Path:
    """A folder with three backups, half an hour apart, each with a different value of one key."""
    for number in range(3):
        cluster.client().table("default").set("alice", b"%d" % number)
        moment = START + number * timedelta(minutes=30, microseconds=1)
        make_backup(cluster.client(), tmp_path, "a test", now=lambda moment=moment: moment)
    return tmp_path


@pytest.mark.parametrize(
    ("at", "value"),
    [
        ("2026-10-25 02:59:59+02:00", b"0"),
        ("2026-10-25T01:00:00Z", b"0"),  # The second backup ended a microsecond after this time.
        ("2026-10-25T01:00:01Z", b"1"),
        ("2026-10-25 02:15+01:00", b"1"),
        ("2026-10-26", b"2"),
    ],
)
def test_restore_selects_the_newest_backup_that_ended_before_the_given_time(
    terminal: Terminal, cluster: Cluster, folder: Path, at: str, value: bytes
) -> None:
    name = "then-" + "".join(letter for letter in at if letter.isalnum())
    options = ("--at", at, "--table", "default", "--as", name)
    assert terminal.run("restore", str(folder), *options) == 0
    assert cluster.client().table(name).get("alice").value == value
    manifest = sorted(folder.glob("2*.json"))[int(value)]
    assert manifest.name in terminal.stderr


@pytest.mark.parametrize(
    ("at", "text"),
    [
        ("2026-10-25 02:30", "2026-10-25 02:30+02:00 or 2026-10-25 02:30+01:00"),
        ("2026-03-29 02:30", "local time does not exist"),
        ("2026-10-25T00:29:59Z", "3 backups ended 2026-10-25 02:30:00+02:00"),
        ("yesterday", "2026-12-20 10:14"),
        ("0001-01-01", "2026-12-20 10:14"),
    ],
)
def test_restore_rejects_a_time_that_is_ambiguous_or_matches_no_backup(
    terminal: Terminal, folder: Path, at: str, text: str
) -> None:
    assert terminal.run("restore", str(folder), "--at", at, "--table", "default") == 2
    assert text in terminal.stderr


def test_restore_accepts_the_times_that_the_backup_list_prints(
    terminal: Terminal, folder: Path
) -> None:
    damaged = sorted(folder.glob("2*.json"))[1]
    damaged.write_text(damaged.read_text().replace("a test", "a text"))
    assert terminal.run("backup", "list", str(folder)) == 0
    _, first, second, third = terminal.stdout.decode().splitlines()
    assert second.split("\t")[:2] == [damaged.name, "damaged"]
    for line, value in ((first, b"0"), (third, b"2")):
        name, ended, *_ = line.split("\t")
        options = ("--at", ended, "--table", "default", "--as", f"as-listed-{value.decode()}")
        assert terminal.run("restore", str(folder), *options) == 0
        assert name in terminal.stderr
    assert terminal.run("backup", "list", str(folder), "--json") == 0
    assert [("damaged" in entry) for entry in terminal.document()] == [False, True, False]


def test_manifest_path_is_rejected_where_a_backup_folder_is_expected(
    terminal: Terminal, folder: Path
) -> None:
    manifest = next(folder.glob("2*.json"))
    assert terminal.run("restore", str(manifest), "--at", "2026-10-26") == 2
    assert terminal.run("backup", "list", str(manifest)) == 2


def test_durations_require_a_unit_and_times_default_to_local_zone() -> None:
    assert (Duration("90min"), Duration("1h"), Duration("30 d")) == (5400, 3600, 30 * 86_400)
    for text in ("", "1", "0h", "-1h", "1.5h", "1month", "h"):
        with pytest.raises(ValueError, match="90min"):
            Duration(text)
    assert Moment("2026-12-20 10:14") == Moment("2026-12-20T09:14Z")


def test_keep_option_removes_older_backups(
    terminal: Terminal, cluster: Cluster, folder: Path
) -> None:
    set_cluster_time(cluster, datetime.now().astimezone())
    assert terminal.run("backup", str(folder), "--keep", "4w") == 0
    assert "3 older backups removed" in terminal.stderr
    [remaining] = folder.glob("2*.json")
    assert remaining.name in terminal.stdout.decode()
    assert terminal.run("backup", "verify", str(folder)) == 0
