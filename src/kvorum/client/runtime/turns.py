"""How the threads or tasks of one client wait for each other: in order, and without polling.

A waiter passes a ``Signal`` to its runtime's ``wait_for``, which is the only part that differs
between threads, asyncio and the simulator. ``Turns`` is a first-in, first-out queue of signals.

These classes use no mutex, because a forked process could inherit it in a locked state, and a
signal handler could interrupt its holder. They rely on single list operations being atomic.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable
from itertools import takewhile
from typing import Self


class Signal:
    """An event that happens once, and for which one thread or task waits."""

    def __init__(self) -> None:
        self.is_set = False
        # Provided by the runtime during a wait. It must tolerate being called more than once.
        self.wake: Callable[[], object] | None = None

    def set(self, *_: object) -> None:
        """Wake the waiter. Arguments are ignored, so that the method can serve as a callback."""
        self.is_set = True
        wake = self.wake
        if wake is not None:
            wake()


class Turn(Signal):
    """A place in a queue, which is set when its turn has come. Leaving a ``with`` block ends it."""

    def __init__(self, turns: Turns, owner: object) -> None:
        super().__init__()
        # A failed task refers to its variables through its exception. A strong reference would thus
        # keep a forgotten lock from being collected, and nothing would warn that it is still held.
        self._owner = None if owner is None else weakref.ref(owner)
        self._turns: Turns | None = turns

    def belongs_to(self, owner: object) -> bool:
        return self._owner is not None and self._owner() is owner

    @property
    def is_first(self) -> bool:
        turns = self._turns
        return turns is not None and turns.queue[:1] == [self]

    def end(self) -> None:
        """Leave the queue, whether or not the turn has come. Further calls do nothing."""
        turns, self._turns = self._turns, None
        if turns is not None:
            turns.remove(self)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *error: object) -> None:
        self.end()


class Turns:
    """A queue whose first member has the turn."""

    def __init__(self, *, are_instant: bool = False) -> None:
        """``are_instant`` is for tasks that end their turn without awaiting anything.

        Consecutive waiters are then woken together, and run in that order. Otherwise the queue
        would advance by only one task in each iteration of a busy event loop.
        """
        self.queue: list[Turn] = []
        self._are_instant = are_instant

    def has(self, owner: object) -> bool:
        """Return whether a thread or task is in the queue, so that it would wait for itself."""
        return any(turn.belongs_to(owner) for turn in self.queue[:])

    def join(self, owner: object = None) -> Turn:
        turn = Turn(self, owner)
        self.queue.append(turn)
        if turn.is_first:
            turn.set()
        return turn

    def remove(self, turn: Turn) -> None:
        try:
            self.queue.remove(turn)
        except ValueError:
            return  # Two threads have ended the turn at the same time.
        woken = self.queue[:1]
        if not woken or woken[0].is_set:
            return
        if self._are_instant:
            woken = list(takewhile(lambda each: each.wake is not None, self.queue)) or woken
        for each in woken:
            each.set()
