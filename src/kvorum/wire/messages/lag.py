"""Messages that measure the replication lag between regions (``protocol/anti_entropy/region_lag.py``).

They travel between members, on control connections, and are sent only to members whose ``Welcome``
has ``reports_lag``. Regions have their names from the topology. Times are microseconds on the
monotonic clock of one process, so they are only ever interpreted by that process.
"""

from enum import IntEnum

import msgspec

from kvorum.wire.messages import Message


class Step(IntEnum):
    """The steps that verify that a target region has all writes of a source region, in order."""

    NONE = 0  # No verification is running.
    DRAIN = 1  # Source nodes deliver their hints and apply their Raft logs.
    GATHER = 2  # Source nodes send the owners what they hold of moving partitions.
    COMPARE = 3  # Source owners run anti-entropy with owners in the target region.
    SYNC = 4  # Target nodes wait until all that they have received is on disk.


class TargetState(msgspec.Struct, array_like=True, gc=False):
    """The watermark of one target region, and the step that the receiver should work on."""

    region: str
    # The target region has all writes that were acknowledged this long before
    # ``LagProbe.reported_at``. None if the monitor does not know.
    lag: int | None
    revoked: bool  # The target region may have lost data, so earlier values of ``lag`` are void.
    step: int  # a ``Step``
    task: int  # Identifies this run of the step.


class LagProbe(Message, tag=64):
    """Sent by the lag monitor of a region to every member. Answered by ``LagReport``."""

    sent_at: int  # on the monitor's clock
    epoch: int  # of the monitor's topology
    source: str  # the monitor's region
    # These two repeat the receiver's last report. The nonce is empty if there was none.
    nonce: bytes
    reported_at: int
    targets: list[TargetState]


class TargetProgress(msgspec.Struct, array_like=True, gc=False):
    """A member's progress in replication to one target region."""

    region: str
    missed: int  # number of writes that this process could not stream to the region
    in_flight_for: int  # age of the oldest streamed write that is not confirmed yet
    finished_task: int  # ``TargetState.task`` if the member has finished that step, or else 0


class LagReport(Message, tag=65):
    """Answers ``LagProbe``."""

    probe_sent_at: int
    epoch: int  # of the member's topology
    nonce: bytes  # identifies the member's process
    reported_at: int  # on the member's clock
    losses: int  # number of times that the process has found that it may have lost records
    is_new_store: bool  # The process started without data.
    is_complete: bool  # The member has been filled with all partitions that it owns.
    targets: list[TargetProgress]
