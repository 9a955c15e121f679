"""The one table of the conditions that make a replica unfit, and of what each of them forbids.

A node that is alive and reachable can still be unfit for some of its work, mostly because of its
disk. Code asks ``Conditions.find`` whether an action is forbidden, instead of testing a flag. A
node also reports its conditions in its status, so that nobody else has to derive them.

Requests cannot afford to run detectors. Whenever a condition changes, ``Conditions`` therefore
derives the list ``forbidden``, which has the forbidden actions of each partition as one integer.
Gets, puts, Raft, anti-entropy and hinted handoff test their own bit in that list.

To add a condition, add its row, its detection (``Conditions.detect`` in ``detection.py`` or in a
feature), a call of ``Conditions.changed`` wherever it begins or ends, and its scenario in
``tests/simulation/disks/test_conditions.py``. No request path needs to change.

Some conditions are **polled** instead, because they change in the middle of a request, or have
exceptions: a full disk still accepts deletes. They count for ``find`` and for the status, but on
the request path the component that has them enforces them, as the store does by refusing a write.
"""

from collections.abc import Callable, Iterable
from enum import Enum

from kvorum.base.quantities import counted
from kvorum.protocol.replicas.actions import (
    ALL_REQUESTS,
    APPEND,
    CAMPAIGN,
    CHOOSE_TOPOLOGY,
    EXACT_READ,
    FIRST_VOTE,
    HAND_OVER,
    LEAD,
    MAJORITY,
    RAFT,
    READ_QUORUM,
    REPORT,
    SYNC,
    VOUCH,
    WRITE,
    with_consequences,
)
from kvorum.wire.messages import Restriction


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
    # The replica is catching up, and may lack even its synced writes (``synced_writes.py``).
    MISSING_DATA = EXACT_READ, "has not received the data of {partitions} yet"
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
    # The node has just restarted, and an owner that could reveal a rollback has not responded.
    UNCONFIRMED_START = (
        RAFT,
        "has restarted, and waits for an owner before it votes in {partitions}",
    )
    # The reserve is nearly used up too, and the other owners have a majority without this node.
    DISK_EXHAUSTED = CAMPAIGN | LEAD | APPEND, "has no space for the Raft logs of {partitions}"
    # The wall clock would decide when values expire.
    CLOCK_IN_DOUBT = CAMPAIGN, "is checking its clock"
    UNREADABLE_LOG = RAFT, "cannot read the Raft logs of {partitions}"
    # The replica may have forgotten votes and entries, and has yet to catch up with a leader.
    NON_VOTING = MAJORITY | REPORT, "cannot vote in {partitions} yet"
    NO_MAJORITY = CAMPAIGN | APPEND, "cannot reach a majority in {partitions}"
    # After a failover, another owner may have newer records (``features/atomic/takeover.py``).
    TAKING_OVER = CAMPAIGN | REPORT, "is comparing {partitions} with their owners after a failover"
    # The node has just found a corrupt record as the leader.
    CORRUPT_RECORD = CAMPAIGN | LEAD, "is repairing corrupt records in {partitions}"


def restriction_of(condition: Condition, reason: str, count: int, bitmap: bytes) -> Restriction:
    """Describe a condition in ``count`` partitions. An empty ``bitmap`` means the whole node."""
    forbids, text = condition.value
    partitions = counted(count, "partition")
    text = text.format(reason=reason, partitions=partitions)
    return Restriction(condition.name.lower(), forbids, bitmap, text)


class _Detector:
    __slots__ = ("applies", "condition", "forbids", "is_of_node")

    def __init__(
        self, condition: Condition, forbids: int, applies: Callable[[int], bool], of_node: bool
    ) -> None:
        self.condition = condition
        self.forbids = forbids
        self.applies = applies
        self.is_of_node = of_node


class Conditions:
    """Finds the conditions that apply to this node."""

    __slots__ = ("_bitmap", "_derived", "_detectors", "forbidden", "reason")

    def __init__(
        self,
        forbidden: list[int],
        bitmap: Callable[[Iterable[int]], bytes],
        reason: Callable[[], str],
    ) -> None:
        """``bitmap`` encodes a set of partitions, and ``reason`` says why writes are refused."""
        # For each partition, the actions that the conditions other than the polled ones forbid.
        self.forbidden = forbidden
        self._bitmap = bitmap
        self.reason = reason
        self._detectors: list[_Detector] = []
        self._derived: list[_Detector] = []  # Those of which ``forbidden`` is derived.

    def detect(
        self, condition: Condition, applies: Callable[[int], bool], of_node: bool = False
    ) -> None:
        """Register the test of a condition. It takes a partition, which ``of_node`` ignores."""
        detector = _Detector(condition, with_consequences(condition.value[0]), applies, of_node)
        self._detectors.append(detector)
        self._derived.append(detector)
        for partition in range(len(self.forbidden)):
            if applies(partition):
                self.forbidden[partition] |= detector.forbids

    def poll(
        self, condition: Condition, applies: Callable[[int], bool], of_node: bool = False
    ) -> None:
        """Like ``detect``, for a condition that its own component enforces on the request path."""
        self._detectors.append(_Detector(condition, condition.value[0], applies, of_node))

    def changed(self, partition: int = -1) -> None:
        """Derive the forbidden actions of a partition again, or by default those of all."""
        if partition < 0:
            for number in range(len(self.forbidden)):
                self.changed(number)
            return
        actions = 0
        for detector in self._derived:
            if detector.applies(partition):
                actions |= detector.forbids
        self.forbidden[partition] = actions

    def refusal(self, action: int, partition: int) -> str:
        """Return why an action is forbidden in a partition, for the response to a request."""
        condition = self.find(action, partition)
        if condition is None:
            return "this node cannot serve the partition now"
        return f"this node {restriction_of(condition, self.reason(), 1, b'').text}"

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
                one = restriction_of(detector.condition, self.reason(), len(hits), bitmap)
                one.forbids = detector.forbids
                found.append(one)
        return found
