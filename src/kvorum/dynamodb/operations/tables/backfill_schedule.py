"""Tracks which tables a node is backfilling.

API calls and the background rounds of ``maintenance.py`` coordinate through this schedule.
"""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager


class BackfillSchedule:
    """The tables that wait for a backfill step on this node, and the steps that are running."""

    def __init__(self) -> None:
        self._scheduled: dict[str, None] = {}  # An ordered set of table names.
        # Number of running steps by table, including the steps that API calls run.
        self._steps: Counter[str] = Counter()

    @property
    def scheduled(self) -> list[str]:
        """The names of the scheduled tables, in the order in which they were scheduled."""
        return list(self._scheduled)

    def schedule(self, name: str) -> None:
        """Schedule a table's backfill now, instead of waiting for the periodic check to find it."""
        self._scheduled[name] = None

    def unschedule(self, name: str) -> None:
        """Remove a scheduled table from the schedule."""
        del self._scheduled[name]

    def is_running_step(self, name: str) -> bool:
        """Return whether any call on this node is running a step for the table."""
        return name in self._steps

    @contextmanager
    def running_step(self, name: str) -> Iterator[None]:
        """Register a running step, so that other calls can wait for it instead of repeating it."""
        self._steps[name] += 1
        try:
            yield
        finally:
            self._steps -= Counter([name])
