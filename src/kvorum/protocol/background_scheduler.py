"""Runs background work in the time that client requests leave free.

Hinted handoff, anti-entropy, rebalancing, tombstone reaping, scrubbing, key listings, backups, and
the cleanup of stale replicas and dropped tables are all *tasks*. A task works in small steps, and
states their size in **units**, which it counts from the records and bytes that it handles. In the
simulator, a unit costs one microsecond. A server measures the CPU time of each step, charges that
time, and learns from it how many units of each task fit into the next step.

**The share.** Tasks may use a certain share of the node's time (Dynamo paper, section 6.5). Beside
requests, it starts at its minimum and doubles ten times a second, for as long as the tasks do not
make requests queue up:

- **For the event loop.** A request waits for at most one short step, unless the loop is nearly
  always busy. Tasks may therefore fill the loop's time up to ``BUSY_MAX``. Waiting for a core
  within an iteration counts as busy, so the share also shrinks on an overloaded machine.
- **For a disk, the network or a peer.** These queues show only in the latency of requests. Its
  99th percentile should stay below half of ``background_latency_limit_ms``, because the node sees
  only part of the latency that a client sees. The target for the 90th percentile is half of that
  again. The share shrinks if a tenth of the requests exceed the target, and take twice as long as
  they did with hardly any background work. Requests that are slow anyway thus do not reduce the
  share, because that would not help them. A node that is being filled has twice the target: its
  records arrive in bursts, which delay only its own part of the clients' requests.

**Bounds.** The settings ``background_share_*`` bound the result. The maximum is higher while the
node serves no get or put, neither as a coordinator nor as a replica. The first request ends that at
once. The minimum is higher while partitions move and requests keep the node busy, because only the
completion of a join can relieve a saturated cluster.

**Priority inheritance.** While a request waits for a task, that task gets a further step in each
run, outside the share. Otherwise the request's own latency would reduce the share that it needs.

**Charges.** Background work also causes work outside its own steps, such as storing the records
that this node has requested. That work is charged to the budget too. Otherwise two nodes that each
send as much as their budget allows would overload the node that receives.

One iteration does at most ``STEP_US_MAX`` of background work, and the next step waits until the
share has earned enough time. On a busy machine every iteration is late. The time that was earned
during such a delay is kept, because repairs would otherwise almost stop, but it is spent in steps
of the usual length. Steps are longer only where short ones would not add up to the minimum share of
a move, and for a task with deadlines, such as expiry, which gets the maximum share of the delay.
"""

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Iterator
from typing import Final

from kvorum.protocol.shared_state import SharedState
from kvorum.wire.messages import Bottleneck

# Maximum amount of background work in one event loop iteration. One unit is about one microsecond.
STEP_UNITS_MAX: Final = 400
IDLE_STEP_UNITS_MAX: Final = 4_000  # The same limit while the node serves no requests.
# The limits of the measured CPU time of a step, with and without requests.
STEP_US_MAX: Final = 1_000
IDLE_STEP_US_MAX: Final = 2_000
LONG_STEP_US_MAX: Final = 10_000  # The limit for a step that makes up for a late iteration.
# The assumed cost of a unit, until a task has been measured, and the range that is believed. A
# task that seems dearer has a fixed cost for each call, which smaller steps would only multiply.
UNIT_NS_FIRST: Final = 4_000
UNIT_NS_MIN: Final = 250
UNIT_NS_MAX: Final = 16_000
# A task that claims its whole allowance in less time than this is waiting for something.
WAITING_US_MAX: Final = 25
# The scheduler waits until the budget allows at least this many units of background work (about one
# microsecond each).
STEP_UNITS_MIN: Final = 50
PAUSE_MIN_US: Final = 500  # Minimum pause between two runs of background work.
# If the event loop runs late, the budget that accrued during the delay is kept. At
# most this many microseconds of the delay earn budget.
DELAY_CREDIT_MAX_US: Final = 100_000
# Interval between adjustments of the share of the node's time that background work may use.
ADJUST_INTERVAL_US: Final = 100_000
QUIET_US: Final = 500_000  # After this time without requests, the node is idle.
# After this time without background work, the share starts again at its minimum.
RESTART_US: Final = 1_000_000
BOTTLENECK_US: Final = 2_000_000  # How long a bottleneck is reported after it was last observed.
SAMPLE_WINDOW_MIN_US: Final = 500_000  # Latency is evaluated at most this often.
# Latency counts as undisturbed after this time at the minimum share. The other nodes' work delays
# this node's requests too, and they need as long to reduce their shares.
SETTLE_US: Final = 2 * SAMPLE_WINDOW_MIN_US
SAMPLES_MIN: Final = 50  # Number of latency samples needed to estimate the 99th percentile.
# After this time, the 99th percentile latency is estimated even if there are fewer than
# ``SAMPLES_MIN`` samples.
SAMPLE_WINDOW_US: Final = 10_000_000
# The range of the part of its share that background work keeps if it has delayed requests.
CUT_PERCENT_MIN: Final = 50
CUT_PERCENT_MAX: Final = 80
# Maximum number of background task steps in one event loop iteration, however cheap the steps are.
STEPS_PER_ITERATION_MAX: Final = 64
# The share of a node's time that background work may use is expressed in thousandths, so this value
# means 100%.
FULL_SHARE: Final = 1_000
# Requests and background work together may keep the event loop busy for this share of the time.
BUSY_MAX: Final = 800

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


def take_steps(steps: Iterator[int], allowance: int) -> int:
    """Run a generator that yields costs until the allowance is used up. Return the total cost."""
    spent = 0
    for cost in steps:
        spent += cost
        if spent >= allowance:
            break
    return max(spent, 1)


class BackgroundScheduler:
    """Runs the background tasks of one node round-robin, within the budget."""

    def __init__(self, shared: SharedState) -> None:
        self._shared = shared
        env, config = shared.env, shared.config
        self._target = config.background_latency_limit_ms * 1000 // 4
        self._usual_floor = config.background_share_min_percent * FULL_SHARE // 100
        self._share_max = config.background_share_max_percent * FULL_SHARE // 100
        moves_floor = config.background_share_moves_percent * FULL_SHARE // 100
        self._moves_floor = max(min(moves_floor, self._share_max), self._usual_floor)
        self._idle_share = max(
            config.background_share_idle_percent * FULL_SHARE // 100, self._share_max
        )
        # The bounds of the share that currently apply.
        self._floor, self._ceiling = self._usual_floor, self._share_max
        self.is_moving = False  # Whether partitions are moving, as the rebalancing feature says.
        self._active: deque[Task] = deque()
        self._armed = False
        self._is_running = True  # False from a pause of ``RESTART_US`` to the next adjustment.
        self._due = 0  # The time for which the next run is scheduled.
        self._tokens = 0
        self._unit_ns: dict[type[Task], int] = {}  # The measured cost of each task's units.
        # When the last step ran, and the task with which it ended.
        self.stepped_at = -1
        self.last_task = ""
        self._refilled_at = env.now
        self._adjusted_at = env.now
        # When the first of the current latency samples could be taken, and ``used`` at that time.
        self._gathered_since, self._used_before_samples = env.now, 0
        self._bulk_puts_before_samples = env.bulk_puts
        # The 90th percentile latency of the last period with hardly any background work, or 0 if
        # there has been no such period yet.
        self._undisturbed_p90 = 0
        # When a period with more than the minimum of background work last ended.
        self._disturbed_at = env.now - SETTLE_US
        self._share_for_latency = self._share_max  # The largest share that the latency allows.
        self.share = self._share_max  # The current budget, in thousandths of the node's time.
        # The 99th percentile request latency when the budget was last adjusted, or -1 if there were
        # too few requests.
        self.p99 = -1
        # Total background work that tasks have done themselves, in units of about one microsecond.
        self.spent = 0
        # Total work that tasks have caused indirectly, for example by requesting records from peers
        # (see ``charge``).
        self._charged = 0
        # The sum of ``spent`` and ``_charged`` when the background budget was last adjusted.
        self._used_at_adjustment = 0
        # ``Environment.busy_us``, the CPU time and the result of ``_served`` at the same time.
        self._busy_at_adjustment = self._cpu_at_adjustment = self._served_at_adjustment = 0
        self._has_requests_until = env.now + QUIET_US
        self._bottleneck, self._bottleneck_until = Bottleneck.SHARE, env.now

    def wake(self, task: Task) -> None:
        """Schedule a task that has work to do."""
        if task in self._active:
            return
        self._active.append(task)
        if not self._armed:
            now = self._shared.env.now
            self._is_running &= now - self._adjusted_at <= RESTART_US
            self._arm(now)

    @property
    def bottleneck(self) -> Bottleneck | None:
        """The recent bottleneck of the tasks, if their share of the time has limited them."""
        return self._bottleneck if self._shared.env.now < self._bottleneck_until else None

    @property
    def used(self) -> int:
        """The total time that background work has taken or caused, in microseconds."""
        return self.spent + self._charged

    def _served(self) -> int:
        """Return a number that grows with each request that this node coordinates or serves."""
        env = self._shared.env
        counters = env.counters
        as_replica = counters.replica_gets + counters.replica_puts + counters.hints_taken
        return as_replica - env.bulk_puts + len(env.latencies)

    def _has_requests(self) -> bool:
        """Return whether this node has served a request since the share was last adjusted."""
        return self._served() != self._served_at_adjustment

    def charge(self, units: int) -> None:
        """Charge the budget for work that tasks have caused outside their own steps."""
        if self.share < FULL_SHARE:
            self._tokens -= units
        self._charged += units

    def charge_received(self, records: int, time: int) -> None:
        """Charge the budget for storing the records that peers say they sent within ``time``.

        The charge is limited to half of the budget for that time, so that a wrong report cannot
        starve this node's own tasks.
        """
        self.charge(min(records * RECORD_RECEIVED, time * self._share_max // FULL_SHARE // 2))

    @property
    def busy(self) -> bool:
        """Whether any task has work."""
        return bool(self._active)

    @property
    def is_step_due(self) -> bool:
        """Whether the next call of the node's timers will run a step."""
        return self._armed and self._due <= self._shared.env.now

    def _arm(self, time: int) -> None:
        self._armed = True
        self._due = time
        self._shared.timers.at(time, self._on_timer)

    def _on_timer(self) -> None:
        now = self._shared.env.now
        if now - self._adjusted_at >= ADJUST_INTERVAL_US:
            self._adjust_share(now)
        elif self.share > self._share_max and self._has_requests():
            self.share, self._ceiling = self._share_for_latency, self._share_max
            self._tokens = min(self._tokens, STEP_UNITS_MAX)
        self._refill(now)
        self.stepped_at = now
        self._make_up_for_delay(now)
        self._step()
        is_awaited = self._step_awaited()
        self._armed = False
        if self._active:
            # Pause until the budget allows another step. If the last step cost more than was
            # available, ``_tokens`` is negative, and the pause is correspondingly longer.
            pause = 0 if is_awaited else (STEP_UNITS_MIN - self._tokens) * FULL_SHARE // self.share
            self._arm(now + max(pause, PAUSE_MIN_US))
        else:
            self._tokens = min(self._tokens, STEP_UNITS_MAX)

    def _step(self) -> None:
        """Let the tasks work in turn, until the budget or the time of one step is used up."""
        active = self._active
        left_us = IDLE_STEP_US_MAX if self.share > self._share_max else STEP_US_MAX
        # No call starts in the second half of a step, because a call can take longer than planned.
        reserve_us = left_us // 2
        if self.share == self._floor > self._usual_floor:
            left_us = max(left_us, min(self._tokens, LONG_STEP_US_MAX))
        for _ in range(STEPS_PER_ITERATION_MAX):
            if self._tokens <= 0 or left_us < reserve_us or not active:
                return
            used_us, is_waiting = self._run(active.popleft(), left_us)
            left_us -= used_us
            if is_waiting:
                return  # A read in a thread, for example, cannot finish in this step.

    def _step_awaited(self) -> bool:
        """Run the tasks that block requests, without charge. Return whether there were any."""
        awaited, tokens = [task for task in self._active if task.is_awaited()], self._tokens
        for task in awaited:
            self._active.remove(task)
            self._tokens = STEP_UNITS_MAX
            self._run(task, STEP_US_MAX)
        self._tokens = tokens
        return len(awaited) > 0

    def _make_up_for_delay(self, now: int) -> None:
        """Give the tasks with deadlines the maximum share of the time that this step is late."""
        earned_us = min((now - self._due) * self._share_max // FULL_SHARE, LONG_STEP_US_MAX)
        if earned_us > 2 * STEP_US_MAX and self._tokens > 0:
            for task in [task for task in self._active if task.has_deadlines]:
                self._active.remove(task)
                self._run(task, earned_us - STEP_US_MAX)
            self._tokens = max(self._tokens, STEP_UNITS_MIN)  # The other tasks keep their step.

    def _run(self, task: Task, left_us: int) -> tuple[int, bool]:
        """Call a task once. Return the measured time, if any, and whether the task is waiting."""
        env, active = self._shared.env, self._active
        waits = self._shared.store.buffer.background_waits
        self.last_task = type(task).__name__
        began, allowance = env.cpu_time(), self._tokens
        unit_ns = self._unit_ns.get(type(task), UNIT_NS_FIRST)
        if began >= 0:
            # A whole step may overdraw the budget, because fewer calls have less overhead.
            allowance = left_us * 1000 // unit_ns
        try:
            cost = units = task.work_for(allowance)
        except Exception as error:
            task.on_error(error)
            return 0, False
        is_waiting = self._shared.store.buffer.background_waits != waits
        if began >= 0:
            cost = env.cpu_time() - began
            is_waiting |= units == allowance and cost < WAITING_US_MAX
            if 2 * units >= allowance and not is_waiting:
                measured = min(max(cost * 1000 // units, UNIT_NS_MIN), UNIT_NS_MAX)
                # The estimate rises quickly and falls slowly, to err toward short steps.
                weight = 4 if measured > unit_ns else 1
                self._unit_ns[type(task)] = unit_ns + (measured - unit_ns) * weight // 8
        self._tokens -= cost
        self.spent += cost
        if units and task not in active:
            active.append(task)
        return cost if began >= 0 else 0, is_waiting

    def _refill(self, now: int) -> None:
        earned = (now - self._refilled_at) * self.share // FULL_SHARE
        overdue = min(now - self._due, DELAY_CREDIT_MAX_US) * self.share // FULL_SHARE
        self._refilled_at = now
        if self.share == FULL_SHARE:
            # Work that may use all of the time is limited only by the length of a step.
            self._tokens = IDLE_STEP_UNITS_MAX
        elif self.share > self._share_max:
            self._tokens = min(self._tokens + earned, IDLE_STEP_UNITS_MAX)
        else:
            self._tokens = min(self._tokens + earned, max(STEP_UNITS_MAX + overdue, self._tokens))

    def _adjust_share(self, now: int) -> None:
        """Set the share to the time that requests have left free since the last adjustment."""
        env, elapsed = self._shared.env, now - self._adjusted_at
        busy = (env.busy_us - self._busy_at_adjustment) * FULL_SHARE // elapsed
        used = (self.used - self._used_at_adjustment) * FULL_SHARE // elapsed
        self._note_bottleneck(now, busy, used)
        if self._has_requests():
            self._has_requests_until = now + QUIET_US
        window_us = SAMPLE_WINDOW_MIN_US if len(env.latencies) >= SAMPLES_MIN else SAMPLE_WINDOW_US
        if now - self._gathered_since >= window_us:
            self._evaluate_latencies(now)
        # The wait for a core does not count here, because the move itself may have caused it.
        cpu_us = env.cpu_time()
        running = busy if cpu_us < 0 else (cpu_us - self._cpu_at_adjustment) * FULL_SHARE // elapsed
        is_busy = 2 * (running - used) > FULL_SHARE
        self._floor = self._moves_floor if self.is_moving and is_busy else self._usual_floor
        if now < self._has_requests_until:
            # Scaling also accounts for the time that tasks take without being charged for it.
            scaled = self.share * BUSY_MAX // max(busy, BUSY_MAX // 2) if self._is_running else 0
            self.share = max(min(scaled, self._share_for_latency), self._floor)
            self._ceiling = self._share_max
        else:
            self.share = self._ceiling = self._idle_share
        self._adjusted_at, self._is_running = now, True
        self._used_at_adjustment, self._cpu_at_adjustment = self.used, cpu_us
        self._busy_at_adjustment, self._served_at_adjustment = env.busy_us, self._served()

    def _note_bottleneck(self, now: int, busy: int, used: int) -> None:
        """Remember what has limited the share, unless the tasks did not need a larger one."""
        if 2 * used < self.share and busy < BUSY_MAX:
            return
        self._bottleneck_until = now + BOTTLENECK_US
        if self.share < self._ceiling:
            self._bottleneck = Bottleneck.LOAD
        else:
            self._bottleneck = Bottleneck.CPU if self.share == FULL_SHARE else Bottleneck.SHARE

    def _evaluate_latencies(self, now: int) -> None:
        """Cut the share that the latency allows if the tasks delay requests, or let it recover.

        The 99th percentile is too noisy for this, because it is one of the few slowest samples.
        """
        latencies = self._shared.env.latencies
        latencies.sort()
        self.p99 = latencies[len(latencies) * 99 // 100] if latencies else -1
        p90 = latencies[len(latencies) * 9 // 10] if latencies else 0
        used = (self.used - self._used_before_samples) * FULL_SHARE // (now - self._gathered_since)
        if used > self._usual_floor and self.share > self._usual_floor:
            self._disturbed_at = now
        elif latencies and (now - self._disturbed_at >= SETTLE_US or not self._undisturbed_p90):
            self._undisturbed_p90 = p90
        if latencies and 2 * p90 < self._undisturbed_p90:
            self._undisturbed_p90 = p90  # The slow requests have ended.
        is_filled = self._shared.env.bulk_puts != self._bulk_puts_before_samples
        tolerated = max(self._target * (2 if is_filled else 1), 2 * self._undisturbed_p90)
        if p90 > 2 * tolerated and not self._undisturbed_p90:
            self._share_for_latency = self._usual_floor  # Find out how slow requests are anyway.
        elif p90 > tolerated:
            # Assume that the delay is proportional to the share, but change it in bounded steps.
            percent = min(max(100 * tolerated // p90, CUT_PERCENT_MIN), CUT_PERCENT_MAX)
            share = min(self.share, self._share_max) * percent // 100
            self._share_for_latency = max(share, self._usual_floor)
        elif 4 * p90 <= 3 * tolerated:
            self._share_for_latency = min(2 * self._share_for_latency, self._share_max)
        latencies.clear()
        self._bulk_puts_before_samples = self._shared.env.bulk_puts
        self._gathered_since, self._used_before_samples = now, self.used
