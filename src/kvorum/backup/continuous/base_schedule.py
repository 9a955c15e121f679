"""Decides when the backup service makes a new base backup."""

from datetime import timedelta
from typing import Final

from kvorum.backup.continuous.coverage import can_improve
from kvorum.backup.continuous.follower import Poll
from kvorum.backup.continuous.log_file import Base, BaseId
from kvorum.backup.continuous.log_reader import StoredLog
from kvorum.backup.formats.manifest import BackupTable
from kvorum.base.backoff import Backoff
from kvorum.base.durations import DAY_US

FAILED_BASE_PAUSE_MAX_US: Final = 3_600_000_000
LONGEST_PAUSE_IN_GAP_US: Final = 60_000_000
LONGEST_KEEP: Final = timedelta(days=35)  # A longer --keep does not make bases rarer.
LOG_FILES_MAX: Final = 20_000  # Limits the requests of a restore. A merged file counts as one.


def has_outgrown(log: list[StoredLog], base_bytes: int) -> bool:
    """Return whether the log of a base is large enough to justify a new base."""
    return len(log) >= LOG_FILES_MAX or sum(file.size for file in log) >= base_bytes


class BaseSchedule:
    """A base is due when the log justifies it, or when the newest base cannot use some node's log.

    A few changed keys touch most Merkle tree leaves, so a base is often a full copy. Waiting until
    the log is as large as the base keeps the space proportional to the changes.

    While a node is catching up or partitions are moving, each new base is soon outdated too, so
    the pauses between such bases grow.
    """

    def __init__(
        self, interval_us: int | None, first_pause_us: int, keep: timedelta | None = None
    ) -> None:
        """With ``interval_us``, bases are made at that interval, whatever the size of the log."""
        self._shortest_us = interval_us or DAY_US
        # A log can only be pruned with its base. With the additional day, the oldest base has
        # expired before a third one is made.
        kept_days = min(keep or LONGEST_KEEP, LONGEST_KEEP).days
        self.longest_us = interval_us or (kept_days + 1) * DAY_US
        self.outgrown: BaseId | None = None  # The base whose log was found to have outgrown it.
        self._backoff = Backoff(first_pause_us, min(self._shortest_us, FAILED_BASE_PAUSE_MAX_US))
        self._ended_at = 0
        self._pause_us = 0

    def is_due(self, bases: list[Base], poll: Poll, is_in_gap: bool, now: int) -> bool:
        """Return whether to begin a base at this poll. ``now`` is on the monotonic clock."""
        if not poll.answers:
            return False
        is_recent = bool(bases) and self.is_recent(bases[-1], poll.ended_us, poll.catalog.tables)
        if is_recent and not can_improve(bases[-1], poll):
            self._backoff.reset()
            self._pause_us = 0
            return False
        pause_us = min(self._pause_us, LONGEST_PAUSE_IN_GAP_US) if is_in_gap else self._pause_us
        return now >= self._ended_at + pause_us

    def is_recent(self, base: Base, time_us: int, tables: list[BackupTable]) -> bool:
        """Return whether it is too early to replace a base that can use every node's log."""
        # The points of a base are judged by the lowest write quorum that a table has had since.
        has_raised_quorum = any(
            table["w"] > base.lowest_w.get(bytes.fromhex(table["id"]), table["w"])
            for table in tables
        )
        is_justified = has_raised_quorum or base.id == self.outgrown
        return abs(time_us - base.began_us) < (
            self._shortest_us if is_justified else self.longest_us
        )

    def on_ended(self, now: int) -> None:
        """Record that a base has finished or failed."""
        self._ended_at, self._pause_us = now, self._backoff.next_pause_us()
