"""Finds the DynamoDB writes that may not have finished their cleanup.

A node removes a write's locks and obsolete index claims after it has responded. An attempt counts
as *interrupted* if its outcome was unknown, or if the cluster was disturbed before that cleanup
must have ended. ``leftovers.py`` allows only these attempts to leave something behind.
"""

from bisect import bisect_left
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from kvorum.base.durations import DESCRIPTION_CACHE
from kvorum.simulator.checks.linearizable import NEVER
from kvorum.simulator.plans.plan import SECOND

if TYPE_CHECKING:
    from kvorum.simulator.simulation import World

CLEANUP_US: Final = SECOND  # On a healthy cluster, a cleanup ends this soon after its response.
WATCH_INTERVAL_US: Final = SECOND // 10


@dataclass(slots=True)
class WriteAttempt:
    """One attempt of a call that writes items."""

    items: list[str]  # The ``id`` of each item.
    token: str  # The ClientRequestToken of a transaction.
    began: int
    ended: int = NEVER
    is_certain: bool = False  # Whether the client has learned the attempt's outcome.


def written_items(operation: str, request: dict[str, Any]) -> list[str]:
    """Return the ``id`` of each item that a request writes or locks."""
    writes: list[dict[str, Any]] = []
    if operation in ("PutItem", "UpdateItem", "DeleteItem"):
        writes = [request]
    elif operation == "TransactWriteItems":
        writes = [write for each in request["TransactItems"] for write in each.values()]
    elif operation == "BatchWriteItem":
        batches = request["RequestItems"].values()
        writes = [write for batch in batches for each in batch for write in each.values()]
    return [(write.get("Key") or write["Item"])["id"]["S"] for write in writes]


class Interruptions:
    """The write attempts of one simulation, and the times at which its cluster was disturbed."""

    def __init__(self, world: "World") -> None:
        self._world = world
        self.attempts: list[WriteAttempt] = []
        # When an index was first requested for a table with items, and when it was active.
        self.index_requested_at = self.index_active_at = NEVER
        self._disturbed_at: list[int] = []
        self._faults_began_at = 0
        self._accidents = 0

    def watch(self) -> None:
        """Start to observe the cluster. The times of the plan's faults count from now."""
        self._faults_began_at = self._world.schedule.now
        self._observe()

    def _observe(self) -> None:
        world = self._world
        now, elapsed = world.schedule.now, world.schedule.now - self._faults_began_at
        accidents = world.faults.total() + world.points.total()
        accidents += sum(process.env.counters.overloads for process in world.running)
        if (
            accidents != self._accidents
            or not world.writable
            or any(entry.others for entry in world.ring.topology.partitions)
            or any(0 <= elapsed - fault.at <= fault.duration for fault in world.plan.faults)
        ):
            self._disturbed_at.append(now)
        self._accidents = accidents
        world.schedule.after(WATCH_INTERVAL_US, self._observe)

    def _was_disturbed(self, began: int, ended: int) -> bool:
        """Return whether a disturbance has overlapped a call or its cleanup."""
        times = self._disturbed_at
        first = bisect_left(times, began - WATCH_INTERVAL_US)
        return first < len(times) and times[first] <= ended + CLEANUP_US

    def interrupted(self) -> list[WriteAttempt]:
        return [
            attempt
            for attempt in self.attempts
            if not attempt.is_certain or self._was_disturbed(attempt.began, attempt.ended)
        ]

    def during_index_creation(self) -> Sequence[WriteAttempt]:
        """Return the attempts whose nodes may not have known of the new index yet."""
        known_at = self.index_active_at + DESCRIPTION_CACHE.us
        return [
            attempt
            for attempt in self.attempts
            if self.index_requested_at <= attempt.ended + CLEANUP_US and attempt.began <= known_at
        ]

    @property
    def is_backfill_interrupted(self) -> bool:
        """Whether a fault has overlapped the pass that adds all items to the new index."""
        return self._was_disturbed(self.index_requested_at, self.index_active_at)

    @property
    def are_leftovers_possible(self) -> bool:
        return self.index_requested_at != NEVER or bool(self.interrupted())
