"""Runs background work in short steps, within the share that ``share.py`` decides.

Hinted handoff, anti-entropy, rebalancing, tombstone reaping, scrubbing, key listings, backups, and
the cleanup of stale replicas and dropped tables are all *tasks*. A task states the size of its work
in **units**, which it counts from the records and bytes that it handles. In the simulator, a unit
costs one microsecond. A server measures the CPU time of each call, charges that time, and learns
from it how many units of each task fit into a step.

**Steps.** The share earns a budget of time. One iteration of the event loop runs one step, in which
the tasks work in turn, and the next step waits until the budget allows it. On a busy machine every
iteration is late. The time that was earned during such a delay is kept, because repairs would
otherwise almost stop, but it is spent in steps of the usual length.

**Charges.** Background work also causes work outside its own steps, such as storing the records
that this node has requested. That work is charged to the budget too. Otherwise two nodes that each
send as much as their budget allows would overload the node that receives.

**Long iterations.** If requests make every iteration long, short steps add up to very little. Steps
then grow with the iterations, but only for a move and for a task with deadlines, such as expiry.

**Priority inheritance.** While a request waits for a task, that task gets a further step in each
iteration, outside the share. Otherwise the request's latency would reduce the share that it needs.
"""

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Iterator
from typing import Final, NamedTuple

from kvorum.protocol.background.share import (
    FULL_SHARE,
    INTERVAL_US,
    WINDOW_US,
    Control,
    Interval,
    Limits,
    Window,
    after_first_request,
    after_interval,
    after_window,
    bottleneck_of,
    is_window_complete,
)
from kvorum.protocol.shared_state import SharedState
from kvorum.wire.messages import Bottleneck

# The CPU time of a step. It is twice as long while the node serves no requests.
STEP_US: Final = 1_000
LONG_STEP_US: Final = 10_000  # The limit for a step that makes up for long iterations.
# A step waits until the budget allows the minimum, and the budget saves up to the maximum.
STEP_UNITS_MIN: Final = 50
STEP_UNITS_MAX: Final = 400
IDLE_STEP_UNITS_MAX: Final = 4_000  # The budget of a step if the work may use all of the time.
CALLS_PER_STEP_MAX: Final = 64  # However cheap the calls are.

# Estimated costs of background work, in units of about one microsecond.
RECORD_READ: Final = 3  # The cost of looking up, verifying and hashing one record.
RECORD_SENT: Final = 20  # The cost of encoding one record and processing the response.
RECORD_RECEIVED: Final = 20  # The cost of decoding one record, merging it and responding.
RUN_SENT: Final = 4  # The cost of sending one record as part of a bulk transfer.
# The cost of decoding, verifying and logging one record of a bulk transfer.
RUN_RECEIVED: Final = 12
# Every 512 (2**9) bytes that are read or written cost one unit of background work.
BYTES_SHIFT: Final = 9


class Task(ABC):
    """Background work that is done in small steps."""

    # Whether the task needs its share even if long iterations leave room for only a few steps.
    has_deadlines = False

    def is_awaited(self) -> bool:
        """Return whether a client's request is blocked until this task has done some work."""
        return False

    @abstractmethod
    def work_for(self, allowance: int) -> int:
        """Do about ``allowance`` units of work. Return the cost, or 0 if there is nothing to do.

        After it returns 0, the task is not called again until it is passed to
        ``BackgroundScheduler.wake``.
        """

    def on_error(self, error: Exception) -> None:
        """Called if ``work_for`` raises. The task is then not called again until it is woken.

        By default the node stops. A task that cannot have damaged the node's state overrides this
        method, and discards its work instead (``internal_errors.py``).
        """
        raise error


def take_steps(steps: Iterator[int], allowance: int, cpu_time: Callable[[], int]) -> int:
    """Run a generator that yields costs until the allowance is used up. Return the total cost.

    The time of a step is a limit too, because equal costs can stand for very different work.
    """
    spent, until_us = 0, cpu_time() + STEP_US
    for cost in steps:
        spent += cost
        if spent >= allowance or cpu_time() >= until_us:
            break
    return max(spent, 1)


class _Totals(NamedTuple):
    """A reading of the node's counters. Measurements are the differences between two readings."""

    now: int
    busy_us: int
    cpu_us: int
    used_us: int
    bulk_puts: int


class BackgroundScheduler:
    """Runs the background tasks of one node round-robin, within the budget."""

    def __init__(self, shared: SharedState) -> None:
        self._shared = shared
        self._limits = Limits.of(shared.config)
        self._control = Control(self._limits.maximum, self._limits.maximum)
        self.is_moving = False  # Whether partitions are moving, as the rebalancing feature says.
        self._active: deque[Task] = deque()
        self._due = -1  # The time of the next or current step, or -1 if no task has work.
        self._budget_us = 0  # Negative if the work has cost more than the share has earned.
        # How many units of each task take ``STEP_US``, according to the measurements.
        self._step_units: dict[type[Task], int] = {}
        # When the last step ran, the task with which it ended, and the CPU time at its end.
        self.stepped_at = shared.env.now
        self.last_task = ""
        self._cpu_after_step_us = 0
        # The total time that tasks have taken, and that they have caused (see ``charge``).
        self.spent = 0
        self._charged = 0
        # The 99th percentile of the request latency in the last window, or -1 without requests.
        self.p99 = -1
        self._interval_start = _Totals(shared.env.now, 0, 0, 0, 0)
        self._window_start = self._interval_start
        self._started_at = shared.env.now

    def wake(self, task: Task) -> None:
        """Schedule a task that has work to do."""
        if task not in self._active:
            self._active.append(task)
            if self._due < 0:
                self._schedule(self._shared.env.now)

    def charge(self, units: int) -> None:
        """Charge the budget for work that tasks have caused outside their own steps."""
        if self.share < FULL_SHARE:
            self._budget_us -= units
        self._charged += units

    def charge_received(self, records: int, time: int) -> None:
        """Charge the budget for storing the records that peers say they sent within ``time``.

        The charge is limited to half of the budget for that time, so that a wrong report cannot
        starve this node's own tasks.
        """
        self.charge(min(records * RECORD_RECEIVED, time * self._limits.maximum // FULL_SHARE // 2))

    @property
    def share(self) -> int:
        """The current share, in thousandths of the node's time."""
        return self._control.share

    @property
    def bottleneck(self) -> Bottleneck | None:
        """The recent bottleneck of the tasks, if their share of the time has limited them."""
        return bottleneck_of(self._limits, self._control, self._shared.env.now)

    @property
    def used(self) -> int:
        """The total time that background work has taken or caused, in microseconds."""
        return self.spent + self._charged

    @property
    def busy(self) -> bool:
        """Whether any task has work."""
        return bool(self._active)

    @property
    def is_step_due(self) -> bool:
        """Whether the next call of the node's timers will run a step."""
        return 0 <= self._due <= self._shared.env.now

    @property
    def _has_idle_share(self) -> bool:
        return self.share > self._limits.maximum

    # Running the tasks.

    def _schedule(self, time: int) -> None:
        self._due = time
        self._shared.timers.at(time, self._on_timer)

    def _on_timer(self) -> None:
        now = self._shared.env.now
        self._update_share(now)
        self._earn(now)
        self.stepped_at = now
        self._make_up_for_long_iteration(now)
        self._step()
        awaited = [task for task in self._active if task.is_awaited()]
        for task in awaited:
            self._call_outside_share(task, STEP_US)
        self._cpu_after_step_us = self._cpu_us()
        if self._active:
            pause_us = (STEP_UNITS_MIN - self._budget_us) * FULL_SHARE // self.share
            self._schedule(now + max(0 if awaited else pause_us, STEP_US // 2))
        else:
            self._due = -1
            self._budget_us = min(self._budget_us, STEP_UNITS_MAX)

    def _earn(self, now: int) -> None:
        """Add the share of the time since the last step to the budget."""
        share, budget_us = self.share, self._budget_us
        earned_us = (now - self.stepped_at) * share // FULL_SHARE
        if share == FULL_SHARE:
            self._budget_us = IDLE_STEP_UNITS_MAX
        else:
            overdue_us = min(now - self._due, INTERVAL_US) * share // FULL_SHARE
            self._budget_us = min(
                budget_us + earned_us, max(STEP_UNITS_MAX + overdue_us, budget_us)
            )

    def _step(self) -> None:
        """Let the tasks work in turn, until the budget or the time of one step is used up."""
        left_us = 2 * STEP_US if self._has_idle_share else STEP_US
        # No call starts in the second half of a step, because a call can take longer than planned.
        reserve_us = left_us // 2
        if self._control.is_guaranteed:
            left_us = max(left_us, min(self._budget_us, LONG_STEP_US))
        for _ in range(CALLS_PER_STEP_MAX):
            if self._budget_us <= 0 or left_us < reserve_us or not self._active:
                return
            left_us -= self._call(self._active.popleft(), left_us)

    def _make_up_for_long_iteration(self, now: int) -> None:
        """Give the tasks with deadlines the maximum share of the time that requests have taken.

        A wait for a core does not count, because a long step would only add to the requests' delay.
        """
        late_us = min(now - self._due, self._cpu_us() - self._cpu_after_step_us)
        earned_us = min(late_us * self._limits.maximum // FULL_SHARE, LONG_STEP_US)
        if earned_us > 2 * STEP_US:
            for task in [task for task in self._active if task.has_deadlines]:
                self._call_outside_share(task, earned_us - STEP_US)

    def _call_outside_share(self, task: Task, left_us: int) -> None:
        budget_us, self._budget_us = self._budget_us, left_us * STEP_UNITS_MAX // STEP_US
        self._active.remove(task)
        self._call(task, left_us)
        self._budget_us = budget_us

    def _call(self, task: Task, left_us: int) -> int:
        """Call a task once, and return how much of the step's remaining time that has used up.

        A task that waits uses up all of it, because a read in a thread cannot finish in this step.
        """
        env, buffer = self._shared.env, self._shared.store.buffer
        self.last_task = type(task).__name__
        waits, began_us = buffer.background_waits, env.cpu_time()
        is_measured = began_us >= 0
        step_units = self._step_units.get(type(task), STEP_UNITS_MAX // 2)
        # A measured call may overdraw the budget, because fewer calls have less overhead.
        allowance = step_units * left_us // STEP_US if is_measured else self._budget_us
        try:
            units = task.work_for(allowance)
        except Exception as error:
            task.on_error(error)
            return 0
        cost_us = env.cpu_time() - began_us if is_measured else units
        self._budget_us -= cost_us
        self.spent += cost_us
        if units and task not in self._active:
            self._active.append(task)
        fitting_units = units * STEP_US // max(cost_us, 1)
        # A task that claims its whole allowance in hardly any time is waiting, too.
        is_waiting = units == allowance and fitting_units > IDLE_STEP_UNITS_MAX
        if is_waiting or buffer.background_waits != waits:
            return left_us
        if not is_measured:
            return 0
        if 2 * units >= allowance:
            self._step_units[type(task)] = _next_step_units(step_units, fitting_units)
        return cost_us

    # Measuring for the controller.

    def _cpu_us(self) -> int:
        """Return the event loop's CPU time. In the simulator, that is the time that it was busy."""
        cpu_us = self._shared.env.cpu_time()
        return cpu_us if cpu_us >= 0 else self._shared.env.busy_us

    def _quiet_us(self, now: int) -> int:
        """Return the time since the last request. A node that has just started expects requests."""
        return now - max(self._shared.env.last_request_at, self._started_at)

    def _totals(self) -> _Totals:
        env = self._shared.env
        return _Totals(env.now, env.busy_us, self._cpu_us(), self.used, env.bulk_puts)

    def _update_share(self, now: int) -> None:
        start = self._interval_start
        if now - start.now >= INTERVAL_US:
            end, elapsed_us = self._totals(), now - start.now
            self._end_window_if_complete(end)
            interval = Interval(
                now,
                elapsed_us,
                busy=(end.busy_us - start.busy_us) * FULL_SHARE // elapsed_us,
                running=(end.cpu_us - start.cpu_us) * FULL_SHARE // elapsed_us,
                used=(end.used_us - start.used_us) * FULL_SHARE // elapsed_us,
                quiet_us=self._quiet_us(now),
                is_moving=self.is_moving,
            )
            self._control = after_interval(self._limits, self._control, interval)
            self._interval_start = end
        elif self._has_idle_share and self._quiet_us(now) < WINDOW_US:
            self._control = after_first_request(self._control)
            self._budget_us = min(self._budget_us, STEP_UNITS_MAX)

    def _end_window_if_complete(self, end: _Totals) -> None:
        start, latencies = self._window_start, self._shared.env.latencies
        elapsed_us = end.now - start.now
        if not is_window_complete(elapsed_us, len(latencies)):
            return
        latencies.sort()
        self.p99 = latencies[len(latencies) * 99 // 100] if latencies else -1
        window = Window(
            elapsed_us,
            p90_us=latencies[len(latencies) * 9 // 10] if latencies else 0,
            used=(end.used_us - start.used_us) * FULL_SHARE // elapsed_us,
            is_being_filled=end.bulk_puts != start.bulk_puts,
        )
        self._control = after_window(self._limits, self._control, window)
        latencies.clear()
        self._window_start = end


def _next_step_units(units: int, measured: int) -> int:
    """Return the next estimate of the units in a step. It falls quickly, and rises slowly.

    A task that seems dearer than the minimum has a fixed cost for each call, which smaller calls
    would only multiply.
    """
    target = (units + measured) // 2 if measured < units else min(measured, units + units // 8)
    return min(max(target, STEP_UNITS_MIN), IDLE_STEP_UNITS_MAX)
