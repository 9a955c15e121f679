"""Schedules an application's threads so that they use a simulated cluster one at a time.

Virtual time advances only while no thread is running: every thread either waits for the cluster or
sleeps in the kernel, for example on a lock. Threads that wait for the cluster are released one at a
time, oldest thread first. A run therefore depends only on its seed, and not on the machine's load.
New threads also wait for their turn before they start, because they may take work from a shared
queue.

A long poll, such as that of a background worker in ``changes()``, is an *idle* wait. While there
are only idle waits and some other thread or task could still act, virtual time advances no faster
than real time. Otherwise a lock would expire while the test sleeps for a millisecond.

When the cluster ends, the threads that still use it are stopped (``leftover_threads.py``).

Only Linux reports which threads are sleeping. On other systems threads still work, but their order
is not deterministic.
"""

import os
import sys
import threading
from collections.abc import Callable

# Import these functions by name, so that they keep working if a test patches the time module.
from time import monotonic, sleep
from types import FrameType
from typing import Any, Final, NoReturn, Self

from kvorum.errors import Refused
from kvorum.simulator.runtime.scheduler import Schedule
from kvorum.testing.leftover_threads import (
    CLUSTER_ENDED,
    note_stopped_thread,
    pool_threads_of,
    stopping_error,
)

# The interval between checks of whether the other threads are asleep.
SLEEP_POLL_SECONDS: Final = 0.00005
# The CPU time after which the scheduler stops waiting for a thread that never sleeps.
BUSY_THREAD_SECONDS: Final = 1.0
TICKS_PER_SECOND: Final = os.sysconf("SC_CLK_TCK") if hasattr(os, "sysconf") else 100
FOREVER: Final = 1 << 62
# While threads wait only for long polls, virtual time advances in steps of this length, and each
# step takes the same amount of real time. If a test pauses for less than one step, virtual time
# does not advance at all, so short pauses cannot make two runs differ.
IDLE_STEP_SECONDS: Final = 0.25
IDLE_CHECK_SECONDS: Final = 0.01
# At the end of a test, threads get this much virtual time to finish the requests that they have
# begun. A worker thread that serves several tests is thus not stopped in the middle of a short job.
FINISH_US: Final = 100_000
TASKS: Final = "/proc/self/task"
Condition = Callable[[], bool]


def _always() -> bool:
    return True


def _read(path: str) -> bytes:
    with open(path, "rb", 0) as file:
        return file.read()


class _Waiter:
    """A thread that waits until its condition holds and all other threads are asleep."""

    def __init__(self, condition: Condition, is_idle: bool) -> None:
        self.condition = condition
        self.is_idle = is_idle
        self.is_released = False
        self.signal = threading.Lock()  # The thread sleeps by blocking on this lock.
        self.signal.acquire()


class ThreadScheduler:
    """Releases waiting threads one at a time. One of them, the driver, advances virtual time.

    Code that changes the simulation must run inside ``with scheduler:``.
    """

    # Held while a driver waits for all other threads to sleep. If the drivers of two clusters
    # polled at the same time, neither would ever see the other one asleep.
    _polling_lock = threading.RLock()

    @classmethod
    def reset_after_fork(cls) -> None:
        cls._polling_lock = threading.RLock()  # Its holder does not exist in the child process.

    def __init__(self, schedule: Schedule) -> None:
        self._schedule = schedule
        self._waiting: dict[threading.Thread, _Waiter] = {}
        self._driver: _Waiter | None = None
        self._guard = threading.Lock()  # Protects ``_waiting`` and ``_driver``.
        self._simulation_lock = threading.Lock()  # Held while the simulation runs or is changed.
        # The result of the latest ``_sleep_state`` for each thread id.
        self._asleep: dict[str, bytes] = {}
        # For each running thread: the CPU time that it had used when it was first seen running.
        self._busy: dict[str, float] = {}
        self._profiler: Any = None
        # The threads that existed before the cluster started.
        self._bystanders: set[threading.Thread] = set()
        self._arrival = threading.Event()  # Set when a thread begins to wait.
        # The virtual time up to which the clock may advance while threads wait only for long polls.
        self._idle_limit = 0
        # The current virtual time, and the real time at which it was first observed.
        self._standstill = (-1, 0.0)
        self.is_over = False
        # The threads that the test has left running. They are stopped when they use the cluster.
        self._leftovers: set[threading.Thread] = set()
        # The daemon threads that are older than the cluster, and the pools of their event loops.
        # They may serve later tests too, and they cannot keep the process from exiting.
        self._survivors: set[threading.Thread] = set()
        # The threads that need no further line in pytest's summary if they are stopped.
        self._noted: set[threading.Thread] = set()
        self._test = ""  # The test of pytest that has ended the cluster, if any.

    def watch_new_threads(self) -> None:
        self._bystanders = set(threading.enumerate()) - {threading.current_thread()}
        self._profiler = threading.getprofile()
        threading.setprofile(self._on_first_call)

    def finish_requests(self) -> None:
        """Give the other threads a moment to finish everything except their idle waits."""
        own = threading.current_thread()
        self.wait_for_time(self._schedule.now + FINISH_US, lambda: self._are_others_idle(own))

    def _are_others_idle(self, own: threading.Thread) -> bool:
        waiting = list(self._waiting.items())
        return all(waiter.is_idle for thread, waiter in waiting if thread is not own)

    def end(self) -> None:
        """Stop the threads that wait for the cluster, and return when they have ended or sleep."""
        threading.setprofile(self._profiler)
        self._test = os.environ.get("PYTEST_CURRENT_TEST", "").rpartition(" (")[0]
        self._noted.add(threading.current_thread())  # Only its tasks are cancelled.
        with self._guard:
            daemons = {thread for thread in self._bystanders if thread.daemon}
            self._survivors = daemons.union(*map(pool_threads_of, daemons))
            self._leftovers = self._other_threads() - self._survivors
            self.is_over = True
            # Later waits do not count, because a thread that is not stopped may sleep in a loop.
            interrupted = set(self._waiting.values())

        def are_all_released() -> bool:
            waiting = dict(self._waiting)
            return self._leftovers.isdisjoint(waiting) and interrupted.isdisjoint(waiting.values())

        if self._leftovers or interrupted:
            self._wait(are_all_released)

    def _other_threads(self) -> set[threading.Thread]:
        """Return the other threads that the test has started, or that wait for the cluster."""
        started = set(threading.enumerate()) - self._bystanders
        return (started | set(self._waiting)) - {threading.current_thread()}

    def is_survivor(self) -> bool:
        """Return whether the current thread may serve later tests, after the cluster has ended."""
        return threading.current_thread() in self._survivors

    def stop_caller(self) -> NoReturn:
        """Stop the current asyncio task, or else the current thread."""
        if (thread := threading.current_thread()) not in self._noted:
            self._noted.add(thread)
            note_stopped_thread(self._test)
        raise stopping_error()

    def stop_if_left_over(self) -> None:
        """Stop the current thread or task if its thread has outlived the cluster."""
        if self.is_over and threading.current_thread() in self._leftovers:
            self.stop_caller()

    def _on_first_call(self, frame: FrameType, event: str, argument: object) -> None:
        sys.setprofile(self._profiler)
        self._wait(_always)  # A new thread is never stopped, because it may not use the cluster.

    def __enter__(self) -> Self:
        self.wait_until(_always)
        self._simulation_lock.acquire()
        return self

    def __exit__(self, *error: object) -> None:
        self._simulation_lock.release()

    def allow_idle(self, duration: int) -> None:
        """Let virtual time advance by ``duration`` microseconds without waiting for real time.

        This applies even if only long polls are waiting.
        """
        self._idle_limit = max(self._idle_limit, self._schedule.now + duration)

    def idle_limit(self) -> int | None:
        """Return the virtual time up to which the clock can advance while only long polls wait.

        Returns None if the clock must stand still until more real time has passed.
        """
        now = self._schedule.now
        if now >= self._idle_limit:
            if now != self._standstill[0]:
                self._standstill = (now, monotonic())
            if monotonic() - self._standstill[1] < IDLE_STEP_SECONDS:
                return None
            self.allow_idle(round(IDLE_STEP_SECONDS * 1_000_000))
        return self._idle_limit

    def has_free_threads(self) -> bool:
        """Return whether the test has another thread that is not blocked on the cluster."""
        return any(
            thread not in self._waiting and thread not in self._bystanders
            for thread in threading.enumerate()
            if thread is not threading.current_thread()
        )

    def wait_for_time(self, time: int, condition: Condition) -> None:
        """Return at a virtual time, or earlier if the condition holds or the cluster ends."""
        schedule, was_over = self._schedule, self.is_over
        with self:
            # The simulator checks its stop condition only after an event, so schedule an empty
            # event at the target time.
            schedule.at(max(time, schedule.now), lambda: None)
        self.wait_until(lambda: schedule.now >= time or self.is_over != was_over or condition())

    def wait_until(self, condition: Condition, is_idle: bool = False) -> None:
        """Advance virtual time until the condition holds and it is this thread's turn.

        If the cluster ends first, the thread is stopped if it is left over, or gets ``Refused``.
        """
        was_over = self.is_over
        self.stop_if_left_over()
        self._wait(lambda: condition() or self.is_over != was_over, is_idle)
        self.stop_if_left_over()
        if self.is_over != was_over and not condition():
            raise Refused(CLUSTER_ENDED)

    def _wait(self, condition: Condition, is_idle: bool = False) -> None:
        turn = _Waiter(condition, is_idle)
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
            if not turn.is_released:
                self._drive(turn)
        finally:
            with self._guard:
                self._waiting.pop(thread, None)
                if self._driver is turn:
                    self._driver = next(iter(self._waiting.values()), None)
                    if self._driver is not None:
                        self._driver.signal.release()

    def _drive(self, own: _Waiter) -> None:
        """Advance virtual time and release other threads, until this thread can continue."""
        while True:
            with self._polling_lock:
                while not self._is_quiet():
                    sleep(SLEEP_POLL_SECONDS)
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
                    turn.is_released = True
                    turn.signal.release()
                    continue
                all_are_idle = all(waiter.is_idle for waiter in self._waiting.values())
                self._arrival.clear()
            limit = self.idle_limit() if all_are_idle and self.has_free_threads() else FOREVER
            if limit is None:
                self._arrival.wait(IDLE_CHECK_SECONDS)
                continue
            enough = own.condition if len(self._waiting) == 1 else self._is_any_waiter_ready
            with self._simulation_lock:
                self._schedule.run_until(limit, enough)

    def _is_any_waiter_ready(self) -> bool:
        return any(turn.condition() for turn in list(self._waiting.values()))

    def _is_quiet(self) -> bool:
        """Return whether every other thread has slept continuously since the previous check.

        One check is not enough, because a thread that waits for the GIL also appears to sleep. If
        any threads are waiting for the GIL, one of them gets it and runs between two checks, and
        the second check detects this. All threads are checked, because even a thread that is about
        to block on the cluster or to exit can hold the GIL.
        """
        if threading.active_count() == 1:
            return True
        if any(thread.native_id is None for thread in threading.enumerate()):
            return False  # The thread has not started running yet.
        own = str(threading.get_native_id())
        try:
            tasks = [task for task in os.listdir(TASKS) if task != own]
        except OSError:
            # Only Linux reports which threads are sleeping. On other systems, assume that all are.
            return True
        before, self._asleep = self._asleep, {task: self._sleep_state(task) for task in tasks}
        return all(seen and seen == before.get(task) for task, seen in self._asleep.items())

    def _sleep_state(self, task: str) -> bytes:
        """Return a value that stays the same while a thread sleeps, or ``b""`` if it is running.

        For a sleeping thread, the value is its number of voluntary context switches.
        """
        try:
            status = _read(f"{TASKS}/{task}/status")
            if b"\nState:\tS" in status:
                self._busy.pop(task, None)
                return status.rpartition(b"\nvoluntary_ctxt_switches:")[2].partition(b"\n")[0]
            fields = _read(f"{TASKS}/{task}/stat").rpartition(b")")[2].split()
        except OSError:
            return b"ended"
        used = (int(fields[11]) + int(fields[12])) / TICKS_PER_SECOND  # User time plus system time.
        began = self._busy.setdefault(task, used)
        return b"never sleeps" if used - began > BUSY_THREAD_SECONDS else b""


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=ThreadScheduler.reset_after_fork)
