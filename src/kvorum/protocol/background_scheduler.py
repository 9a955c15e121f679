"""Runs background work within a budget that follows the latency of clients' requests.

Handoff, exchange, reaping, scrubbing, listing, backups, moving stale copies aside and removing
dropped tables are *tasks*. A task does its work in small steps and returns the cost of each. Costs
are in **units** of about one microsecond; a task estimates them from the records and bytes that it
handles, since the protocol has no clock within a turn.

**The share.** Tasks may use a share of the node's time. Twice a second it is adjusted to the 99th
percentile of the latency of recent requests (Dynamo paper, section 6.5). The node aims at half of
``background_latency_limit_ms``, because it sees only part of what a client waits for.

- Above that aim the share is cut to a half or less, down to a minimum at which work still gets
  done.
- Below it the share grows by 1/16, or by 1/4 if latencies are below half of the aim. It grows only
  if tasks have used most of it, since an unused share has not been tested.
- Without requests the share is at its maximum.
- Work that begins after a rest begins at the minimum if there are requests.

**Charges.** Background work also causes work outside its own steps, such as taking in records that
this node has asked for. That is charged to the budget, too; otherwise two nodes that send as much
as they may would overload the one that receives.

A turn does at most ``SLICE`` units of background work, and the next slice waits until the share has
earned it. On a machine that is busy with other things a process gets few turns, and all come late.
So what the share has earned while a turn was overdue may be used at once: clients have waited for
that turn anyway, and repairs would almost stop otherwise.
"""

from abc import ABC, abstractmethod
from collections import deque
from typing import Final

from kvorum.protocol.core import Core

SLICE: Final = 400  # units in one turn at most
SLICE_MIN: Final = 50  # fewer units are not worth a timer
PAUSE_MIN: Final = 500  # between two slices
LATE_MAX: Final = 100_000  # of the time by which a turn comes late, so much counts
JUDGE_INTERVAL: Final = 500_000  # between two adjustments of the share
SAMPLES_MIN: Final = 50  # latencies needed for a 99th percentile
WINDOW: Final = 10_000_000  # after this time fewer will do
REST: Final = 2 * JUDGE_INTERVAL  # a pause in background work that restarts the measurement
VISITS_MAX: Final = 64  # steps in one turn, however cheap
WHOLE: Final = 1_000  # shares are in thousandths of the node's time
RISES_FAST: Final = 2  # shift for growth by 1/4
RISES_SLOW: Final = 4  # shift for growth by 1/16

# What work costs, in units.
RECORD_READ: Final = 3  # to find, check and hash one record
RECORD_SENT: Final = 20  # to pack it, and to take its answer
RECORD_TAKEN: Final = 20  # to unpack it, merge it and answer
RUN_SENT: Final = 4  # the same for a record in a run
RUN_TAKEN: Final = 12  # to unpack, check and log it
BYTES_SHIFT: Final = 9  # 512 bytes read or written cost one unit


class Task(ABC):
    """Background work, done in steps."""

    __slots__ = ()

    @abstractmethod
    def work_for(self, allowance: int) -> int:
        """Do work for about ``allowance`` units; return the cost, or 0 if there is nothing to do.

        After returning 0 the task is not called again before ``Background.wake``.
        """


class Background:
    """Calls the tasks of one node in turn, within the budget."""

    __slots__ = (
        "_active", "_armed", "_charged", "_core", "_due", "_floor", "_gathered_since", "_judged_at",
        "_refilled_at", "_share_max", "_target", "_tokens", "_used_then", "p99", "share", "spent",
    )  # fmt: skip

    def __init__(self, core: Core) -> None:
        self._core = core
        env, config = core.env, core.config
        self._target = config.background_latency_limit_ms * 1000 // 2
        self._floor = config.background_share_min_percent * WHOLE // 100
        self._share_max = config.background_share_max_percent * WHOLE // 100
        self._active: deque[Task] = deque()
        self._armed = False
        self._due = 0  # when the next slice is planned
        self._tokens = 0
        self._refilled_at = env.now
        self._judged_at = env.now
        self._gathered_since = env.now
        self.share = self._share_max  # in thousandths of the node's time
        self.p99 = -1  # latency at the last adjustment; -1: there were too few requests
        self.spent = 0  # units that tasks have used since the start
        self._charged = 0  # units charged since the start
        self._used_then = 0  # the sum of both at the last adjustment

    def wake(self, task: Task) -> None:
        """Have the task called from now on, until it returns 0."""
        if task in self._active:
            return
        self._active.append(task)
        if not self._armed:
            now = self._core.env.now
            if now - self._judged_at > REST:
                self._restart_measurement(now)
            self._arm(now)

    def _restart_measurement(self, now: int) -> None:
        """Restart the measurement: latencies from before this work began do not count."""
        latencies = self._core.env.latencies
        self.share = self._floor if latencies else self._share_max
        latencies.clear()
        self._judged_at = self._gathered_since = now
        self._used_then = self.spent + self._charged

    def charge(self, units: int) -> None:
        """Charge the budget for work that tasks have caused outside their steps."""
        self._tokens -= units
        self._charged += units

    def charge_taken(self, records: int, time: int) -> None:
        """Charge the budget for records that peers say they have sent within ``time``.

        The charge is limited to half of the budget for that time, so that a wrong report cannot
        stop this node's own tasks.
        """
        self.charge(min(records * RECORD_TAKEN, time * self._share_max // WHOLE // 2))

    @property
    def busy(self) -> bool:
        """Whether any task has work."""
        return bool(self._active)

    def _arm(self, time: int) -> None:
        self._armed = True
        self._due = time
        self._core.timers.at(time, self._on_timer)

    def _on_timer(self) -> None:
        now = self._core.env.now
        if now - self._judged_at >= JUDGE_INTERVAL:
            self._judge(now)
        self._refill(now)
        active = self._active
        visits = 0
        while self._tokens > 0 and active and visits < VISITS_MAX:
            visits += 1
            task = active.popleft()
            cost = task.work_for(self._tokens)
            if cost:
                self._tokens -= cost
                self.spent += cost
                if task not in active:
                    active.append(task)
        self._armed = False
        if active:
            # ``_tokens`` may be negative: what a step cost beyond its allowance is earned first.
            self._arm(now + max((SLICE_MIN - self._tokens) * WHOLE // self.share, PAUSE_MIN))

    def _refill(self, now: int) -> None:
        earned = (now - self._refilled_at) * self.share // WHOLE
        overdue = min(now - self._due, LATE_MAX) * self.share // WHOLE
        self._refilled_at = now
        self._tokens = min(self._tokens + earned, SLICE + overdue)

    def _judge(self, now: int) -> None:
        """Adjust the share to the latencies of recent requests."""
        earned = (now - self._judged_at) * self.share // WHOLE
        used = self.spent + self._charged
        taken = used - self._used_then
        self._judged_at = now
        self._used_then = used
        latencies = self._core.env.latencies
        if not latencies:
            self._gathered_since = now
            self.p99 = -1
            self.share = self._share_max
            return
        target = self._target
        samples = sorted(latencies)
        met = samples[len(samples) * 99 // 100]
        if len(samples) >= SAMPLES_MIN or now - self._gathered_since >= WINDOW:
            self.p99 = met
        elif met > target:
            return  # With so few samples it may be the one in a hundred: wait for more.
        latencies.clear()
        self._gathered_since = now
        if met > target:
            self.share = max(min(self.share // 2, self.share * target // met), self._floor)
        elif taken * 2 >= earned:
            # An unused share has not been tested, so it does not grow.
            rise = self.share >> (RISES_FAST if met * 2 <= target else RISES_SLOW)
            self.share = min(self.share + max(rise, 1), self._share_max)
