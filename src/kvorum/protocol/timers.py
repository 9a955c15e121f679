"""Timers for periodic and background work, kept in one heap.

A timer cannot be canceled; a component that no longer needs it ignores the callback. Client
requests do not use timers. They wait in a queue that is ordered by deadline, and a periodic sweep
checks the head of that queue (``requests/admission.py``).
"""

from collections.abc import Callable
from heapq import heappop, heappush


class Timers:
    """Callbacks with deadlines, in microseconds on the clock ``Environment.now``.

    Timers with equal deadlines fire in the order in which they were set.
    """

    __slots__ = ("_heap", "_held", "_sequence")

    def __init__(self) -> None:
        self._heap: list[tuple[int, int, Callable[[], None]]] = []
        self._held: list[tuple[int, int, Callable[[], None]]] = []
        self._sequence = 0

    def at(self, deadline: int, call: Callable[[], None]) -> None:
        """Schedule a callback for ``deadline``."""
        self._sequence += 1
        heappush(self._heap, (deadline, self._sequence, call))

    def hold(self) -> None:
        """Suspend all current timers until ``release``. Timers that are set later fire as usual."""
        self._held += self._heap
        self._heap = []

    def release(self) -> None:
        """Resume the suspended timers. Many of them may be overdue."""
        held, self._held = self._held, []
        for entry in held:
            heappush(self._heap, entry)

    def next_deadline(self) -> int:
        """Return the earliest deadline, or -1 if there is none."""
        return self._heap[0][0] if self._heap else -1

    def fire(self, now: int) -> None:
        """Run all callbacks that are due."""
        while self._heap and self._heap[0][0] <= now:
            heappop(self._heap)[2]()
