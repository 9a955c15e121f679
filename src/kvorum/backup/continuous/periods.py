"""Restorable periods, the gaps between them, and the causes of gaps."""

from datetime import UTC, datetime, timedelta
from enum import StrEnum
from typing import Final, NamedTuple

EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
MICROSECOND: Final = timedelta(microseconds=1)


def time_of(microseconds: int) -> datetime:
    return EPOCH + microseconds * MICROSECOND


def microseconds_of(time: datetime) -> int:
    return (time - EPOCH) // MICROSECOND


def round_down(time: datetime) -> datetime:
    return time.replace(microsecond=0)


def round_up(time: datetime) -> datetime:
    return round_down(time + 999_999 * MICROSECOND)


def local_text(moment: datetime) -> str:
    """Format a time in the local time zone with its offset, in a form that commands accept."""
    return moment.astimezone().isoformat(" ", "seconds")


class GapCause(StrEnum):
    """Why a time cannot be restored. The values are stored, and are part of ``--json``."""

    # The reasons why a node does not count. A gap shows the first that applies to any node.
    # Compatibility with data of 4d77673: only its backups record this cause.
    TOO_OLD = "node_too_old"
    NO_LOG = "memory_engine"
    UNREACHABLE = "nodes_unreachable"
    LAGGING = "log_backlog"
    MEMBERSHIP = "membership_changed"
    LOG_BROKEN = "log_broken"
    NOT_IN_BASE = "base_incomplete"
    UNDRAINED = "raft_unapplied"

    DATA_LOST = "data_lost"  # Stored as ``Verdict.is_data_loss``.
    NO_BASE = "no_base"
    FAILOVER = "failover"
    NOT_POLLED = "not_polled"
    CLOCK = "clock_set_back"
    FILE_MISSING = "file_missing"
    NO_SPACE = "no_temporary_space"
    BEFORE_FIRST = "before_first_point"
    NOT_SAVED = "not_saved"
    FUTURE = "future"

    def describe(self, nodes: tuple[str, ...] = ()) -> str:
        names = f" (missing nodes: {', '.join(nodes)})" if nodes else ""
        return _DESCRIPTIONS[self] + names


_DESCRIPTIONS: Final = {
    GapCause.TOO_OLD: "nodes run an earlier release, which cannot send its write-ahead log",
    GapCause.NO_LOG: "nodes use the memory engine, which has no write-ahead log",
    GapCause.UNREACHABLE: "nodes did not respond in time, or refused the request",
    GapCause.LAGGING: "the nodes' logs had not been fetched yet",
    GapCause.MEMBERSHIP: "nodes joined or left after the base backup began",
    GapCause.LOG_BROKEN: "nodes crashed or discarded their logs after the base backup began",
    GapCause.NOT_IN_BASE: "nodes were unavailable or catching up during the base backup",
    GapCause.UNDRAINED: "replicas of atomic tables were electing a leader or catching up",
    GapCause.DATA_LOST: "the cluster lost data, because most replicas of a partition were lost",
    GapCause.NO_BASE: "no base backup had finished",
    GapCause.FAILOVER: "a failover or a topology recovery required a new base backup",
    GapCause.NOT_POLLED: (
        "the backup service was stopped or delayed, could not write to its location, or its clock "
        "jumped ahead"
    ),
    GapCause.CLOCK: "the backup service's clock was set back, so these times occurred twice",
    GapCause.FILE_MISSING: "a log file or a base backup is missing",
    GapCause.NO_SPACE: "the folder for temporary files (TMPDIR) is full or cannot be written",
    GapCause.BEFORE_FIRST: "it is before the first restore point",
    GapCause.NOT_SAVED: "it is after the last restore point that has been saved",
    GapCause.FUTURE: "it is in the future",
}


class Period(NamedTuple):
    """A period in which every time can be restored, including both ends."""

    start: datetime
    end: datetime

    def in_whole_seconds(self) -> "Period | None":
        """Round both ends inward. Return None if the period contains no whole second."""
        start, end = round_up(self.start), round_down(self.end)
        return Period(start, end) if start <= end else None


class Gap(NamedTuple):
    """A period in which at least one table cannot be restored, including both ends."""

    start: datetime
    end: datetime
    cause: GapCause
    nodes: tuple[str, ...] = ()
