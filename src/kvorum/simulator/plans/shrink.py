"""Shrinks a failing plan to the smallest one that still fails in the same way.

The shrinker first removes everything that comes after the failure. It then reduces the nodes,
tables, clients, keys, values, settings and duration, which makes later trials cheaper. Finally it
removes faults, operations, fault points, thresholds and scaled durations: half of them at a time,
then a quarter, and so on down to single entries (delta debugging, Zeller and Hildebrandt 2002).
These steps are repeated until nothing more can be removed.

Two failures count as the same if the same checker reports them. Other failures that a smaller plan
may cause are ignored.
"""

from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any, Final

from kvorum.base.config import NodeConfig
from kvorum.simulator.plans.generate_durations import rules_broken_by
from kvorum.simulator.plans.plan import SECOND, Plan
from kvorum.simulator.run import STARTUP_US, Result, run_plan
from kvorum.simulator.simulation import checker_of

ENTRIES: Final = ("faults", "work", "points", "thresholds", "durations")
ROUNDS_MAX: Final = 8  # Shrinking usually finishes after two or three rounds.
SHORTEST_TAIL_US: Final = SECOND // 10
EXCEPTION: Final = "exception"


def kind_of(failure: str) -> str:
    """Return the name of a failure's checker, followed by the exception type if there is one."""
    checker = checker_of(failure)
    if checker != EXCEPTION:
        return checker
    # The last line is the time of the failure, so the exception is on the line before it.
    raised = failure.splitlines()[-2]
    return f"{EXCEPTION} {raised.partition(':')[0]}"


class Shrinker:
    """Searches for a smaller plan that fails in the same way as the given plan."""

    def __init__(
        self,
        plan: Plan,
        result: Result,
        tell: Callable[[str], None],
        run: Callable[..., Result] | None = None,
    ) -> None:
        """Prepare to minimize ``plan``, whose simulation failed with ``result``.

        ``tell`` receives progress messages. ``run`` replaces ``run_plan``.
        """
        self.plan = plan
        self.kind = kind_of(result.failures[0])
        self.trials = 0
        self._run = run or run_plan
        self._failed_at = self._run(plan, until=self.kind).virtual_microseconds
        self._tell = tell

    def shrink(self) -> None:
        """Shrink the plan, and leave the smallest failing version in ``self.plan``."""
        for _ in range(ROUNDS_MAX):
            before = self.plan
            self._drop_late()
            for smaller in REDUCTIONS:
                self._reduce(smaller)
            for name in ENTRIES:
                self._drop_entries(name)
            self._tell(
                f"{self.trials} trials: {len(self.plan.work)} operations, "
                f"{len(self.plan.faults)} faults, {self.plan.members} nodes"
            )
            if self.plan == before:
                return

    def _try(self, candidate: Plan) -> bool:
        """Run a smaller simulation plan, and keep it if it reproduces the original failure.

        Returns whether the plan was kept.
        """
        # A duration cannot return to its default alone if the factor of another relies on it.
        if candidate.durations != self.plan.durations and rules_broken_by(candidate.durations):
            return False
        self.trials += 1
        result = self._run(candidate, until=self.kind)
        if not any(kind_of(failure) == self.kind for failure in result.failures):
            return False
        self.plan = candidate
        self._failed_at = result.virtual_microseconds
        return True

    def _drop_late(self) -> None:
        """Remove the operations and faults that had not begun at the time of the failure."""
        plan, last = self.plan, self._failed_at - STARTUP_US
        work = tuple(work for work in plan.work if work.at <= last)
        faults = tuple(fault for fault in plan.faults if fault.at <= last)
        early = replace(plan, work=work, faults=faults, duration=min(plan.duration, last))
        if early != plan:
            self._try(early)

    def _drop_entries(self, name: str) -> None:
        size = len(getattr(self.plan, name))
        while size:
            start = 0
            while start < len(getattr(self.plan, name)):
                whole = getattr(self.plan, name)
                entries = list(whole.items() if isinstance(whole, dict) else whole)
                del entries[start : start + size]
                changed: dict[str, Any] = {name: type(whole)(entries)}
                if not self._try(replace(self.plan, **changed)):
                    start += size
            size //= 2

    def _reduce(self, smaller: Callable[[Plan], Iterator[Plan]]) -> None:
        """Reduce one parameter to the smallest value with which the simulation still fails."""
        for candidate in smaller(self.plan):
            # Stop at the current value, because the remaining candidates are not smaller.
            if candidate == self.plan or self._try(candidate):
                return


# Each of the following functions yields smaller variants of a simulation plan, the smallest first.
# Each function reduces one parameter.


def _tables(plan: Plan) -> Iterator[Plan]:
    used = {work.table for work in plan.work}
    tables = tuple(
        table for index, table in enumerate(plan.tables) if not index or table.name in used
    )
    yield replace(plan, tables=tables)


def _members(plan: Plan) -> Iterator[Plan]:
    for members in range(1, plan.members):
        n = min(plan.n, members)
        tables = tuple(
            replace(table, r=min(table.r, n), w=min(table.w, n)) for table in plan.tables
        )
        volatile = tuple(member for member in plan.volatile if member <= members)
        yield replace(plan, members=members, n=n, tables=tables, volatile=volatile)


def _clients(plan: Plan) -> Iterator[Plan]:
    for clients in range(min(len(plan.work), 1), plan.clients):
        yield replace(plan, clients=clients)


def _keys(plan: Plan) -> Iterator[Plan]:
    for keys in (1, 2, 4):
        if keys < plan.keys:
            yield replace(plan, keys=keys)


def _values(plan: Plan) -> Iterator[Plan]:
    yield replace(plan, value_bytes=0)


def _volatile(plan: Plan) -> Iterator[Plan]:
    yield replace(plan, volatile=())


def _duration(plan: Plan) -> Iterator[Plan]:
    """Yield plans with shorter durations that still include all operations and faults."""
    moments = [work.at for work in plan.work] + [fault.at for fault in plan.faults]
    begins = max(moments, default=0)
    for tail in (SHORTEST_TAIL_US, SECOND):
        if begins + tail < plan.duration:
            yield replace(plan, duration=begins + tail)


def _timing(plan: Plan) -> Iterator[Plan]:
    yield replace(plan, timer_slack=0, jitter=0, delay=1_000, disk_delay=5_000)
    yield replace(plan, timer_slack=0, jitter=100)
    yield replace(plan, timer_slack=0)
    yield replace(plan, message_cost=0, unit_cost=0)
    yield replace(plan, zones=(), distances=())
    yield replace(plan, distances=())


def _settings(plan: Plan) -> Iterator[Plan]:
    yield replace(plan, config=NodeConfig(), freeze_bytes=1 << 20, limit_bytes=4 << 20)
    yield replace(plan, config=NodeConfig())


REDUCTIONS: Final[tuple[Callable[[Plan], Iterator[Plan]], ...]] = (
    _members, _tables, _clients, _keys, _values, _volatile, _duration, _timing, _settings,
)  # fmt: skip
