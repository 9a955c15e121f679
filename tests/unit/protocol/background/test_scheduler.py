"""Tests the background budget: small steps, and a time share that is what requests leave free."""

from itertools import count, repeat

import pytest

from kvorum.base.config import NodeConfig
from kvorum.protocol.background.scheduler import (
    IDLE_STEP_UNITS_MAX,
    LONG_STEP_US,
    STEP_UNITS_MAX,
    STEP_UNITS_MIN,
    STEP_US,
    BackgroundScheduler,
    Task,
    take_steps,
)
from kvorum.protocol.background.share import BUSY_MAX, FULL_SHARE, INTERVAL_US, WINDOW_US
from kvorum.protocol.environment import LATENCIES_KEPT, record_latency
from kvorum.storage.write_buffer import WriteBuffer
from kvorum.wire.messages import Bottleneck
from tests.support.fakes.recording import RecordingEnvironment, core_on

SECOND = 1_000_000
HALF_SECOND = SECOND // 2
SETTLE_US = 2 * WINDOW_US
LATENCY_LIMIT_US = NodeConfig().background_latency_limit_ms * 1000
TARGET_LATENCY_US = LATENCY_LIMIT_US // 4  # For the 90th percentile, as the node measures it.
LOW_LATENCY_US = TARGET_LATENCY_US // 2
MIN_SHARE = NodeConfig().background_share_min_percent * FULL_SHARE // 100
MAX_SHARE = NodeConfig().background_share_max_percent * FULL_SHARE // 100


class FixedWork(Task):
    """A task with a fixed amount of work, whose steps all have the same cost."""

    def __init__(self, left: int, step_cost: int = 10) -> None:
        self.left = left
        self.step_cost = step_cost
        self.allowances: list[int] = []

    def work_for(self, allowance: int) -> int:
        if self.left <= 0:
            return 0
        self.allowances.append(allowance)
        self.left -= self.step_cost
        return self.step_cost


class SchedulerScenario:
    """A background scheduler with a simulated clock."""

    def __init__(self, config: NodeConfig | None = None) -> None:
        self.config = config or NodeConfig()
        self.env = RecordingEnvironment(1, (1, 2), self.config, iter(range(99)))
        core = core_on(env=self.env, config=self.config)
        self.timers = core.timers
        self.background = BackgroundScheduler(core)
        self.slices: list[int] = []  # The units spent in each event loop iteration.

    def record(self, *latencies: int) -> None:
        """Record requests that complete now."""
        self.env.latencies += latencies
        self.env.last_request_at = self.env.now

    def run(self, duration: int, latency: int = -1, load: int = 0, slowdown: int = 1) -> None:
        """Advance the clock, recording a client request with ``latency`` every millisecond.

        Each request takes ``load`` microseconds of the event loop, and each unit ``slowdown``.
        """
        end = self.env.now + duration
        while self.env.now < end:
            if latency >= 0:
                self.record(latency)
            self.env.now += 1_000
            before = self.background.spent
            self.timers.fire(self.env.now)
            self.env.busy_us += load + slowdown * (self.background.spent - before)
            if self.background.spent > before:
                self.slices.append(self.background.spent - before)


def test_background_work_runs_in_small_steps_and_uses_its_time_share():
    scenario = SchedulerScenario()
    task = FixedWork(10**9)
    scenario.background.wake(task)
    scenario.run(SECOND, LOW_LATENCY_US)
    assert max(scenario.slices) <= STEP_UNITS_MAX
    assert (
        0.8 * MAX_SHARE / FULL_SHARE
        < scenario.background.spent / SECOND
        < 1.01 * MAX_SHARE / FULL_SHARE
    )


def busy_without_requests(config: NodeConfig | None = None) -> SchedulerScenario:
    scenario = SchedulerScenario(config)
    scenario.background.wake(FixedWork(10**12, step_cost=100))
    scenario.run(SECOND)
    scenario.slices.clear()
    return scenario


def test_long_work_uses_all_the_time_of_a_node_without_requests():
    scenario = busy_without_requests()
    scenario.background.charge(10**9)
    scenario.env.counters.replica_puts += 500
    scenario.env.bulk_puts += 500
    scenario.run(10_000)
    assert scenario.slices == [IDLE_STEP_UNITS_MAX] * 10


@pytest.mark.parametrize(("percent", "share"), [(60, 600), (10, MAX_SHARE)])
def test_share_of_a_node_without_requests_can_be_limited(percent: int, share: int):
    scenario = busy_without_requests(NodeConfig(background_share_idle_percent=percent))
    scenario.run(SECOND)
    assert 0.8 * share < sum(scenario.slices) * FULL_SHARE / SECOND < 1.01 * share


def test_work_that_begins_long_after_the_last_request_gets_the_idle_share_at_once():
    scenario = SchedulerScenario()
    scenario.run(SECOND, LOW_LATENCY_US)
    scenario.run(HALF_SECOND)
    scenario.background.wake(FixedWork(10**12, step_cost=100))
    scenario.run(10_000)
    assert scenario.slices == [IDLE_STEP_UNITS_MAX] * 10


def test_first_request_ends_the_idle_share_at_once():
    scenario = busy_without_requests()
    assert scenario.background.share == FULL_SHARE
    scenario.record(LOW_LATENCY_US)
    scenario.run(HALF_SECOND // 2)
    assert scenario.background.share == MAX_SHARE
    assert max(scenario.slices) < 2 * STEP_UNITS_MAX


def test_zero_cost_steps_do_not_block_the_event_loop():
    scenario = SchedulerScenario()

    class Restless(Task):
        steps = 0

        def work_for(self, allowance: int) -> int:
            self.steps += 1
            scenario.background.wake(self)
            return 0

    task = Restless()
    scenario.background.wake(task)
    scenario.run(1_000)
    scenario.run(1_000)
    assert 0 < task.steps < 200


def busy_with_requests(latency: int = LOW_LATENCY_US, **settings: int) -> SchedulerScenario:
    """Return a scheduler whose endless work began after requests with this latency."""
    scenario = SchedulerScenario(NodeConfig(**settings))
    scenario.run(SECOND + 1_000, latency)
    scenario.background.wake(FixedWork(10**12, step_cost=50))
    return scenario


@pytest.mark.parametrize(
    ("load", "share", "bottleneck"),
    [
        (100, MAX_SHARE, Bottleneck.SHARE),
        (600, BUSY_MAX - 600, Bottleneck.LOAD),
        (950, MIN_SHARE, Bottleneck.LOAD),
    ],
)
def test_background_work_gets_the_time_that_requests_leave_free(load, share, bottleneck):
    scenario = busy_with_requests()
    scenario.run(5 * SECOND, LOW_LATENCY_US, load)
    spent = scenario.background.spent
    scenario.run(SECOND, LOW_LATENCY_US, load)
    assert (scenario.background.spent - spent) / 1000 == pytest.approx(share, rel=0.1)
    assert scenario.background.bottleneck is bottleneck
    scenario.run(3 * HALF_SECOND, LOW_LATENCY_US, 100)
    assert scenario.background.share == MAX_SHARE


@pytest.mark.parametrize(("load", "share"), [(100, MAX_SHARE), (950, MIN_SHARE)])
def test_work_beside_requests_starts_slowly_and_soon_has_its_share(load: int, share: int):
    scenario = busy_with_requests()
    scenario.run(1_000, LOW_LATENCY_US, load)
    assert scenario.background.share == MIN_SHARE
    scenario.run(HALF_SECOND, LOW_LATENCY_US, load)
    assert scenario.background.share == share


def test_share_shrinks_if_steps_wait_for_a_core():
    scenario = busy_with_requests()
    scenario.run(5 * SECOND, LOW_LATENCY_US, 200, slowdown=4)
    assert scenario.background.share == pytest.approx((BUSY_MAX - 200) / 4, rel=0.1)


def test_requests_that_are_slow_anyway_do_not_reduce_the_share():
    scenario = busy_with_requests(10 * LATENCY_LIMIT_US)
    for _ in range(6):
        scenario.run(HALF_SECOND, 10 * LATENCY_LIMIT_US, 100)
        assert scenario.background.share == MAX_SHARE
    assert scenario.background.p99 == 10 * LATENCY_LIMIT_US


@pytest.mark.parametrize("limit_ms", [20, 1000])
def test_work_slows_down_if_it_pushes_latency_above_the_target(limit_ms: int):
    """The requests wait for a disk that the work saturates, while the event loop is mostly idle."""
    scenario = busy_with_requests(background_latency_limit_ms=limit_ms)
    shares = []
    for _ in range(500):
        scenario.run(10_000, 50 * scenario.background.share)
        shares.append(scenario.background.share)
    assert {*shares[200:]} == {MAX_SHARE if limit_ms == 1000 else TARGET_LATENCY_US // 50}


def test_earlier_slow_requests_do_not_excuse_the_delay_that_work_causes():
    scenario = busy_with_requests(10 * LATENCY_LIMIT_US)
    scenario.run(5 * SECOND, LOW_LATENCY_US)
    assert scenario.background.share == MAX_SHARE
    scenario.run(2 * SECOND, LATENCY_LIMIT_US)
    assert scenario.background.share == MIN_SHARE


def test_work_that_begins_after_a_pause_sees_the_latest_requests():
    scenario = SchedulerScenario()
    for took in [LATENCY_LIMIT_US] * LATENCIES_KEPT + [LOW_LATENCY_US] * LATENCIES_KEPT:
        scenario.env.now += 1
        record_latency(scenario.env, took)
    assert len(scenario.env.latencies) <= LATENCIES_KEPT
    scenario.run(SECOND)
    scenario.background.wake(FixedWork(10**6))
    scenario.run(1_000)
    assert scenario.background.p99 == LOW_LATENCY_US


def test_slow_batch_among_fast_requests_does_not_reduce_the_share():
    scenario = busy_with_requests()
    for number in range(300):
        scenario.run(10_000)
        record_latency(scenario.env, LOW_LATENCY_US)
        for _ in range(0 if number % 30 else 100):
            record_latency(scenario.env, 2 * LATENCY_LIMIT_US)
    assert scenario.background.share == MAX_SHARE


@pytest.mark.parametrize("is_filled", [False, True])
def test_node_that_is_being_filled_tolerates_twice_the_target(is_filled: bool):
    scenario = busy_with_requests()
    for _ in range(10):
        scenario.env.bulk_puts += is_filled
        scenario.env.counters.replica_puts += is_filled
        scenario.run(100_000, 2 * TARGET_LATENCY_US)
    assert (scenario.background.share == MAX_SHARE) is is_filled


def test_slight_excess_of_latency_costs_only_a_part_of_the_share():
    scenario = busy_with_requests()
    scenario.run(SECOND, LOW_LATENCY_US)
    scenario.run(HALF_SECOND + 100_000, TARGET_LATENCY_US + 1)
    assert MAX_SHARE // 2 < scenario.background.share < MAX_SHARE


def test_new_node_soon_learns_that_requests_are_slow_anyway():
    scenario = SchedulerScenario()
    scenario.background.wake(FixedWork(10**12, step_cost=50))
    scenario.run(3 * SECOND, 10 * LATENCY_LIMIT_US)
    assert scenario.background.share == MAX_SHARE


def test_delay_from_the_work_of_other_nodes_is_not_taken_for_the_usual_latency():
    scenario = busy_with_requests()
    scenario.run(SECOND, LOW_LATENCY_US)
    scenario.run(3 * HALF_SECOND + SETTLE_US - 100_000, LATENCY_LIMIT_US)
    assert scenario.background.share == MIN_SHARE


def test_share_recovers_if_slowing_down_does_not_lower_the_latency():
    scenario = busy_with_requests()
    scenario.run(SECOND, LOW_LATENCY_US)
    shares = []
    for _ in range(10 + SETTLE_US // HALF_SECOND):
        scenario.run(HALF_SECOND, 10 * LATENCY_LIMIT_US)
        shares.append(scenario.background.share)
    assert MIN_SHARE in shares
    assert shares[-2:] == [MAX_SHARE] * 2


def test_work_caused_by_a_background_task_counts_toward_the_background_budget():
    """Otherwise two nodes that each stay within their share could overload the requesting node."""
    scenario = SchedulerScenario(NodeConfig(background_share_max_percent=10))
    caused = 50

    class Asking(Task):
        def work_for(self, allowance: int) -> int:
            scenario.background.charge(caused)
            return 10

    scenario.background.wake(Asking())
    scenario.run(SECOND // 4, LOW_LATENCY_US)
    share = scenario.background.spent * (10 + caused) // 10 * 4 * FULL_SHARE // SECOND
    assert 0.8 * MAX_SHARE // 4 < share < 1.1 * MAX_SHARE // 4


def test_background_work_budget_can_grow_from_its_minimum_of_one_percent():
    scenario = busy_with_requests(background_share_min_percent=1)
    scenario.run(8 * SECOND, LOW_LATENCY_US, 1000)
    assert scenario.background.share == 10
    scenario.run(3 * SECOND, LOW_LATENCY_US, 100)
    assert scenario.background.share == MAX_SHARE


class UnderestimatedWork(Task):
    """A task that does all that it is allowed, and whose units take ten microseconds each."""

    cpu_us = 0

    def work_for(self, allowance: int) -> int:
        self.cpu_us += 10 * allowance
        return allowance


def test_measured_time_limits_the_steps_and_the_share_even_after_a_late_iteration():
    scenario, task = SchedulerScenario(), UnderestimatedWork()
    scenario.env.cpu_time = lambda: task.cpu_us
    scenario.background.wake(task)
    scenario.run(SECOND, LOW_LATENCY_US)
    assert 0.8 * MAX_SHARE < task.cpu_us * FULL_SHARE / SECOND < 1.01 * MAX_SHARE
    assert max(scenario.slices) <= 3_000
    scenario.slices.clear()
    scenario.env.now += 100_000
    scenario.run(SECOND, LOW_LATENCY_US)
    assert max(scenario.slices) <= 1_100


@pytest.mark.parametrize(
    ("running_percent", "least", "most"), [(100, 0.27, 0.33), (20, 0.03, 0.06)]
)
def test_move_gets_its_share_if_requests_use_the_core(monkeypatch, running_percent, least, most):
    """A node that mostly waits for a core gets only the usual minimum."""
    scenario, task = SchedulerScenario(), FixedWork(10**9, step_cost=200)
    env = scenario.env
    monkeypatch.setattr(
        env, "cpu_time", lambda: 10**9 - task.left + env.busy_us * running_percent // 100
    )
    scenario.background.wake(task)

    def share_when_saturated() -> float:
        before = scenario.background.spent
        for _ in range(1000):
            scenario.record(*[10 * LATENCY_LIMIT_US] * 10)
            scenario.env.now += 15_000
            scenario.env.busy_us += 15_000
            scenario.timers.fire(scenario.env.now)
        return (scenario.background.spent - before) / (15 * SECOND)

    scenario.background.is_moving = True
    assert least < share_when_saturated() < most
    scenario.background.is_moving = False
    assert share_when_saturated() < 0.06


@pytest.mark.parametrize(("requests_us", "least", "most"), [(20_000, 320, 400), (0, 0, 50)])
def test_task_with_deadlines_gets_its_share_if_requests_make_iterations_long(
    monkeypatch, requests_us, least, most
):
    """Iterations that are late because the node has waited for a core keep their short steps."""

    class Expiry(Task):
        has_deadlines, spent = True, 0

        def work_for(self, allowance: int) -> int:
            self.spent += allowance
            return allowance

    scenario, expiry, other = SchedulerScenario(), Expiry(), FixedWork(10**9, step_cost=200)
    env = scenario.env
    monkeypatch.setattr(env, "cpu_time", lambda: env.busy_us + expiry.spent + 10**9 - other.left)
    scenario.background.wake(expiry)
    scenario.background.wake(other)
    for _ in range(500):
        scenario.record(LOW_LATENCY_US)
        env.now += 20_000
        env.busy_us += requests_us
        scenario.timers.fire(env.now)
    assert least < expiry.spent * FULL_SHARE / (10 * SECOND) <= most
    assert len(other.allowances) >= 500


class MeasuredWork(Task):
    """A task whose calls take ``unit_us`` for each unit, and ``call_us`` in addition."""

    def __init__(self, unit_us: float, call_us: int = 0, units_max: int = 10**9) -> None:
        self.unit_us, self.call_us, self.units_max = unit_us, call_us, units_max
        self.cpu_us = 0
        self.allowances: list[int] = []
        self.scenario = SchedulerScenario()
        self.scenario.env.cpu_time = lambda: self.cpu_us
        self.scenario.background.wake(self)

    def work_for(self, allowance: int) -> int:
        self.allowances.append(allowance)
        units = min(allowance, self.units_max)
        self.cpu_us += int(units * self.unit_us) + self.call_us
        return units


@pytest.mark.parametrize(
    ("unit_us", "call_us", "allowance"),
    [(0.5, 0, 2000), (10, 0, 100), (1, 3000, STEP_UNITS_MIN)],
)
def test_allowance_is_what_fits_into_a_step(unit_us, call_us, allowance):
    task = MeasuredWork(unit_us, call_us)
    task.scenario.run(SECOND // 4, LOW_LATENCY_US)
    assert task.allowances[-1] == pytest.approx(allowance, rel=0.02)


def test_a_few_cheap_calls_do_not_make_the_next_step_long():
    task = MeasuredWork(10)
    task.scenario.run(100_000, LOW_LATENCY_US)
    task.unit_us = 0.5
    task.allowances.clear()
    task.scenario.run(10_000, LOW_LATENCY_US)
    assert max(task.allowances[:3]) < 150


def test_call_with_little_work_does_not_change_the_allowance():
    task = MeasuredWork(1, call_us=600, units_max=5)
    task.scenario.run(100_000, LOW_LATENCY_US)
    assert len(set(task.allowances)) == 1


def test_no_call_starts_in_the_second_half_of_a_step():
    task = MeasuredWork(1, call_us=590, units_max=5)
    task.scenario.run(1_000, LOW_LATENCY_US)
    task.scenario.env.now += 50_000
    task.scenario.run(20_000, LOW_LATENCY_US)
    assert max(task.scenario.slices) < STEP_US


def test_steps_of_a_node_without_requests_are_twice_as_long():
    task = MeasuredWork(1)
    task.scenario.run(SECOND)
    assert task.scenario.slices[-1] == pytest.approx(2 * STEP_US, rel=0.02)


def test_task_that_waits_is_called_once_in_a_step_and_keeps_its_allowance():
    task = MeasuredWork(0, call_us=5)
    task.scenario.run(10_000, LOW_LATENCY_US)
    assert task.allowances == task.allowances[:1] * 10


@pytest.mark.parametrize(("each_us", "cost"), [(0, 100), (STEP_US // 4, 40)])
def test_generator_runs_until_its_allowance_or_the_time_of_a_step_is_used_up(each_us, cost):
    assert take_steps(repeat(10), 100, count(0, each_us).__next__) == cost


def test_task_that_has_become_dearer_soon_has_short_steps_again():
    task = MeasuredWork(0.5)
    task.scenario.run(SECOND // 4, LOW_LATENCY_US)
    task.unit_us = 2
    task.allowances.clear()
    task.scenario.run(SECOND // 10, LOW_LATENCY_US)
    assert task.allowances[3] < 700


def test_allowance_of_a_very_cheap_task_is_bounded():
    class Cheap(MeasuredWork):
        def work_for(self, allowance: int) -> int:
            return super().work_for(allowance) - 1  # The whole allowance would mean a wait.

    task = Cheap(0.01)
    task.scenario.run(20_000, LOW_LATENCY_US)
    assert max(task.allowances) == IDLE_STEP_UNITS_MAX


def test_step_ends_when_a_task_waits_for_a_read_thread(monkeypatch):
    scenario, task = SchedulerScenario(), FixedWork(10**9)
    waits = property(lambda _: len(task.allowances))
    monkeypatch.setattr(WriteBuffer, "background_waits", waits)
    scenario.background.wake(task)
    scenario.run(10_000, LOW_LATENCY_US)
    assert len(task.allowances) == 10


def test_delay_earns_the_budget_of_one_interval_at_most():
    scenario, task = SchedulerScenario(), FixedWork(10**9)
    scenario.background.wake(task)
    scenario.env.now += 4 * INTERVAL_US
    scenario.run(1_000, LOW_LATENCY_US)
    assert task.allowances[0] == STEP_UNITS_MAX + INTERVAL_US * MAX_SHARE // FULL_SHARE


def test_budget_from_a_delay_is_not_kept_for_later_work():
    scenario, later = SchedulerScenario(), FixedWork(10**9)
    scenario.background.wake(FixedWork(10))
    scenario.env.now += INTERVAL_US // 2
    scenario.run(1_000, LOW_LATENCY_US)
    scenario.background.wake(later)
    scenario.run(1_000, LOW_LATENCY_US)
    assert later.allowances[0] < 3 * STEP_UNITS_MAX


def test_budget_of_an_idle_node_ends_with_the_first_request():
    scenario, task = SchedulerScenario(), FixedWork(10**9, step_cost=1)
    scenario.background.wake(task)
    scenario.run(SECOND + INTERVAL_US // 2)
    task.allowances.clear()
    scenario.run(1_000, LOW_LATENCY_US)
    assert task.allowances[0] < 2 * STEP_UNITS_MAX


def test_iterations_between_two_steps_are_left_to_requests():
    scenario = SchedulerScenario()
    scenario.background.wake(FixedWork(10**9, step_cost=1))
    scenario.run(10_000, LOW_LATENCY_US)
    assert scenario.timers.next_deadline() == scenario.env.now + STEP_US // 2


@pytest.mark.parametrize(
    ("has_deadlines", "is_moving", "iteration_us", "longest_us"),
    [
        (True, False, 4_000, STEP_US),
        (True, False, 90_000, LONG_STEP_US),
        (False, True, 90_000, LONG_STEP_US),
        (False, False, 90_000, STEP_US),
    ],
)
def test_only_urgent_work_in_long_iterations_has_longer_steps_and_they_are_bounded(
    has_deadlines, is_moving, iteration_us, longest_us
):
    task = MeasuredWork(1)
    env, background = task.scenario.env, task.scenario.background
    env.cpu_time = lambda: task.cpu_us + env.busy_us
    task.has_deadlines, background.is_moving = has_deadlines, is_moving
    for _ in range(100):
        task.scenario.record(LOW_LATENCY_US)
        env.now += iteration_us
        env.busy_us += iteration_us
        before = task.cpu_us
        task.scenario.timers.fire(env.now)
        task.scenario.slices.append(task.cpu_us - before)
    assert max(task.scenario.slices) == pytest.approx(longest_us, rel=0.1)


def test_charges_do_not_shorten_the_steps_of_work_that_may_use_all_the_time():
    class Asking(FixedWork):
        def work_for(self, allowance: int) -> int:
            scenario.background.charge(1_000)
            return super().work_for(allowance)

    scenario = SchedulerScenario()
    scenario.background.wake(Asking(10**9, step_cost=100))
    scenario.run(SECOND)
    assert scenario.slices[-1] == IDLE_STEP_UNITS_MAX


def test_end_of_a_latency_window_is_not_taken_for_a_request():
    scenario = SchedulerScenario()
    scenario.background.wake(FixedWork(10**9, step_cost=100))
    scenario.run(INTERVAL_US, LOW_LATENCY_US)
    scenario.run(WINDOW_US + INTERVAL_US // 2)
    assert scenario.background.share == FULL_SHARE


class AwaitedWork(FixedWork):
    def is_awaited(self) -> bool:
        return self.left > 0


def test_task_that_blocks_a_request_does_not_wait_for_the_share_or_take_it_from_others():
    scenario = SchedulerScenario(NodeConfig(background_share_max_percent=5))
    awaited, other = AwaitedWork(100 * STEP_UNITS_MAX, STEP_UNITS_MAX), FixedWork(10**9)
    scenario.background.wake(other)
    scenario.background.wake(awaited)
    scenario.run(100_000, LOW_LATENCY_US)
    assert awaited.left == 0
    assert max(scenario.slices) <= 3 * STEP_UNITS_MAX
    before = other.left
    scenario.run(SECOND, LOW_LATENCY_US)
    assert before - other.left == pytest.approx(0.05 * SECOND, rel=0.05)
