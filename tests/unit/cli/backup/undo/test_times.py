"""``kvorum undo`` with times that have no date."""

import time
from datetime import datetime

import pytest

from kvorum.cli.backup.undo import command
from kvorum.cli.backup.undo.times import PeriodTime
from kvorum.errors import SettingsInvalid
from tests.support.mentions import assert_mentions


@pytest.fixture(autouse=True)
def _berlin():
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


def local(text):
    return datetime.fromisoformat(f"2026-{text}").astimezone()


@pytest.fixture
def period(monkeypatch):
    def resolve(now, since, until):
        monkeypatch.setattr(command, "now_in_utc", lambda: local(now))
        return command._period(PeriodTime(since), until and PeriodTime(until), False)

    return resolve


@pytest.mark.parametrize(
    ("now", "since", "until", "start", "end"),
    [
        ("12-20 15:00", "14:30", None, "12-20 14:30", "12-20 15:00:01"),
        ("12-20 23:00", "00:30:59", "14:40", "12-20 00:30:59", "12-20 14:40"),
        ("12-20 00:10", "23:50", "00:05", "12-19 23:50", "12-20 00:05"),
        ("12-20 09:00", "23:50", "23:55", "12-19 23:50", "12-19 23:55"),
        ("12-20 00:30", "23:10Z", "23:20Z", "12-20 00:10", "12-20 00:20"),
        ("12-20 09:00", "2026-12-19 14:30", "14:40", "12-19 14:30", "12-19 14:40"),
        ("10-25 09:00", "01:30", "03:30", "10-25 01:30+02:00", "10-25 03:30+01:00"),
    ],
)
def test_time_without_a_date_means_its_recent_occurrence(period, now, since, until, start, end):
    assert period(now, since, until) == (local(start), local(end))


@pytest.mark.parametrize(
    ("now", "since", "until", "named"),
    [
        ("12-20 13:40", "14:30", None, ["future", "2026-12-19 14:30"]),
        ("12-20 15:00", "14:30", "15:30", ["2026-12-20 15:30", "future"]),
        ("12-20 15:00", "14:30", "14:20", ["2026-12-20 14:20", "later"]),
        ("12-20 15:00", "2026-12-19 14:30", "14:40", ["2026-12-19 14:40", "2026-12-20 14:40"]),
        ("12-20 15:00", "2026-12-19 14:30:10", "14:30", ["next day", "2026-12-20 14:30"]),
        ("12-20 09:00", "2026-12-19 14:30", "02:40", ["next day", "2026-12-20 02:40"]),
        ("10-25 09:00", "02:30", None, ["02:30+02:00", "02:30+01:00"]),
        ("03-29 09:00", "02:30", None, ["--since", "does not exist"]),
    ],
)
def test_doubtful_time_without_a_date_is_refused(period, now, since, until, named):
    with pytest.raises(SettingsInvalid) as caught:
        period(now, since, until)
    assert_mentions(str(caught.value), *named)


@pytest.mark.parametrize("text", ["2:30", "02:30pm", "25:00", "14:"])
def test_time_of_day_needs_the_24_hour_clock(text):
    with pytest.raises(ValueError, match="24-hour"):
        PeriodTime(text)


def test_undo_with_times_of_day_reverts_the_period_and_shows_their_dates(client, incident):
    table = client.table("default")
    table.put("k", b"good")
    with incident.period():
        table.set("k", b"bad")
    since, until = incident.since.astimezone(), incident.until.astimezone()
    times = ("--since", str(since.time()), "--until", str(until.time()))
    result = incident.run("-t", "default", "--yes", *times)
    assert (result.code, table.get("k").value) == (0, b"good")
    assert_mentions(result.err, f'"{since}"', f'"{until}"')
