"""The commands for a location with a continuous backup, and the input that they refuse."""

import json
from contextlib import closing
from pathlib import Path
from shutil import copytree
from types import SimpleNamespace

import pytest

from kvorum.backup.continuous.log_file import log_name, pack_log_file
from kvorum.backup.continuous.log_reader import LogFiles
from kvorum.backup.continuous.periods import GapCause, local_text
from kvorum.backup.continuous.timeline import Timeline
from kvorum.backup.creation.create import make_backup
from kvorum.backup.repository import backups_in
from kvorum.testing import Cluster
from tests.support.command_line import kvorum
from tests.support.continuous_backup import SECOND, START, SteppedService


@pytest.fixture(scope="module")
def history(tmp_path_factory):
    """A one-time backup with the value 0, a log with 1 and 2, a gap, and a new base with 3."""
    folder = tmp_path_factory.mktemp("history")
    with Cluster() as cluster, closing(SteppedService(cluster, folder)) as backup:
        table = backup.client.table("default")
        table.set("k", b"0")
        times = [make_backup(backup.client, folder, "", now=backup.now)[1].ended]
        cluster.sleep(3)
        for value in (b"1", b"2"):
            table.set("k", value)
            times.append(backup.mark())
        file = log_name(backup.timeline().point_at(times[2], backup.now()).file)
        cluster.kill("bc", at_once=True)
        gap = backup.now() + 2 * SECOND
        backup.run(5)
        cluster.start("bc")
        table.set("k", b"3")
        times.append(backup.mark())
        backup.mark()
    return SimpleNamespace(folder=folder, times=times, gap=gap, file_of_2=file)


@pytest.fixture
def restore(cluster, history, tmp_path, monkeypatch):
    """Restores a copy of the history in "backup". Returns the value, or else the failed result."""
    copytree(history.folder, tmp_path / "backup")
    monkeypatch.chdir(tmp_path)
    client = cluster.client()

    def restore(at=None, *options):
        before = client.tables()
        name = f"copy-{len(before)}"
        at_option = () if at is None else ("--at", str(at))
        result = kvorum("restore", "backup", "-t", "default", "--as", name, *at_option, *options)
        assert len(client.tables()) == len(before) + (result.code == 0)
        return result if result.code else client.table(name)["k"]

    return restore


def listed(kind):
    entries = json.loads(kvorum("backup", "list", "backup", "--json").out)
    return [entry[kind] for entry in entries if kind in entry]


def test_restore_chooses_among_restore_points_and_earlier_backups(history, restore):
    assert [restore(time) for time in history.times] == [b"0", b"1", b"2", b"3"]
    assert restore() == b"3"
    assert restore(backups_in(history.folder)[1].name) == b"1"


def test_list_shows_periods_whose_ends_are_accepted_and_gaps_with_causes(restore):
    ends = [period[end] for period in listed("period") for end in ("from", "to")]
    assert [restore(time) for time in ends] == [b"1", b"2", b"3", b"3"]
    gap = listed("gap")[0]
    assert (gap["from"], gap["cause"], gap["nodes"]) == (ends[1], "nodes_unreachable", ["b", "c"])
    assert GapCause.UNREACHABLE.describe(("b", "c")) in kvorum("backup", "list", "backup").out


def test_time_that_cannot_be_restored_is_refused_with_the_nearest_times(history, restore):
    first, second = [period.in_whole_seconds() for period in Timeline(history.folder).periods()]
    for time, cause, nearest in [
        (START - SECOND, GapCause.BEFORE_FIRST, [first.start]),
        (history.gap, GapCause.UNREACHABLE, [first.end, second.start]),
        (second.end + SECOND, GapCause.NOT_SAVED, [second.end]),
        ("2999-01-01 10:00", GapCause.FUTURE, [second.end]),
    ]:
        result = restore(time)
        assert result.code == 2
        assert all(text in result.err for text in [cause.describe(), *map(local_text, nearest)])
    assert restore(history.gap, "--incomplete") == b"2"


@pytest.mark.parametrize("damage", ["missing", "empty", "replaced", 4, 9, 40, -1])
def test_damaged_log_file_is_named_and_affects_only_the_times_that_need_it(
    history, restore, damage
):
    file = Path("backup", history.file_of_2)
    data = bytearray(file.read_bytes())
    if damage == "missing":
        file.unlink()
        assert listed("gap")[0]["cause"] == "file_missing"
    elif isinstance(damage, str):
        file.write_bytes(b"" if damage == "empty" else Path("backup", log_name(1)).read_bytes())
    else:
        data[damage] ^= 0x10
        file.write_bytes(data)
    verified = kvorum("backup", "verify", "backup")
    assert (verified.code, file.name in verified.err) == (1, True)
    assert file.name in restore(history.times[2]).err
    assert [restore(history.times[1]), restore()] == [b"1", b"3"]


def test_verify_finds_a_valid_file_from_another_chain(restore):
    assert kvorum("backup", "verify", "backup").code == 0
    header = LogFiles(Path("backup")).header(2)
    Path("backup", log_name(2)).write_bytes(pack_log_file(header, [])[0])
    result = kvorum("backup", "verify", "backup")
    assert (result.code, Path(log_name(3)).name in result.err) == (1, True)


def test_verify_checks_the_bases_of_older_periods(restore):
    data = backups_in(Path("backup"))[1].with_suffix(".data")
    data.write_bytes(b"")
    result = kvorum("backup", "verify", "backup")
    assert (result.code, data.name in result.err) == (1, True)


@pytest.mark.parametrize("is_last", [True, False])
def test_restore_of_the_newest_state_never_falls_back_silently(restore, is_last):
    *_, previous, last = sorted(Path("backup/log").iterdir())
    if is_last:
        last.write_bytes(b"")
    else:
        previous.unlink()
    assert (last if is_last else previous).name in restore().err


def test_continuous_backup_refuses_an_ambiguous_keep_option(tmp_path):
    result = kvorum("backup", str(tmp_path / "new"), "--continuous", "--keep=6m")
    assert (result.code, "--keep" in result.err) == (2, True)


@pytest.mark.pure
def test_nodes_without_a_log_allow_only_backups_that_are_not_snapshots(
    cluster, tmp_path, monkeypatch
):
    monkeypatch.setattr("signal.signal", lambda *_: None)
    cause = GapCause.NO_LOG
    folder = tmp_path / "new"
    result = kvorum("backup", str(folder), "--continuous")
    assert (result.code, cause.describe(("a", "b", "c")) in result.err) == (2, True)
    assert not folder.exists()
    result = kvorum("backup", str(folder))
    assert (result.code, cause.describe() in result.err) == (0, True)
