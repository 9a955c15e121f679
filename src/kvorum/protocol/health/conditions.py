"""The one table of the conditions that make a replica unfit, and of what each of them forbids.

A node that is alive and reachable can still be unfit for some of its work, mostly because of its
disk. Code asks ``Conditions.find`` whether an action is forbidden, instead of testing a flag. A
node also reports its conditions in its status, so that nobody else has to derive them.

For speed, gets, puts and anti-entropy read the flat lists of ``Partitions``, and Raft uses
``RaftGroups.is_reliable`` and ``open_to_follow``. A test compares them with this table.

To add a condition, add its row, its detection (``detection.py``, or the feature's call of
``Conditions.detect``), and its scenario in ``tests/simulation/disks/test_conditions.py``.
"""

from collections.abc import Callable, Iterable
from enum import Enum
from typing import Final

from kvorum.wire.messages import Restriction

# The actions that a condition can forbid. Statuses contain these bits, so they must not change.
READ: Final = 1  # Serve reads at all.
READ_QUORUM: Final = 1 << 1  # Count toward a read quorum.
WRITE: Final = 1 << 2  # Accept new data. A node that cannot is not ready for clients.
SYNC: Final = 1 << 3  # Sync accepted writes. No fallback node stands in for a node that cannot.
HAND_OVER: Final = 1 << 4  # Give records to peers.
VOUCH: Final = 1 << 5  # Tell a damaged peer that it may give up its files.
CHOOSE_TOPOLOGY: Final = 1 << 6  # Vote on the next topology.
VOTE: Final = 1 << 7  # Vote in Raft elections, and accept entries.
FIRST_VOTE: Final = 1 << 8  # Vote for a log's first leader.
MAJORITY: Final = 1 << 9  # Count toward a majority. Other votes count only if they are unanimous.
CAMPAIGN: Final = 1 << 10
LEAD: Final = 1 << 11  # An owner that cannot lead passes requests on, instead of holding them.
APPEND: Final = 1 << 12  # A leader that cannot append steps down at the next write.
REPORT: Final = 1 << 13  # Count toward the majority of a read that has no leader.
RAFT: Final = VOTE | FIRST_VOTE | MAJORITY | CAMPAIGN | LEAD | REPORT
ALL_REQUESTS: Final = READ | READ_QUORUM | WRITE | RAFT
# A status reports the conditions that forbid any of these actions.
REPORTED: Final = READ | READ_QUORUM | WRITE | SYNC | VOTE | MAJORITY | LEAD


class Condition(Enum):
    """Each value has the forbidden actions, and a description that follows the node's name."""

    # The node's region was declared lost.
    FENCED = ALL_REQUESTS | HAND_OVER, "refuses writes: {reason}"
    # A write to the disk has failed, or the storage engine is unavailable.
    STORAGE_FAULT = WRITE | RAFT | APPEND | VOUCH | CHOOSE_TOPOLOGY, "refuses writes: {reason}"
    # The write buffer is full until a flush has finished.
    SLOW_FLUSH = WRITE | RAFT & ~LEAD | APPEND | CHOOSE_TOPOLOGY, "refuses writes: {reason}"
    # Only the reserve is left, which is kept for deletes and for the cluster's own records.
    DISK_FULL = WRITE, "refuses writes: {reason}"
    HUNG_DISK = (
        SYNC | MAJORITY | CAMPAIGN | LEAD,
        "has a disk that hangs, so its writes are not durable; check the disk",
    )
    # The replica may have missed a removal of tombstones, so it may contain deleted values.
    UNVERIFIED = ALL_REQUESTS | HAND_OVER, "does not serve {partitions} yet"
    CATCHING_UP = READ_QUORUM | REPORT, "is catching up in {partitions}"
    # The replica is catching up, and is also non-voting. A log's first leader would take its vote
    # as a sign that data was lost.
    REFILLING = FIRST_VOTE | CAMPAIGN | LEAD, "is refilling {partitions}"
    # A leader has the last word on disputed reads, so it must have all records.
    LOST_RECORDS = CAMPAIGN | LEAD, "has lost records of {partitions} to damage"
    DAMAGED_AND_BEHIND = VOUCH, "has damaged files too"
    INCOMPLETE = VOUCH, "has not received all of its data yet"
    CORRUPT_CHANGE = VOUCH, "has corrupt changes that it may need from this node"
    # Damage may have cost the node a topology that only an unreachable owner still has.
    LOST_STATE = CHOOSE_TOPOLOGY, "may have lost its latest state"
    # The data directory is a copy, and an owner has yet to confirm that the copy is current.
    UNCONFIRMED_COPY = RAFT, "cannot vote in {partitions}, because its data directory is a copy"
    # The reserve is nearly used up too, and the other owners have a majority without this node.
    DISK_EXHAUSTED = CAMPAIGN | LEAD | APPEND, "has no space for the Raft logs of {partitions}"
    # The wall clock would decide when values expire.
    CLOCK_IN_DOUBT = CAMPAIGN, "is checking its clock"
    UNREADABLE_LOG = RAFT, "cannot read the Raft logs of {partitions}"
    # The replica may have forgotten votes and entries, and has yet to catch up with a leader.
    NON_VOTING = MAJORITY | REPORT, "cannot vote in {partitions} yet"
    NO_MAJORITY = CAMPAIGN | APPEND, "cannot reach a majority in {partitions}"
    # The node has just found a corrupt record as the leader.
    CORRUPT_RECORD = CAMPAIGN | LEAD, "is repairing corrupt records in {partitions}"


def restriction_of(condition: Condition, reason: str, count: int, bitmap: bytes) -> Restriction:
    """Describe a condition in ``count`` partitions. An empty ``bitmap`` means the whole node."""
    forbids, text = condition.value
    partitions = f"{count:,} partition{'' if count == 1 else 's'}"
    text = text.format(reason=reason, partitions=partitions)
    return Restriction(condition.name.lower(), forbids, bitmap, text)


class _Detector:
    __slots__ = ("applies", "condition", "forbids", "is_of_node")

    def __init__(self, condition: Condition, applies: Callable[[int], bool], of_node: bool) -> None:
        self.condition = condition
        self.forbids: int = condition.value[0]
        self.applies = applies
        self.is_of_node = of_node


class Conditions:
    """Finds the conditions that apply to this node."""

    __slots__ = ("_bitmap", "_detectors", "reason")

    def __init__(self, bitmap: Callable[[Iterable[int]], bytes], reason: Callable[[], str]) -> None:
        """``bitmap`` encodes a set of partitions, and ``reason`` says why writes are refused."""
        self._bitmap = bitmap
        self.reason = reason
        self._detectors: list[_Detector] = []

    def detect(
        self, condition: Condition, applies: Callable[[int], bool], of_node: bool = False
    ) -> None:
        """Register the test of a condition. It takes a partition, which ``of_node`` ignores."""
        self._detectors.append(_Detector(condition, applies, of_node))

    def find(
        self, actions: int, partition: int = -1, excused: Condition | None = None
    ) -> Condition | None:
        """Return a condition other than ``excused`` that forbids one of the actions, or None.

        Without a partition, only the conditions of the whole node are examined.
        """
        for detector in self._detectors:
            if (
                detector.forbids & actions
                and (partition >= 0 or detector.is_of_node)
                and detector.condition is not excused
                and detector.applies(partition)
            ):
                return detector.condition
        return None

    def has(self, condition: Condition, partition: int = -1) -> bool:
        """Return whether one condition applies, for code that works toward ending it."""
        return any(one.condition is condition and one.applies(partition) for one in self._detectors)

    def restrictions(self, actions: int, partitions: list[int]) -> list[Restriction]:
        """Describe the conditions that forbid one of the actions on this node or in a partition."""
        found: list[Restriction] = []
        for detector in self._detectors:
            examined = [-1] if detector.is_of_node else partitions
            if detector.forbids & actions and (hits := list(filter(detector.applies, examined))):
                bitmap = b"" if detector.is_of_node else self._bitmap(hits)
                found.append(restriction_of(detector.condition, self.reason(), len(hits), bitmap))
        return found
