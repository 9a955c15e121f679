"""Decides how long the first requests of a new region wait instead of being refused.

Nodes with empty disks cannot tell a new cluster from a region that has lost its data. Their
replicas serve nothing until they have heard from the other regions (``reap_generations.py``), and
no reads until some replica has been compared with all others (``catch_up.py``). Both steps end by
themselves if the other regions are running, so a request that would fail for these reasons waits.

A request waits only once it has no other way to succeed. Each step has a time limit, after which
requests are refused at once, because the other regions may be down for long.
"""

from kvorum.base.durations import NEW_REGION_WAIT
from kvorum.protocol.replicas.partition_state import ANY_COMPLETE_REPLICA, Partitions
from kvorum.protocol.replicas.reap_generations import ReapGenerations
from kvorum.protocol.shared_state import SharedState


class NewRegion:
    """The first seconds of a node that has started with an empty disk beside other regions."""

    def __init__(
        self, shared: SharedState, partitions: Partitions, generations: ReapGenerations
    ) -> None:
        self._env = shared.env
        self._generations = generations
        self._started_at = shared.env.now
        self._is_new = shared.store.start_count == 1 and any(
            ANY_COMPLETE_REPLICA in partition.awaited for partition in partitions.awaiting.values()
        )

    @property
    def delays_requests(self) -> bool:
        """Whether a request should wait for replicas that are not ready yet."""
        step_began_at = max(self._started_at, self._generations.first_adopted_at)
        return self._is_new and self._env.now < step_began_at + NEW_REGION_WAIT.us
