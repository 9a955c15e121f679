"""Computes the watermark from one source region to one target region, using members' reports.

The **watermark** is a time such that the target region has every write that the source region
acknowledged before it. It advances in two ways.

**By streaming.** A node streams each write before it acknowledges the write. As long as no write is
missed, the watermark follows the oldest unconfirmed write of any source node. A source node that
does not report holds the watermark back, because it may have acknowledged writes that no other node
knows about.

**By verification.** A **gap** is any event after which streaming proves nothing about earlier
writes: a missed write; a node that restarted, lost records or left; or a new monitor or region. The
watermark then stops until all members have completed the steps listed in ``Step``. These steps move
each acknowledged write to an owner, from there to the target region, and onto a disk. The watermark
then jumps to the time at which the verification began.

If the target region may have lost data, the watermark is revoked and the lag is unknown.

All times are on the monitor's clock. A report is dated to the time at which its probe was sent, so
network delays can only make the lag look larger.
"""

from collections.abc import Collection, Iterator
from dataclasses import dataclass

from kvorum.wire.messages.lag import LagReport, Step, TargetProgress


@dataclass(frozen=True, slots=True)
class _Reported:
    """The last report of one member."""

    report: LagReport
    progress: TargetProgress

    @property
    def streamed_until(self) -> int:
        """The time at which the member sent its oldest unconfirmed write to the target region.

        If no write was in flight, this is the time of the probe that the member answered.
        """
        return self.report.probe_sent_at - self.progress.in_flight_for


class Watermark:
    """Tracks the time up to which one target region has all writes of this node's region."""

    def __init__(
        self, sources: Collection[int], targets: Collection[int], tasks: Iterator[int]
    ) -> None:
        """``sources`` and ``targets`` are the members of the two regions.

        ``tasks`` yields a unique positive id for each verification step.
        """
        self._sources = sources
        self._targets = targets
        self._tasks = tasks
        self._reported: dict[int, _Reported] = {}
        # Members that were added to the topology, and have not reported yet.
        self._joining: set[int] = set()
        self._has_gap = True
        self._verifying_since = 0
        # Whether the target region might have missed a write since the current verification of its
        # data began. If so, another verification must follow.
        self._has_newer_gap = False
        self.time: int | None = None
        self.is_revoked = False
        self.step = Step.NONE
        self.task = 0

    def on_topology(self, sources: Collection[int], targets: Collection[int]) -> None:
        """Continue with the members of a new topology."""
        self._joining |= {*sources, *targets} - {*self._sources, *self._targets}
        for before, after in ((self._sources, sources), (self._targets, targets)):
            for member in before:
                if member not in after:
                    self._reported.pop(member, None)
                    self._joining.discard(member)
                    self.record_gap()
        self._sources, self._targets = sources, targets
        # Restart the check that the target region has all writes. Under the new topology, records
        # may move to a node that has already been checked.
        self._begin(Step.NONE)

    def record_gap(self) -> None:
        """Record that the target region may have missed a write.

        The watermark then stops advancing until a new verification has shown that the region has
        all writes.
        """
        self._has_gap = self._has_newer_gap = True

    def on_report(self, member: int, report: LagReport, progress: TargetProgress) -> None:
        """Handle a member's lag report. The member and this node must have the same topology."""
        before = self._reported.get(member)
        self._reported[member] = _Reported(report, progress)
        is_target = member in self._targets
        if is_target and not report.is_complete:
            self._revoke()
        if before is None:
            has_no_past = member in self._joining and report.is_new_store and not progress.missed
            self._joining.discard(member)
            if not has_no_past:
                self.record_gap()
        elif (before.report.nonce, before.report.losses) != (report.nonce, report.losses):
            self.record_gap()
            # Restart the check that the target region has all writes, because this member may have
            # lost records that it received earlier in the check.
            self._begin(Step.NONE)
            if is_target and report.is_new_store and before.report.nonce != report.nonce:
                self._revoke()
        elif before.progress.missed != progress.missed:
            self.record_gap()

    def _revoke(self) -> None:
        self.time = None
        self.is_revoked = True
        self.record_gap()
        self._begin(Step.NONE)

    def advance(self, now: int) -> None:
        """Use the members' reports to advance the verification and the replicated-up-to time."""
        if self.step == Step.NONE:
            if self._has_gap and self._can_verify():
                self._verifying_since = now
                self._has_newer_gap = False
                self._begin(Step.DRAIN)
        elif self._is_step_finished():
            if self.step == Step.SYNC:
                self._raise_to(self._verifying_since)
                self._has_gap = self._has_newer_gap
                self._begin(Step.NONE)
            else:
                self._begin(Step(self.step + 1))
        if not self._has_gap:
            self._follow_streams()

    def _can_verify(self) -> bool:
        """Return whether all members have reported, and the target region has its initial data.

        A new region fetches the existing records itself. A verification that started earlier would
        send those records a second time.
        """
        reported = self._reported
        return all(member in reported for member in self._sources) and all(
            member in reported and reported[member].report.is_complete for member in self._targets
        )

    def _begin(self, step: Step) -> None:
        self.step = step
        self.task = 0 if step == Step.NONE else next(self._tasks)

    def _is_step_finished(self) -> bool:
        members = self._targets if self.step == Step.SYNC else self._sources
        return all(self._reported[member].progress.finished_task == self.task for member in members)

    def _follow_streams(self) -> None:
        reported = self._reported
        if any(member not in reported for member in self._sources):
            return
        streamed_until = min(reported[member].streamed_until for member in self._sources)
        # Do not claim that the target region has all writes beyond the time of its latest report. A
        # region that has stopped responding might have lost its data, or might have added members
        # that this node does not know about.
        answered_at = [
            reported[member].report.probe_sent_at for member in self._targets if member in reported
        ]
        self._raise_to(min(streamed_until, max(answered_at)))

    def _raise_to(self, time: int) -> None:
        self.time = time if self.time is None else max(self.time, time)
        self.is_revoked = False
