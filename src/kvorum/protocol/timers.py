"""Timers for timeouts, retries and periodic work, kept in one heap.

- ``Timer`` is a callback that can be started, restarted and stopped.
- ``Timers.every`` creates a ``Timer`` for a periodic task.
- ``Timers.at`` schedules a single call that is never canceled.

Client requests do not use timers. They wait in a queue that is ordered by deadline, and a periodic
sweep checks the head of that queue (``requests/admission.py``).
"""

from collections.abc import Callable
from heapq import heappop, heappush
from typing import Final

from kvorum.base.backoff import Backoff
from kvorum.protocol.environment import Environment

# The pause before a node retries an operation that has failed for a temporary reason. It is also
# the first pause of the default backoff, which doubles up to ``RETRY_PAUSE_MAX_US``.
RETRY_PAUSE_US: Final = 100_000
RETRY_PAUSE_MAX_US: Final = 10_000_000
# A periodic timer keeps its phase if it is late by at most this fraction of its interval. Timers
# that were started together then stay together, and share their wake-ups.
LATENESS_DIVISOR: Final = 16


def default_backoff() -> Backoff:
    """Return the backoff for retries that have no reason to use other pauses."""
    return Backoff(RETRY_PAUSE_US, RETRY_PAUSE_MAX_US)


def _do_nothing() -> None:
    pass


class Timer:
    """A callback with at most one deadline. The timer stops just before the callback runs.

    Stopping a timer or postponing its deadline only changes fields of this object. ``Timers``
    corrects the heap when the outdated entry reaches the top, so both operations are cheap enough
    for the request path.
    """

    __slots__ = (
        "_callback",
        "_entry_deadline",
        "_entry_sequence",
        "_interval_us",
        "_sequence",
        "_timers",
        "deadline",
    )

    def __init__(self, timers: "Timers", callback: Callable[[], None]) -> None:
        """Create a stopped timer."""
        self._timers = timers
        self._callback = callback
        # The time at which the callback will run, or -1 if the timer is stopped.
        self.deadline = -1
        # The interval of a periodic timer. It is 0 for other timers.
        self._interval_us = 0
        # The sequence number of the latest start, or 0 after ``stop``. It orders equal deadlines.
        self._sequence = 0
        # The key of this timer's entry in the heap. The sequence number is 0 if there is no entry.
        self._entry_deadline = 0
        self._entry_sequence = 0

    @property
    def is_running(self) -> bool:
        return self.deadline >= 0

    def start(self, delay_us: int) -> None:
        """Run the callback after ``delay_us``, instead of at any previous deadline."""
        self.start_at(self._timers.env.now + delay_us)

    def start_at(self, deadline: int) -> None:
        """Run the callback at ``deadline``, instead of at any previous deadline."""
        # A negative deadline is simply overdue, and must not be mistaken for a stopped timer.
        self.deadline = max(deadline, 0)
        self._sequence = self._timers._next_sequence()
        if not self._entry_sequence or self.deadline < self._entry_deadline:
            self._enqueue()

    def start_within(self, delay_us: int) -> None:
        """Run the callback after ``delay_us``, unless it is due by then anyway."""
        self.start_by(self._timers.env.now + delay_us)

    def start_by(self, deadline: int) -> None:
        """Run the callback at ``deadline``, unless it is due by then anyway."""
        if self.deadline < 0 or max(deadline, 0) < self.deadline:
            self.start_at(deadline)

    def stop(self) -> None:
        """Cancel the callback, if the timer is running."""
        self.deadline = -1
        self._sequence = 0

    def close(self) -> None:
        """Stop the timer for good, and release its callback.

        A timer and its owner usually refer to each other. A short-lived owner must close its
        timers, or else its memory is freed only by the next full garbage collection.
        """
        self.stop()
        self._callback = _do_nothing

    def _enqueue(self) -> None:
        self._entry_deadline = self.deadline
        self._entry_sequence = self._sequence
        heappush(self._timers._heap, (self.deadline, self._sequence, self))

    def _fire(self) -> None:
        sequence, deadline = self._sequence, self.deadline
        self.deadline = -1
        self._entry_sequence = 0
        self._callback()
        if self._interval_us and self._sequence == sequence:
            now = self._timers.env.now
            is_on_time = now - deadline <= self._interval_us // LATENESS_DIVISOR
            self.start_at((deadline if is_on_time else now) + self._interval_us)


class Timers:
    """All timers of a node. Deadlines are in microseconds, on the clock ``Environment.now``.

    Timers with equal deadlines fire in the order in which they were last started.
    """

    __slots__ = ("_heap", "_held", "_sequence", "env", "fired")

    def __init__(self, env: Environment) -> None:
        self.env = env
        # The number of callbacks that have run.
        self.fired = 0
        # Each entry has a deadline, a unique sequence number, and a timer or a plain callback.
        self._heap: list[tuple[int, int, Timer | Callable[[], None]]] = []
        self._held: list[tuple[int, int, Timer | Callable[[], None]]] = []
        self._sequence = 0

    def at(self, deadline: int, callback: Callable[[], None]) -> None:
        """Schedule one call for ``deadline``. Use a ``Timer`` if the call may become obsolete."""
        heappush(self._heap, (deadline, self._next_sequence(), callback))

    def every(self, interval_us: int, callback: Callable[[], None]) -> Timer:
        """Start a timer that runs ``callback`` after each ``interval_us``, until it is stopped.

        After a late call, the interval counts from that call, so missed calls are not made up for.
        The timer can be restarted like any other, also by the callback, to move the next call.
        """
        assert interval_us > 0
        timer = Timer(self, callback)
        timer._interval_us = interval_us
        timer.start(interval_us)
        return timer

    def hold(self) -> None:
        """Suspend all current timers until ``release``.

        Timers that are started or restarted later fire as usual.
        """
        heap, self._heap = self._heap, []
        for deadline, sequence, target in heap:
            if not isinstance(target, Timer):
                self._held.append((deadline, sequence, target))
            elif sequence == target._entry_sequence:
                target._entry_sequence = 0
                if target.is_running:
                    self._held.append((target.deadline, target._sequence, target))

    def release(self) -> None:
        """Resume the suspended timers. Many of them may be overdue."""
        held, self._held = self._held, []
        for deadline, sequence, target in held:
            if not isinstance(target, Timer):
                heappush(self._heap, (deadline, sequence, target))
            elif sequence == target._sequence:
                target._enqueue()

    def next_deadline(self) -> int:
        """Return the earliest deadline, or -1 if there is none."""
        heap = self._heap
        while heap:
            deadline, sequence, target = heap[0]
            if not isinstance(target, Timer) or sequence == target._sequence:
                return deadline
            # The timer was stopped or restarted after this entry was made.
            heappop(heap)
            if sequence == target._entry_sequence:
                target._entry_sequence = 0
                if target.is_running:
                    target._enqueue()
        return -1

    def fire(self, now: int) -> None:
        """Run all callbacks that are due."""
        while self.next_deadline() <= now and self._heap:
            target = heappop(self._heap)[2]
            self.fired += 1
            if isinstance(target, Timer):
                target._fire()
            else:
                target()

    def _next_sequence(self) -> int:
        self._sequence += 1
        return self._sequence
