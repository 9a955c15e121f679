"""Parses times and durations on the command line."""

import re
from datetime import UTC, datetime, timedelta
from typing import Final, Self

from kvorum.backup.continuous.periods import local_text as local_text
from kvorum.backup.stores.files import BACKUP_NAME

UNITS: Final = {"s": 1, "min": 60, "m": 60, "h": 3600, "d": 86_400, "w": 604_800}
DURATION: Final = re.compile(rf"([0-9]{{1,6}}) ?({'|'.join(UNITS)})")


class Moment(float):
    """A Unix timestamp, parsed from local time (``2026-12-20 10:14``) or a time with an offset."""

    def __new__(cls, text: str) -> Self:
        try:
            parsed = datetime.fromisoformat(text)
            first, second = (parsed.replace(fold=fold).astimezone() for fold in (0, 1))
        except (ValueError, OverflowError):
            raise ValueError(
                'must be a local time such as "2026-12-20 10:14", or a time with a UTC offset '
                "such as 2026-12-20T10:14+01:00"
            ) from None
        if parsed.tzinfo is None and first.replace(tzinfo=None) != parsed:
            raise ValueError(
                "this local time does not exist, because the clocks were put forward (for "
                "example for daylight saving time)"
            )
        if first.astimezone(UTC) != second.astimezone(UTC):
            alternatives = " or ".join(
                candidate.isoformat(" ", "minutes") for candidate in (first, second)
            )
            raise ValueError(
                "this local time is ambiguous, because the clocks were put back; "
                f"specify {alternatives}"
            )
        return super().__new__(cls, first.timestamp())

    @property
    def time(self) -> datetime:
        return datetime.fromtimestamp(self, UTC)


class BackupChoice(str):
    """A backup, chosen by its name as ``kvorum backup list`` shows it, or by a ``Moment``."""

    at: datetime | str

    def __new__(cls, text: str) -> Self:
        choice = super().__new__(cls, text)
        # Try the text as a backup's name before parsing it as a time. A name is also a valid time,
        # but it is the time when the backup began, and choosing by that time could select an
        # earlier backup.
        name = text.strip().rpartition("/")[2].removesuffix(".json")
        choice.at = name if BACKUP_NAME.fullmatch(name) else Moment(text).time
        return choice


class Duration(float):
    """A duration in seconds, parsed from text such as ``90min``, ``1h`` or ``30d``."""

    # If the duration was typed with the unit ``m`` or ``M``, the number before the unit. Otherwise
    # 0. kvorum reads that unit as minutes, but other backup tools read it as months.
    ambiguous_count: int

    def __new__(cls, text: str) -> Self:
        match = DURATION.fullmatch(text.strip().lower())
        if match is None or not int(match[1]):
            raise ValueError("must be a duration such as 90min, 1h, 30d or 4w")
        duration = super().__new__(cls, int(match[1]) * UNITS[match[2]])
        duration.ambiguous_count = int(match[1]) if match[2] == "m" else 0
        return duration

    @property
    def delta(self) -> timedelta:
        return timedelta(seconds=self)
