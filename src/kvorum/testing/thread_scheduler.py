"""Lets the threads of a program use a simulated cluster one after the other.

Virtual time goes on only while nobody computes: while every thread waits for the cluster, or sleeps
in the kernel, for a lock or for another thread. Those that wait for the cluster are let go one at a
time, the oldest thread first. So a run depends on its seed, and not on what a machine is busy with.
New threads wait for a turn before they begin, since they may take their work from one queue.

A long poll, such as that of a background worker in ``changes()``, is an *idle* wait. While there
are only idle waits and some other thread or task could still act, virtual time advances no faster
than real time. Otherwise a lock would expire while the test sleeps for a millisecond.

Linux says which thread sleeps. Elsewhere threads work all the same, in an order of their own.
"""

import os
import sys
import threading
from collections.abc import Callable
from time import monotonic, sleep  # A test may replace those of the module.
from types import FrameType
from typing import Any, Final, Self

from kvorum.simulator.runtime.scheduler import Schedule

GLANCE_SECONDS: Final = 0.00005  # between two looks at threads that may fall asleep
PATIENCE_SECONDS: Final = 1.0  # of processor time, for a thread that never sleeps
TICKS_A_SECOND: Final = os.sysconf("SC_CLK_TCK") if hasattr(os, "sysconf") else 100
FOR_EVER: Final = 1 << 62
# During idle waits, virtual time advances in steps of this length, each after as much real time.
# Shorter pauses of a test move no time at all, so that they do not make its runs differ.
IDLE_STEP_SECONDS: Final = 0.25
IDLE_CHECK_SECONDS: Final = 0.01
TASKS: Final = "/proc/self/task"
Condition = Callable[[], bool]


def _always() -> bool:
    return True


def _read(path: str) -> bytes:
    with open(path, "rb", 0) as file:
        return file.read()


class _Turn:
    """A thread that waits for its turn: for a condition, and then for all others to be quiet."""

    __slots__ = ("condition", "is_given", "is_idle", "signal")

    def __init__(self, condition: Condition, is_idle: bool) -> None:
        self.condition = condition
        self.is_idle = is_idle
        self.is_given = False
        self.signal = threading.Lock()  # held while the thread sleeps
        self.signal.acquire()


class Turns:
    """Gives turns; one of the threads that wait for theirs, the driver, moves time forward.

    ``with turns:`` stands around everything that changes the world.
    """

    def __init__(self, schedule: Schedule) -> None:
        self._schedule = schedule
        self._waiting: dict[threading.Thread, _Turn] = {}
        self._driver: _Turn | None = None
        self._guard = threading.Lock()  # of the two above
        self._world = threading.Lock()  # held while the world changes
        self._asleep: dict[str, bytes] = {}  # by thread, what the last look has found
        self._busy: dict[str, float] = {}  # its processor time when first seen so
        self._profiler: Any = None
        self._bystanders: set[threading.Thread] = set()  # threads that are older than the cluster
        self._arrival = threading.Event()  # set when a thread begins to wait
        self._idle_limit = 0  # the virtual time up to which idle waits may advance the clock
        self._standstill = (-1, 0.0)  # a virtual time, and the real time when it was first seen

    def watch_new_threads(self) -> None:
        self._bystanders = set(threading.enumerate()) - {threading.current_thread()}
        self._profiler = threading.getprofile()
        threading.setprofile(self._on_first_call)

    def unwatch_new_threads(self) -> None:
        threading.setprofile(self._profiler)

    def _on_first_call(self, frame: FrameType, event: str, argument: object) -> None:
        sys.setprofile(self._profiler)
        self.wait_until(_always)

    def __enter__(self) -> Self:
        self.wait_until(_always)
        self._world.acquire()
        return self

    def __exit__(self, *error: object) -> None:
        self._world.release()

    def allow_idle(self, duration: int) -> None:
        """Let idle waits advance the clock by so many microseconds without delay."""
        self._idle_limit = max(self._idle_limit, self._schedule.now + duration)

    def idle_limit(self) -> int | None:
        """Return the time up to which idle waits may advance the clock now; None if not at all."""
        now = self._schedule.now
        if now >= self._idle_limit:
            if now != self._standstill[0]:
                self._standstill = (now, monotonic())
            if monotonic() - self._standstill[1] < IDLE_STEP_SECONDS:
                return None
            self.allow_idle(round(IDLE_STEP_SECONDS * 1_000_000))
        return self._idle_limit

    def has_free_threads(self) -> bool:
        """Return whether another thread of the test is not waiting for the cluster."""
        return any(
            thread not in self._waiting and thread not in self._bystanders
            for thread in threading.enumerate()
            if thread is not threading.current_thread()
        )

    def wait_for_time(self, time: int, condition: Condition) -> None:
        """Return at a virtual time, or earlier if the condition holds."""
        schedule = self._schedule
        with self:
            schedule.at(max(time, schedule.now), lambda: None)  # Conditions are checked per event.
        self.wait_until(lambda: schedule.now >= time or condition())

    def wait_until(self, condition: Condition, is_idle: bool = False) -> None:
        """Return when the condition holds and it is this thread's turn; time passes meanwhile."""
        turn = _Turn(condition, is_idle)
        thread = threading.current_thread()
        with self._guard:
            self._waiting[thread] = turn
            if self._driver is None:
                self._driver = turn
            else:
                self._arrival.set()
        try:
            if self._driver is not turn:
                turn.signal.acquire()
            if not turn.is_given:
                self._drive(turn)
        finally:
            with self._guard:
                self._waiting.pop(thread, None)
                if self._driver is turn:
                    self._driver = next(iter(self._waiting.values()), None)
                    if self._driver is not None:
                        self._driver.signal.release()

    def _drive(self, own: _Turn) -> None:
        """Give turns to others, and let time pass, until it is the driver's own turn."""
        while True:
            while not self._is_quiet():
                sleep(GLANCE_SECONDS)
            with self._guard:
                for thread in threading.enumerate():
                    turn = self._waiting.get(thread)
                    if turn is not None and turn.condition():
                        break
                else:
                    turn = None
                if turn is own:
                    return
                if turn is not None:
                    del self._waiting[thread]
                    turn.is_given = True
                    turn.signal.release()
                    continue
                all_are_idle = all(each.is_idle for each in self._waiting.values())
                self._arrival.clear()
            limit = self.idle_limit() if all_are_idle and self.has_free_threads() else FOR_EVER
            if limit is None:
                self._arrival.wait(IDLE_CHECK_SECONDS)
                continue
            enough = own.condition if len(self._waiting) == 1 else self._is_anybody_due
            with self._world:
                self._schedule.run_until(limit, enough)

    def _is_anybody_due(self) -> bool:
        return any(turn.condition() for turn in list(self._waiting.values()))

    def _is_quiet(self) -> bool:
        """Return whether every other thread has slept all the time between two looks.

        Whoever waits for the interpreter gets it in between, or somebody else who does, and that
        may be one who has just come to wait for a turn, or who is about to end.
        """
        if threading.active_count() == 1:
            return True
        if any(thread.native_id is None for thread in threading.enumerate()):
            return False  # It has yet to begin.
        own = str(threading.get_native_id())
        try:
            tasks = [task for task in os.listdir(TASKS) if task != own]
        except OSError:
            return True  # This is not Linux.
        before, self._asleep = self._asleep, {task: self._look_at(task) for task in tasks}
        return all(seen and seen == before.get(task) for task, seen in self._asleep.items())

    def _look_at(self, task: str) -> bytes:
        """Return how often a thread that sleeps has done so; nothing for one that does not."""
        try:
            status = _read(f"{TASKS}/{task}/status")
            if b"\nState:\tS" in status:
                self._busy.pop(task, None)
                return status.rpartition(b"\nvoluntary_ctxt_switches:")[2].partition(b"\n")[0]
            figures = _read(f"{TASKS}/{task}/stat").rpartition(b")")[2].split()
        except OSError:
            return b"ended"
        used = (int(figures[11]) + int(figures[12])) / TICKS_A_SECOND  # in and for the program
        began = self._busy.setdefault(task, used)
        return b"never sleeps" if used - began > PATIENCE_SECONDS else b""
