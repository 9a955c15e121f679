"""Gives each poll of the backup service its verdict, and adds it to the log as a point."""

from collections import deque

from msgspec.structs import replace

from kvorum.backup.continuous.coverage import Coverage
from kvorum.backup.continuous.disk_watch import DiskWatch
from kvorum.backup.continuous.follower import Poll
from kvorum.backup.continuous.log_builder import LogBuilder
from kvorum.backup.continuous.log_file import Checkpoint, Verdict
from kvorum.backup.continuous.periods import GapCause


class PointJudge:
    """A verdict waits for the following poll, and for the members that were about to start."""

    def __init__(self, coverage: Coverage, log: LogBuilder, checkpoint: Checkpoint) -> None:
        self._coverage = coverage
        self._log = log
        self.watch = DiskWatch(checkpoint.disks)
        self.unrecorded_loss = checkpoint.unrecorded_loss
        self.recorded_losses = 0
        self._polls: deque[Poll] = deque()  # Those without a verdict.
        self.is_in_gap = True

    def on_poll(self, poll: Poll) -> None:
        lost = self.watch.on_poll(poll)
        if lost:
            self.judge_waiting()  # The earlier points precede the loss.
            self.unrecorded_loss = tuple(sorted({*self.unrecorded_loss, *lost}))
        self._polls.append(poll)
        self.judge_waiting(poll.starting)

    def judge_waiting(self, starting: frozenset[int] = frozenset()) -> None:
        """Judge the polls that did not have to do without any of the ``starting`` members."""
        while len(self._polls) > 1 and starting.isdisjoint(self._polls[1].absent):
            point, following = self._polls.popleft(), self._polls[0]
            verdict = self._coverage.judge(point, following)
            if self.unrecorded_loss:
                verdict = Verdict(
                    None, GapCause.LOG_BROKEN, self.unrecorded_loss, is_data_loss=True
                )
            elif verdict.cause is not None and not point.responses:
                verdict = replace(verdict, is_silent=True)
            if self._log.add_point(point, following, verdict):
                self.recorded_losses += verdict.is_data_loss
                self.unrecorded_loss = ()
            self.is_in_gap = verdict.cause is not None
