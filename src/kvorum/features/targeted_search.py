"""Lets a consumer's search for changes skip the members that have reported no write.

A search that finds nothing on a member keeps that result. It remains valid during the member's
**quiet period**, which ends at the member's next report (``table_activity.py``). After a write, a
search thus asks only the owners of the written key, however many nodes the cluster has.

A report can be late, for example because its sender has just frozen. A targeted search can
therefore delay a change, and its empty result does not prove that no change is left. Consumers
allow it only for requests after which they will ask again (``may_skip``).
"""

from typing import Any

from kvorum.features.table_activity import QuietPeriod, TableActivity
from kvorum.protocol.core import Core


class TargetedSearch:
    """One search. The caller must be subscribed to the tables, or else nothing is skipped."""

    def __init__(self, core: Core, table_ids: list[bytes], name: str) -> None:
        """Searches with the same ``name`` and tables share their results."""
        self._activity = core.feature(TableActivity)
        self._table_ids = table_ids
        self._name = name
        # The quiet periods of each member, one for each table, from before the member was asked.
        self._periods: dict[int, list[QuietPeriod]] = {}

    def recall(self, member: int) -> Any:
        """Return a member's kept result if it is still valid, or None. Call this before asking."""
        periods = []
        for table_id in self._table_ids:
            period = self._activity.quiet_period(table_id, member)
            if period is None:
                return None
            periods.append(period)
        self._periods.setdefault(member, periods)
        kept_in, result = periods[0].results.get(self._name, (None, None))
        return result if kept_in == periods[1:] else None

    def keep(self, member: int, result: Any) -> None:
        """Keep a member's result until its next report, which may already have arrived."""
        if periods := self._periods.get(member):
            # The first period is left out of its own results, so that it is no reference cycle.
            periods[0].results[self._name] = periods[1:], result

    def ask_all_next_time(self) -> None:
        """Discard the results of all members, including those of this search."""
        self._activity.end_quiet_periods(self._table_ids[0])
