"""Turns ``--since`` and ``--until`` of an undo into moments. Either may be a time without a date.

A wrong day would revert a whole day of correct writes, so a doubtful time is refused, with the
complete times that it could mean.
"""

import re
from datetime import date, datetime, time, timedelta
from typing import Final, Self

from kvorum.cli.framework.time_arguments import Moment
from kvorum.errors import SettingsInvalid

DAY: Final = timedelta(days=1)


class PeriodTime(str):
    """One end of a period as it was typed: a ``Moment``, or a time of day such as ``14:30``."""

    parsed: Moment | time

    def __new__(cls, text: str) -> Self:
        typed = super().__new__(cls, text)
        typed.parsed = _time_of_day(text) if re.match(r"[0-9]{1,2}:", text) else _moment(text)
        return typed


def _time_of_day(text: str) -> time:
    try:
        return time.fromisoformat(text)
    except ValueError:
        # This includes 2:30, which people also write for the afternoon.
        raise ValueError(
            "a time of day needs the 24-hour clock and two digits for the hour, as in 02:30 or "
            "14:30:59"
        ) from None


def _moment(text: str) -> Moment:
    try:
        day = date.fromisoformat(text)
    except ValueError:
        return Moment(text)
    raise ValueError(f'a date could mean its start or its end; add a time, as in "{day} 14:30"')


def start_moment(since: PeriodTime, now: datetime) -> datetime:
    """Return the moment of ``--since``. A time of day is today's, or else that of last night."""
    if isinstance(since.parsed, Moment):
        return since.parsed.time
    clock = _clock_reading(now, since.parsed)
    latest = _latest_occurrence(since.parsed, clock)
    # A time that is closer to today's future than to yesterday may be from another time zone.
    if latest.date() != clock.date() and clock - latest > DAY / 2:
        raise SettingsInvalid(
            f"--since {since}: today, this time is still in the future; it is now "
            f'{clock:%H:%M:%S} in that time zone. For yesterday, write "{latest.date()} {since}"'
        )
    return _on_day("--since", latest.date(), since)


def end_moment(until: PeriodTime, start: datetime, now: datetime) -> datetime:
    """Return the moment of ``--until``. A time of day must occur only once after the start."""
    if isinstance(until.parsed, Moment):
        return until.parsed.time
    began = _clock_reading(start, until.parsed)
    first = _latest_occurrence(until.parsed, began) + DAY
    latest = _latest_occurrence(until.parsed, _clock_reading(now, until.parsed))
    if latest > first:
        raise SettingsInvalid(
            f"--until {until}: this time has occurred on several days after --since; add the "
            f'date, as in "{first.date()} {until}" or "{latest.date()} {until}"'
        )
    # A slip such as "--since 14:30:10 --until 14:30" would otherwise cover a whole day.
    if latest == first and first.date() != began.date() and first - began > DAY / 2:
        raise SettingsInvalid(
            f"--until {until}: on the day of --since, this time is not later than --since. If you "
            f'mean the next day, write "{first.date()} {until}"'
        )
    # If it has not occurred at all, the caller refuses it as too early or too late for that day.
    return _on_day("--until", first.date() if latest == first else began.date(), until)


def _clock_reading(moment: datetime, time_of_day: time) -> datetime:
    """Return what a clock shows at a moment, in the time zone of ``time_of_day``."""
    return moment.astimezone(time_of_day.tzinfo).replace(tzinfo=None)


def _latest_occurrence(time_of_day: time, clock: datetime) -> datetime:
    on_same_day = datetime.combine(clock.date(), time_of_day, tzinfo=None)
    return on_same_day if on_same_day <= clock else on_same_day - DAY


def _on_day(option: str, day: date, typed: PeriodTime) -> datetime:
    try:
        return Moment(f"{day} {typed}").time
    except ValueError as error:  # The clocks were changed at that time.
        raise SettingsInvalid(f"{option} {typed}: {error}") from None
