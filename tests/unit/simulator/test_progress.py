"""A wait lasts for as long as its work advances, and no longer."""

from itertools import count, cycle

import pytest

from kvorum.simulator.plans.plan import Plan
from kvorum.simulator.progress import ENDLESS_US, STALL_US, Progress
from kvorum.simulator.runtime.scheduler import Schedule
from kvorum.simulator.trace import Trace

STEP_US = STALL_US // 2


@pytest.fixture
def schedule():
    return Schedule(1, Trace(False))


@pytest.fixture
def progress(schedule):
    return Progress(schedule, Plan(1, 3, 3, 8, ()))


@pytest.mark.parametrize(("milestones", "is_done"), [(range(10), True), ([0, 1] * 5, False)])
def test_only_new_milestones_extend_a_wait(schedule, progress, milestones, is_done):
    for step, milestone in enumerate(milestones, 1):
        schedule.at(step * STEP_US, progress.reach, milestone)
    assert progress.run_until(lambda: schedule.now >= 10 * STEP_US) is is_done
    assert schedule.now == (10 * STEP_US if is_done else 2 * STEP_US + STALL_US)


def test_slow_repairs_are_awaited_but_do_not_hide_a_stuck_one(schedule, progress):
    def problems():
        return ["stuck", *(f"key {key}" for key in range(schedule.now // STEP_US, 10))]

    assert progress.resolve(problems) == ["stuck"]
    assert schedule.now == 10 * STEP_US + STALL_US


def test_problems_that_keep_returning_count_as_a_stall(schedule, progress):
    problems = cycle([["a"], ["b"]])
    assert progress.resolve(lambda: next(problems))
    assert schedule.now < 2 * STALL_US


def test_wait_ends_if_new_problems_appear_forever(schedule, progress):
    numbers = count()
    assert progress.resolve(lambda: [str(next(numbers))])
    assert schedule.now == ENDLESS_US
