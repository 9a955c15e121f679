"""Lets concurrent writes send their index claims together, as a group commit does with syncs.

Claims go to different Raft groups, so each needs its own log entry. But claims that start in the
same event loop iteration share their messages, wake-ups and syncs, and so do the writes that follow
them. A write therefore waits while the claims of the previous batch are in flight. A write that
finds none in flight does not wait.

Only the claims of a single put wait here. At that point it has written nothing, and holds no lock
or turn, so the wait is like a later arrival. The wait is limited, because one claim for a partition
without a leader would otherwise hold up all indexed writes of the node.
"""

from collections.abc import Callable
from typing import Final

from kvorum.protocol.timers import Timer, Timers

WAIT_US_MAX: Final = 10_000
# A larger batch would save little more, and would delay other requests.
BATCH_CALLS_MAX: Final = 16


class ClaimBatches:
    """The calls of one node whose claims are in flight, and those that wait for the next batch."""

    def __init__(self, timers: Timers) -> None:
        self._batch = 0  # The number of the latest batch.
        self._running = 0  # How many calls of that batch still have claims in flight.
        self._started_at = 0
        self._waiting: list[Callable[[int], None]] = []
        self._env = timers.env
        self._timer = Timer(timers, self._start_batch)

    def try_start(self) -> int:
        """Return the number of the batch in which a call may claim now, or 0 if it must wait."""
        age_us = self._env.now - self._started_at
        if not self._running or age_us >= WAIT_US_MAX:
            self._start_batch()
        elif age_us:
            return 0
        self._running += 1
        return self._batch

    def wait(self, on_start: Callable[[int], None]) -> None:
        """Call ``on_start`` with the number of the next batch, when that batch starts."""
        self._waiting.append(on_start)
        is_full = len(self._waiting) >= BATCH_CALLS_MAX
        self._timer.start_by(self._env.now if is_full else self._started_at + WAIT_US_MAX)

    def finish(self, batch: int) -> None:
        """Record that the claims of one call have their responses."""
        if batch == self._batch:
            self._running -= 1
            if not self._running and self._waiting:
                self._start_batch()

    def _start_batch(self) -> None:
        waiting, self._waiting = self._waiting, []
        self._timer.stop()
        self._batch += 1
        self._running, self._started_at = len(waiting), self._env.now
        for on_start in waiting:
            on_start(self._batch)
