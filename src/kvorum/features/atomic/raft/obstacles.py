"""The reasons why an owner of a partition cannot vote, campaign, lead or write.

An owner that is alive and reachable can still be unfit for its part in Raft, mostly because of its
disk. ``FORBIDDEN`` is the only list of these conditions and their consequences. To add a condition,
add an ``Obstacle``, its row in that table, and its test in ``Obstacles._applies``.
"""

from enum import Enum, auto
from typing import Final

from kvorum.features.atomic.raft.groups import RaftGroups
from kvorum.features.atomic.raft.log import RaftLog
from kvorum.protocol.core import Core

# A node with a corrupt record leaves the leadership to others until the record is repaired, but at
# most this long, and only once in the following interval. The others may have corrupt records too.
CORRUPT_PAUSE_US: Final = 3_000_000
CORRUPT_PAUSE_INTERVAL_US: Final = 60_000_000

# The actions that an obstacle can forbid, as bits.
VOTE: Final = 1
CAMPAIGN: Final = 2
# An owner that cannot lead passes requests to the other owners instead of waiting for an election.
LEAD: Final = 4
# A leader that cannot write steps down when it receives a write. It serves reads until then.
WRITE: Final = 8


class Obstacle(Enum):
    """A condition that limits this node's part in one Raft group."""

    # The store refuses writes, because its disk is full or its engine has failed.
    STORAGE_FAULT = auto()
    # The store refuses writes until a flush has finished.
    SLOW_FLUSH = auto()
    # The disk is nearly exhausted, and the other owners have a majority without this node.
    DISK_EXHAUSTED = auto()
    NO_MAJORITY = auto()
    NOT_OWNER = auto()
    # The data directory is a copy, and an owner has yet to confirm that the copy is current.
    UNCONFIRMED_COPY = auto()
    # The log cannot be read, so this node cannot tell whether a candidate's log is up to date.
    UNREADABLE_LOG = auto()
    # The replica is non-voting, and is still fetching records from its peers.
    CATCHING_UP = auto()
    # The syncs do not return. A vote then counts only in a unanimous election.
    HUNG_DISK = auto()
    # Damage has cost this node records that it has not fetched again yet.
    LOST_RECORDS = auto()
    # This node has just found a corrupt record as the leader, and is repairing it.
    CORRUPT_RECORD = auto()
    # This node doubts its wall clock, which would decide when values expire.
    CLOCK_IN_DOUBT = auto()


FORBIDDEN: Final[list[tuple[Obstacle, int]]] = [
    (Obstacle.NOT_OWNER, VOTE | CAMPAIGN),
    (Obstacle.STORAGE_FAULT, VOTE | CAMPAIGN | LEAD | WRITE),
    (Obstacle.SLOW_FLUSH, VOTE | CAMPAIGN | WRITE),
    (Obstacle.UNCONFIRMED_COPY, VOTE | CAMPAIGN | LEAD),
    (Obstacle.UNREADABLE_LOG, VOTE | CAMPAIGN | LEAD),
    (Obstacle.CATCHING_UP, VOTE | CAMPAIGN | LEAD),
    (Obstacle.NO_MAJORITY, CAMPAIGN | WRITE),
    (Obstacle.DISK_EXHAUSTED, CAMPAIGN | LEAD | WRITE),
    (Obstacle.HUNG_DISK, CAMPAIGN | LEAD),
    (Obstacle.LOST_RECORDS, CAMPAIGN | LEAD),
    (Obstacle.CORRUPT_RECORD, CAMPAIGN | LEAD),
    (Obstacle.CLOCK_IN_DOUBT, CAMPAIGN),
]


class Obstacles:
    """Finds the obstacles that apply to this node."""

    __slots__ = ("_core", "_corrupt_since", "_groups")

    def __init__(self, core: Core, groups: RaftGroups) -> None:
        self._core = core
        self._groups = groups
        # When a corrupt record last made this node give up each partition's leadership.
        self._corrupt_since: dict[int, int] = {}

    def find(
        self,
        action: int,
        partition: int,
        log: RaftLog | None = None,
        excused: Obstacle | None = None,
    ) -> Obstacle | None:
        """Return the first obstacle other than ``excused`` that forbids an action, or None.

        Without ``log``, the obstacles that depend on the state of the log are not examined.
        """
        for obstacle, actions in FORBIDDEN:
            if (
                actions & action
                and obstacle is not excused
                and self._applies(obstacle, partition, log)
            ):
                return obstacle
        return None

    def _applies(self, obstacle: Obstacle, partition: int, log: RaftLog | None) -> bool:
        core, groups = self._core, self._groups
        match obstacle:
            case Obstacle.STORAGE_FAULT:
                return core.store.buffer.has_storage_fault
            case Obstacle.SLOW_FLUSH:
                return not (core.store.writable or core.store.buffer.has_storage_fault)
            case Obstacle.DISK_EXHAUSTED:
                return core.space.sits_out(partition)
            case Obstacle.NO_MAJORITY:
                return bool(groups.primary_region.missing_majority(partition))
            case Obstacle.NOT_OWNER:
                return not groups.primary_region.owns(partition)
            case Obstacle.UNCONFIRMED_COPY:
                return groups.awaits_witness(partition)
            case Obstacle.UNREADABLE_LOG:
                return log is not None and not log.is_readable
            case Obstacle.CATCHING_UP:
                return (
                    log is not None and not log.is_voting and core.partitions.behind[partition] != 0
                )
            case Obstacle.HUNG_DISK:
                return core.sync_watch.hung_us > 0
            case Obstacle.LOST_RECORDS:
                return core.refills.lacks_records(partition)
            case Obstacle.CORRUPT_RECORD:
                return self._awaits_repair(partition)
            case Obstacle.CLOCK_IN_DOUBT:
                return core.clocks.is_waiting

    def must_hand_over(self, partition: int) -> bool:
        """Return whether requests should go to the other owners, because this node cannot lead.

        Such a node cannot campaign and may reject AppendEntries, so it would not learn of a leader
        by waiting.
        """
        return (
            self.find(LEAD, partition, self._groups.logs.get(partition)) is not None
            and len(self._core.ring.owners(partition)) > 1
            and not self._groups.primary_region.missing_majority(partition)
        )

    def note_corrupt_record(self, partition: int) -> bool:
        """Raise ``CORRUPT_RECORD`` if another owner is likely to serve the record.

        Return whether this node must hand over the partition.
        """
        now, since = self._core.env.now, self._corrupt_since.get(partition)
        if since is not None and now - since < CORRUPT_PAUSE_INTERVAL_US:
            return False
        self._corrupt_since[partition] = now
        if self.must_hand_over(partition):
            return True
        del self._corrupt_since[partition]
        return False

    def _awaits_repair(self, partition: int) -> bool:
        core = self._core
        since = self._corrupt_since.get(partition)
        if since is None or core.env.now - since >= CORRUPT_PAUSE_US:
            return False
        low, high = core.ring.partition_range(partition)
        return core.store.buffer.holds_damaged(low, high)
