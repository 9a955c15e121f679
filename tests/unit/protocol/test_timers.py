"""Timers can be restarted, stopped, backed off, repeated and suspended."""

import weakref
from types import SimpleNamespace

import pytest

from kvorum.protocol.timers import Timer, Timers


class Clock:
    """Drives timers as a node's driver does, and records the times of wake-ups and calls."""

    def __init__(self) -> None:
        self.env = SimpleNamespace(now=0)
        self.timers = Timers(self.env)
        self.wake_ups: list[int] = []
        self.calls: list[int] = []
        self.timer = Timer(self.timers, self.record)

    def record(self) -> None:
        self.calls.append(self.env.now)

    def run_until(self, end: int) -> None:
        while 0 <= (deadline := self.timers.next_deadline()) <= end:
            self.env.now = max(self.env.now, deadline)
            self.wake_ups.append(self.env.now)
            self.timers.fire(self.env.now)
        self.env.now = end


@pytest.fixture
def clock() -> Clock:
    return Clock()


def test_timer_fires_once_and_is_stopped_during_its_callback(clock):
    seen = []
    timer = Timer(clock.timers, lambda: seen.append((clock.env.now, timer.is_running)))
    assert not timer.is_running
    clock.run_until(5)
    timer.start(10)
    assert (timer.is_running, timer.deadline) == (True, 15)
    clock.run_until(100)
    assert seen == [(15, False)]


@pytest.mark.parametrize("second", [5, 10, 20])
def test_restart_replaces_the_deadline_without_an_extra_wake_up(clock, second):
    clock.timer.start(10)
    clock.timer.start(second)
    clock.run_until(100)
    assert clock.calls == clock.wake_ups == [second]


def test_start_within_only_advances_the_deadline(clock):
    for delay_us in (30, 10, 20):
        clock.timer.start_within(delay_us)
    clock.run_until(100)
    assert clock.calls == clock.wake_ups == [10]


def test_stopped_timer_causes_no_wake_up(clock):
    clock.timer.start(10)
    clock.timer.stop()
    clock.run_until(100)
    assert (clock.wake_ups, clock.timers.fired) == ([], 0)


def test_postponing_and_stopping_do_not_grow_the_heap(clock):
    for delay_us in range(10, 1000):
        clock.timer.start(delay_us)
        if delay_us % 2:
            clock.timer.stop()
    assert len(clock.timers._heap) == 1


def test_closed_timer_does_not_keep_its_owner_alive(clock):
    class Owner:
        def __init__(self) -> None:
            self.timer = Timer(clock.timers, self.__init__)

    owner = Owner()
    reference = weakref.ref(owner)
    owner.timer.start(10)
    owner.timer.close()
    del owner
    assert reference() is None
    assert clock.timers.next_deadline() == -1


def test_timer_with_a_negative_deadline_fires_at_once(clock):
    clock.timer.start_at(-7)
    clock.run_until(0)
    assert clock.calls == [0]


def test_periodic_timer_does_not_make_up_for_missed_calls(clock):
    clock.timers.every(10, clock.record)
    clock.run_until(20)
    clock.env.now = 75
    clock.run_until(90)
    assert clock.calls == [10, 20, 75, 85]


def test_periodic_timer_keeps_its_phase_after_a_slightly_late_call(clock):
    clock.timers.every(1000, clock.record)
    clock.env.now = 1020
    clock.run_until(3000)
    assert clock.calls == [1020, 2000, 3000]


def test_callback_can_restart_and_stop_its_periodic_timer(clock):
    def tick() -> None:
        clock.record()
        if len(clock.calls) == 1:
            timer.start(3)
        elif len(clock.calls) == 3:
            timer.stop()

    timer = clock.timers.every(10, tick)
    clock.run_until(100)
    assert clock.calls == [10, 13, 23]


def test_held_timer_fires_after_release(clock):
    clock.timer.start(10)
    clock.timers.hold()
    clock.run_until(50)
    assert clock.timer.is_running
    clock.timers.release()
    clock.run_until(100)
    assert clock.calls == [50]


def test_held_timer_that_is_restarted_fires_once_and_without_release(clock):
    clock.timer.start(10)
    clock.timers.hold()
    clock.timer.start(20)
    clock.run_until(50)
    clock.timers.release()
    clock.run_until(100)
    assert clock.calls == [20]
