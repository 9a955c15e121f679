"""Messages that measure the replication lag between regions.

See ``protocol/anti_entropy/region_lag.py``. The messages travel between members on control
connections, and are sent only to members that set ``reports_lag`` in ``Welcome``. Regions are
identified by their names in the topology. Each timestamp is in microseconds on the monotonic clock
of one process, and only that process interprets it.
"""

from enum import IntEnum

import msgspec

from kvorum.wire.messages import Message


class Step(IntEnum):
    """The steps that verify that a target region has all writes of a source region, in order."""

    NONE = 0  # No verification is running.
    DRAIN = 1  # Source nodes deliver their hints and apply their Raft logs.
    GATHER = 2  # Source nodes send their records of moving partitions to the owners.
    COMPARE = 3  # Source owners run anti-entropy with owners in the target region.
    SYNC = 4  # Target nodes wait until everything that they have received is on disk.


class TargetState(msgspec.Struct, array_like=True, gc=False):
    """The watermark of one target region, and the step that the receiver should work on."""

    region: str
    # The target region has all writes that were acknowledged this long before
    # ``LagProbe.reported_at``. None if the monitor does not know.
    lag: int | None
    revoked: bool  # The target region may have lost data, so earlier values of ``lag`` are void.
    step: int  # A value of ``Step``.
    task: int  # Identifies this run of the step.


class LagProbe(Message, tag=64):
    """Sent by a region's lag monitor to every member. The response is ``LagReport``."""

    sent_at: int  # On the monitor's clock.
    epoch: int  # The epoch of the monitor's topology.
    source: str  # The monitor's region.
    # ``nonce`` and ``reported_at`` repeat the receiver's last report. The nonce is empty if there
    # was no report.
    nonce: bytes
    reported_at: int
    targets: list[TargetState]


class TargetProgress(msgspec.Struct, array_like=True, gc=False):
    """A member's progress in replication to one target region."""

    region: str
    missed: int  # The number of writes that this process could not stream to the region.
    in_flight_for: int  # The age of the oldest streamed write that has not been confirmed yet.
    # The value of ``TargetState.task`` if the member has finished that step, and otherwise 0.
    finished_task: int


class LagReport(Message, tag=65):
    """The response to ``LagProbe``."""

    probe_sent_at: int
    epoch: int  # The epoch of the member's topology.
    nonce: bytes  # Identifies the member's process.
    reported_at: int  # On the member's clock.
    losses: int  # The number of times that the process has detected a possible loss of records.
    is_new_store: bool  # The process started without data.
    is_complete: bool  # The member has received the data of all partitions that it owns.
    targets: list[TargetProgress]
