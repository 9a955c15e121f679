"""Runs background work within a time budget that adapts to the latency of client requests.

Hinted handoff, anti-entropy, tombstone reaping, scrubbing, key listings, backups, and the cleanup
of stale replicas and dropped tables are all *tasks*. A task works in small steps and returns the
cost of each step. Costs are measured in **units** of about one microsecond. A task estimates them
from the number of records and bytes that it handles, because the protocol's clock does not advance
during an event loop iteration.

**The share.** Tasks may use a certain share of the node's time. Twice a second, the share is
adjusted according to the 99th percentile latency of recent requests (Dynamo paper, section 6.5).
The target is half of ``background_latency_limit_ms``, because the node sees only part of the
latency that a client sees.

- Above the target, the share is at least halved, down to a minimum at which the work still makes
  progress.
- Below the target, the share grows by 1/16, or by 1/4 if the latency is below half of the target.
  It grows only if the tasks have used most of it, because an unused share says nothing about its
  effect on clients.
- If there are no requests, the share is at its maximum.
- After an idle period, work starts with the minimum share if there are requests.

**Charges.** Background work also causes work outside its own steps, such as storing the records
that this node has requested. That work is charged to the budget too. Otherwise two nodes that each
send as much as their budget allows would overload the node that receives.

One iteration does at most ``STEP_UNITS_MAX`` units of background work, and the next step waits
until the share has earned enough units. On a busy machine the process is scheduled rarely, so every
iteration is late. The units that were earned during such a delay may therefore be spent at once.
Clients had to wait for that iteration anyway, and repairs would otherwise almost stop.
"""

from abc import ABC, abstractmethod
from collections import deque
from typing import Final

from kvorum.protocol.core import Core

SLICE: Final = 400  # Maximum units of work in one event loop iteration.
SLICE_MIN: Final = 50  # Fewer units than this are not worth setting a timer.
PAUSE_MIN: Final = 500  # Minimum pause between two runs of background work.
LATE_MAX: Final = 100_000  # At most this much of an iteration's delay earns extra units.
JUDGE_INTERVAL: Final = 500_000  # Interval between adjustments of the share.
SAMPLES_MIN: Final = 50  # Number of latency samples needed to estimate the 99th percentile.
WINDOW: Final = 10_000_000  # After this time, the percentile is estimated even from fewer samples.
# A pause in background work of this length restarts the measurement.
REST: Final = 2 * JUDGE_INTERVAL
VISITS_MAX: Final = 64  # Maximum number of task steps in one iteration, however cheap they are.
WHOLE: Final = 1_000  # Shares are expressed in thousandths of the node's time.
RISES_FAST: Final = 2  # Right shift that makes the share grow by 1/4.
RISES_SLOW: Final = 4  # Right shift that makes the share grow by 1/16.

# Estimated costs of background work, in units.
RECORD_READ: Final = 3  # Look up, verify and hash one record.
RECORD_SENT: Final = 20  # Encode one record and process the response.
RECORD_TAKEN: Final = 20  # Decode one record, merge it and respond.
RUN_SENT: Final = 4  # Send one record as part of a sorted run.
RUN_TAKEN: Final = 12  # Decode, verify and log one record of a sorted run.
BYTES_SHIFT: Final = 9  # Every 512 bytes read or written cost one unit.


class Task(ABC):
    """Background work that is done in small steps."""

    __slots__ = ()

    @abstractmethod
    def work_for(self, allowance: int) -> int:
        """Do about ``allowance`` units of work. Return the cost, or 0 if there is nothing to do.

        After it returns 0, the task is not called again until it is passed to
        ``BackgroundScheduler.wake``.
        """


class Background:
    """Runs the background tasks of one node round-robin, within the budget."""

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
        self._due = 0  # The time for which the next run is scheduled.
        self._tokens = 0
        self._refilled_at = env.now
        self._judged_at = env.now
        self._gathered_since = env.now
        self.share = self._share_max  # The current budget, in thousandths of the node's time.
        # The 99th percentile latency at the last adjustment, or -1 if there were too few requests.
        self.p99 = -1
        self.spent = 0  # Total units that tasks have spent in their steps.
        self._charged = 0  # Total units charged for work outside of steps.
        self._used_then = 0  # Total units spent and charged at the last adjustment.

    def wake(self, task: Task) -> None:
        """Schedule a task. It is called repeatedly until it returns 0."""
        if task in self._active:
            return
        self._active.append(task)
        if not self._armed:
            now = self._core.env.now
            if now - self._judged_at > REST:
                self._restart_measurement(now)
            self._arm(now)

    def _restart_measurement(self, now: int) -> None:
        """Discard the latencies that were measured before the current background work began."""
        latencies = self._core.env.latencies
        self.share = self._floor if latencies else self._share_max
        latencies.clear()
        self._judged_at = self._gathered_since = now
        self._used_then = self.spent + self._charged

    def charge(self, units: int) -> None:
        """Charge the budget for work that tasks have caused outside their own steps."""
        self._tokens -= units
        self._charged += units

    def charge_taken(self, records: int, time: int) -> None:
        """Charge the budget for the records that peers report to have sent within ``time``.

        The charge is limited to half of the budget for that time, so that a wrong report cannot
        starve this node's own tasks.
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
            # ``_tokens`` is negative if a step cost more than its allowance. The pause is then long
            # enough to pay off that debt.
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
            # With so few samples, the slow request may be an outlier. Wait for more samples.
            return
        latencies.clear()
        self._gathered_since = now
        if met > target:
            self.share = max(min(self.share // 2, self.share * target // met), self._floor)
        elif taken * 2 >= earned:
            # Grow the share only if it was used, because its effect is unknown otherwise.
            rise = self.share >> (RISES_FAST if met * 2 <= target else RISES_SLOW)
            self.share = min(self.share + max(rise, 1), self._share_max)
