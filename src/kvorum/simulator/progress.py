"""Waits that end when their work stops advancing, however long the work takes in total.

Work advances when it reaches a *milestone* for the first time, such as the delivery of a certain
change, or the repair of a certain key. Work that goes around in circles reaches no new milestone,
and so counts as stalled.
"""

from collections.abc import Callable, Hashable, Iterable
from typing import Final

from kvorum.simulator.plans.plan import SECOND, Plan
from kvorum.simulator.runtime.scheduler import Schedule

# The longest time without progress on a healthy cluster with the default durations.
STALL_US: Final = 30 * SECOND
# A bug can make up new work forever. No plan has enough real work for this time.
ENDLESS_US: Final = 1_800 * SECOND
POLL_US: Final = SECOND // 2


class Progress:
    """The progress of one piece of work, which begins now."""

    def __init__(self, schedule: Schedule, plan: Plan, pause_us: int = 0) -> None:
        """``pause_us`` is the longest time for which the product itself may suspend this work."""
        self._schedule = schedule
        self._stall_us = plan.stretched(STALL_US) + pause_us
        self._began_at = self._advanced_at = schedule.now
        self._milestones: set[Hashable] = set()

    def reach(self, *milestone: Hashable) -> None:
        if milestone not in self._milestones:
            self._milestones.add(milestone)
            self._advanced_at = self._schedule.now

    def stalls_at(self) -> int:
        """Return the time at which the work has stalled, unless it advances before."""
        return min(self._advanced_at + self._stall_us, self._began_at + ENDLESS_US)

    @property
    def is_stalled(self) -> bool:
        return self._schedule.now >= self.stalls_at()

    def run_until(self, is_done: Callable[[], bool]) -> bool:
        """Run the simulation, whose events call ``reach``. Return whether the work is done."""
        while not (is_done() or self.is_stalled):
            self._schedule.run_until(self.stalls_at(), is_done)
        return is_done()

    def resolve(
        self, find_problems: Callable[[], Iterable[str]], wait: Callable[[], None] | None = None
    ) -> list[str]:
        """Run the simulation while problems keep disappearing, and return those that remain.

        The description of a problem must change only when its repair has advanced. ``wait`` runs
        the simulation between two searches, if the caller has something to do meanwhile.
        """
        problems = list(find_problems())
        while problems and not self.is_stalled:
            if wait is None:
                self._schedule.run_until(self._schedule.now + POLL_US)
            else:
                wait()
            earlier, problems = problems, list(find_problems())
            for solved in set(earlier).difference(problems):
                self.reach(solved)
        return problems
