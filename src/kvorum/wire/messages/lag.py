"""Messages that measure the replication lag between regions.

See ``protocol/anti_entropy/region_lag.py``. The messages travel between members on control
connections, and are sent only to members that announce them in ``Welcome``. Regions are
identified by their names in the topology. Each timestamp is in microseconds on the monotonic clock
of one process, and only that process interprets it.
"""

from enum import IntEnum

import msgspec

from kvorum.wire.messages import Message


class Step(IntEnum):
    """The steps, in order, that verify that one region has received all writes of another."""

    NONE = 0  # No verification is running.
    DRAIN = 1  # Source nodes deliver their hints and apply their Raft logs.
    GATHER = 2  # Source nodes send their records of moving partitions to the owners.
    COMPARE = 3  # Source owners run anti-entropy with owners in the target region.
    SYNC = 4  # Target nodes wait until everything that they have received is on disk.


class TargetState(msgspec.Struct, array_like=True, gc=False):
    """The known replication lag to one region, and the receiver's next step in measuring it."""

    region: str
    # The target region has all writes that were acknowledged at least this long before
    # ``LagProbe.reported_at``. None if the lag is unknown.
    lag: int | None
    revoked: bool  # The target region may have lost data, so earlier values of ``lag`` are void.
    step: int  # A value of ``Step``.
    # Identifies this execution of the step, so that late reports about an earlier execution can be
    # recognized.
    task: int


class LagProbe(Message, tag=64):
    """Sent to every member by the node that measures a region's replication lag (its monitor).

    The response is ``LagReport``.
    """

    sent_at: int  # The time at which the probe was sent, on the sender's monotonic clock.
    epoch: int  # The version (epoch) of the sender's topology.
    source: str  # The sender's region, whose writes are being tracked.
    # The nonce from the receiver's last ``LagReport``, or empty if there was none. The field
    # ``reported_at`` is copied from the same report.
    nonce: bytes
    reported_at: int
    targets: list[TargetState]


class TargetProgress(msgspec.Struct, array_like=True, gc=False):
    """A member's progress in replication to one target region."""

    region: str
    # The number of writes that this process could not replicate directly to the target region.
    missed: int
    # The age of the oldest write that was sent to the target region and has not been confirmed yet.
    in_flight_for: int
    # The value of ``TargetState.task`` if the member has finished that step, and otherwise 0.
    finished_task: int


class LagReport(Message, tag=65):
    """The response to ``LagProbe``."""

    probe_sent_at: int
    epoch: int  # The version (epoch) of the member's topology.
    nonce: bytes  # Identifies the member's process.
    reported_at: int  # The time at which the report was sent, on the member's monotonic clock.
    losses: int  # The number of times that the process has detected a possible loss of records.
    is_new_store: bool  # The process started without data.
    is_complete: bool  # The member has received the data of all partitions that it owns.
    targets: list[TargetProgress]


class StandbyProbe(Message, tag=66):
    """A probe that measures only the lag of atomic tables (``features/atomic/standby_lag.py``)."""

    probe: LagProbe
    without: tuple[int, ...]  # The unreachable members of the source region, which take no part.


class StandbyReport(Message, tag=67):
    """The response to ``StandbyProbe``."""

    report: LagReport
    without: tuple[int, ...]


class AppliedQuery(Message, tag=78):
    """Asks another owner how far it has applied some Raft logs (``absent_members.py``)."""

    query_id: int
    partitions: list[int]


class AppliedResponse(Message, tag=79):
    """The response to ``AppliedQuery``."""

    query_id: int
    applied: dict[int, tuple[int, int]]  # The index and term of the last applied entry of each log.


class CutProbe(Message, tag=68):
    """Sent to every member by a node that advances the cuts of DynamoDB transactions.

    See ``dynamodb/operations/cut_rounds.py``. The member sends ``CutReport`` at once, and again
    when it has done its share of the round.
    """

    sent_at: int
    epoch: int  # A member with another topology ignores the probe.
    catalog_id: bytes
    cut: int  # The cut that new transactions join, or 0 if there has been no transaction.
    removable: int  # Undo values up to this cut are no longer needed.
    skipped: tuple[int, int]  # See ``CutRecord.skipped``.
    round: int  # Identifies the closing of the earlier cuts, or is 0 if there is nothing to do.
    without: tuple[int, ...]  # The unreachable members, which take no part in the round.
    nonce: bytes  # The process of the receiver, to whose clock the following times refer.
    # By region: a failover to it reverts no transaction that was committed before this time.
    safe_at: dict[str, int]
    replicated_at: int | None  # If it is known, all regions have the earlier atomic writes.


class CutReport(Message, tag=69):
    """The response to ``CutProbe``."""

    probe_sent_at: int
    epoch: int
    nonce: bytes
    reported_at: int
    fence: int  # The lowest cut that the member accepts in a commit record.
    used: int  # The highest cut that this process has accepted in a commit record.
    closed: int  # The value of ``CutProbe.round`` if the member has done its share, or else 0.
